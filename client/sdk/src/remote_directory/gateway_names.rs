//! The names of gateways. A session has only the id, whose name never changes.

use std::{collections::HashMap, sync::Arc};

use switchboard_api::v1::{GatewayInfo, register_request::Kind};
use switchboard_engine::DirectoryError;
use tokio::time::Instant;

use super::connector::StoreConnector;
use crate::limits::UNKNOWN_GATEWAY_TTL;

#[derive(Default)]
pub(super) struct GatewayNames {
    /// The lock is held for one look-up, or to add a list.
    cache: parking_lot::Mutex<GatewayNameCache>,
    /// Held while the store is asked, so that the callers who miss the same name share one call.
    listing: tokio::sync::Mutex<()>,
}

impl GatewayNames {
    /// Returns the id as text if the cluster knows no such gateway, as for one of another cell.
    pub(super) async fn find(
        &self,
        store: &StoreConnector,
        gateway_id: u32,
    ) -> Result<Arc<str>, DirectoryError> {
        let find_cached = || self.cache.lock().find(gateway_id);
        if let Some(name) = find_cached() {
            return Ok(name);
        }
        let _listing = self.listing.lock().await;
        if let Some(name) = find_cached() {
            return Ok(name);
        }
        let list = || store.client.list_gateways(Kind::Gateway, true);
        let has_expired_name = self.cache.lock().by_id.contains_key(&gateway_id);
        let gateways = if has_expired_name {
            // The id still serves as the name, so a failed call does not fail the look-up.
            list().await.unwrap_or_default()
        } else {
            store.repeat(list).await?
        };
        Ok(self.cache.lock().add_and_find(gateways, gateway_id))
    }
}

#[derive(Default)]
struct GatewayNameCache {
    by_id: HashMap<u32, CachedGatewayName>,
}

struct CachedGatewayName {
    name: Arc<str>,
    /// Set if the name is only the id, because the store did not list the gateway.
    expires_at: Option<Instant>,
}

impl GatewayNameCache {
    fn find(&self, gateway_id: u32) -> Option<Arc<str>> {
        let cached = self.by_id.get(&gateway_id)?;
        let is_valid = cached.expires_at.is_none_or(|expiry| Instant::now() < expiry);
        is_valid.then(|| cached.name.clone())
    }

    fn add_and_find(&mut self, gateways: Vec<GatewayInfo>, gateway_id: u32) -> Arc<str> {
        for gateway in gateways {
            let listed = CachedGatewayName { name: gateway.name.into(), expires_at: None };
            self.by_id.insert(gateway.gateway_id, listed);
        }
        self.find(gateway_id).unwrap_or_else(|| {
            let name: Arc<str> = gateway_id.to_string().into();
            let expires_at = Some(Instant::now() + UNKNOWN_GATEWAY_TTL);
            self.by_id.insert(gateway_id, CachedGatewayName { name: name.clone(), expires_at });
            name
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_gateway_that_one_list_has_missed_gets_its_name_from_a_later_one() {
        let mut cache = GatewayNameCache::default();
        assert_eq!(&*cache.add_and_find(Vec::new(), 7), "7");
        assert_eq!(cache.find(7).as_deref(), Some("7"));

        tokio::time::advance(UNKNOWN_GATEWAY_TTL).await;
        assert_eq!(cache.find(7), None);
        let listed = GatewayInfo { gateway_id: 7, name: "edge".into(), ..Default::default() };
        assert_eq!(&*cache.add_and_find(vec![listed], 7), "edge");

        tokio::time::advance(UNKNOWN_GATEWAY_TTL).await;
        assert_eq!(cache.find(7).as_deref(), Some("edge"));
    }
}
