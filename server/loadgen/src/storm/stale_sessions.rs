//! Checks whether look-ups still return sessions on killed gateways.

use std::collections::HashSet;

use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_api::v1::{Read, SessionInfo, register_request::Kind};
use switchboard_sdk::Client;

use crate::LoadError;
use crate::load::users::prefixed_user;

/// The gateways that are killed, by id and incarnation.
#[derive(Debug, Clone)]
pub(super) struct KilledGateways(HashSet<(u32, u64)>);

/// What look-ups of devices returned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SessionCounts {
    /// Sessions on a killed gateway.
    pub(super) stale: usize,
    /// Users with a session on a surviving gateway.
    pub(super) live: usize,
}

impl KilledGateways {
    /// Finds the gateways with these names in the registry of the store.
    pub(super) async fn find(
        store: &Client,
        names: &HashSet<&str>,
    ) -> Result<KilledGateways, LoadError> {
        let gateways = store.list_gateways(Kind::Gateway, false).await?;
        let gateways = gateways.iter().filter(|gateway| names.contains(gateway.name.as_str()));
        let found: HashSet<_> =
            gateways.map(|gateway| (gateway.gateway_id, gateway.incarnation)).collect();
        if found.len() < names.len() {
            return Err(LoadError::GatewaysUnlisted { listed: found.len(), started: names.len() });
        }
        Ok(KilledGateways(found))
    }

    fn hosts_session(&self, session: &SessionInfo) -> bool {
        self.0.contains(&(session.gateway_id, session.incarnation))
    }

    /// Looks up devices of the crowd.
    pub(super) async fn look_up(
        &self,
        store: &Client,
        user_prefix: &str,
        devices: impl Iterator<Item = usize>,
    ) -> Result<SessionCounts, LoadError> {
        let users: Vec<_> = devices.map(|device| prefixed_user(user_prefix, device)).collect();
        let mut counts = SessionCounts::default();
        for batch in users.chunks(ITEMS_PER_BATCH_MAX) {
            for user in store.locate(batch.to_vec(), Read::Lease).await?.results {
                let stale =
                    user.sessions.iter().filter(|session| self.hosts_session(session)).count();
                counts.stale += stale;
                counts.live += usize::from(user.sessions.len() > stale);
            }
        }
        Ok(counts)
    }
}
