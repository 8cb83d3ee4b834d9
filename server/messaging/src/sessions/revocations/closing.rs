//! Closes the connections of sessions that were claimed before their login was revoked.
//!
//! ```text
//!  shards led here ── revoked sessions ──▶ their gateways close the connections
//!         ▲                                         │ and release the sessions
//!         └───── release of remaining sessions ◀────┘
//! ```
//! The sessions stay in the state of their shard until they are released. So the work does not
//! depend on the client that requested the revocation, and the next leader continues it.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use switchboard_api::v1::{
    DeliverRequest,
    deliver_request::{Replaced, Revoked},
};
use switchboard_engine::{Command, GroupId, Release, Session};
use switchboard_node::BatchProposal;
use switchboard_wire::encode_device;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic::Status;

use super::Revocations;
use crate::{leases::table::Incarnation, limits};

impl Revocations {
    /// Closes the revoked sessions of all shards that this node leads.
    pub(crate) async fn close_revoked_sessions(self: Arc<Self>) {
        let mut checks = interval(limits::REVOCATION_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // For each group, the log position up to which revocations are complete: all their sessions
        // have ended.
        let mut settled = HashMap::new();
        // One task for each gateway, so that a gateway that does not answer does not delay the
        // others.
        let mut closing = FuturesUnordered::new();
        let mut busy = HashSet::new();
        loop {
            for (gateway, sessions) in self.find_revoked_sessions(&mut settled) {
                if busy.insert(gateway) {
                    closing.push(self.close_sessions(gateway, sessions));
                }
            }
            tokio::select! {
                () = self.applied.notified() => {}
                Some(gateway) = closing.next() => {
                    busy.remove(&gateway);
                }
                _ = checks.tick() => {}
            }
        }
    }

    fn find_revoked_sessions(
        &self,
        settled: &mut HashMap<GroupId, u64>,
    ) -> BTreeMap<Incarnation, Vec<Session>> {
        let mut by_gateway = BTreeMap::<_, Vec<Session>>::new();
        for group in self.replicas.shard_replicas().iter().filter(|group| group.is_leader()) {
            let settled = settled.entry(group.id()).or_default();
            let found = group.shard().revoked_sessions(*settled);
            *settled = found.settled;
            for session in found.sessions.into_iter().filter(|it| group.owns(&it.device.user)) {
                let Session { gateway_id, incarnation, .. } = session;
                by_gateway
                    .entry(Incarnation { gateway_id, incarnation })
                    .or_default()
                    .push(session);
            }
        }
        let count = by_gateway.values().map(Vec::len).sum::<usize>();
        #[allow(clippy::cast_precision_loss, reason = "gauges are floats")]
        metrics::gauge!("switchboard_store_revoked_sessions").set(count as f64);
        by_gateway
    }

    /// Asks a gateway to close the connections of `sessions`. Releases any session that the gateway
    /// leaves behind. If some sessions remain, pauses before it returns, because the caller then
    /// tries again.
    async fn close_sessions(&self, gateway: Incarnation, sessions: Vec<Session>) -> Incarnation {
        let Incarnation { gateway_id, incarnation } = gateway;
        let closed = match self.replicas.gateway_address(gateway_id, incarnation) {
            Some(address) => {
                let notices = sessions.chunks(limits::REVOCATION_NOTICES_MAX).zip(1..);
                let notices = notices.map(build_notice).collect();
                self.notices.notify(&address, notices).await
            }
            None if self.replicas.has_ended(gateway_id, incarnation) => Ok(()),
            None => Err(Status::unavailable("this node does not know the gateway yet")),
        };
        match closed {
            Ok(()) => {
                self.release_sessions(&sessions).await;
                metrics::counter!("switchboard_store_revoked_sessions_closed_total")
                    .increment(sessions.len() as u64);
            }
            Err(status) => {
                let sessions = sessions.len();
                tracing::warn!(
                    gateway_id, %status, sessions,
                    "gateway did not close revoked sessions: trying again"
                );
            }
        }
        if sessions.iter().any(|session| self.is_current(session)) {
            sleep(limits::REVOCATION_RETRY_PAUSE).await;
        }
        gateway
    }

    /// Waits a moment, so that the gateway can pass on the last acknowledgements of the devices and
    /// release the sessions itself. Then releases the remaining sessions.
    async fn release_sessions(&self, sessions: &[Session]) {
        let deadline = Instant::now() + limits::REVOCATION_RELEASE_TIMEOUT;
        while sessions.iter().any(|session| self.is_current(session)) {
            if Instant::now() >= deadline {
                let release = |session: &Session| {
                    Ok::<_, switchboard_api::v1::ItemStatus>(Command::Release(Release {
                        device: session.device.clone(),
                        epoch: session.epoch,
                    }))
                };
                // If this fails, the next attempt releases the sessions.
                let _ = BatchProposal::propose(&self.replicas, sessions.iter().map(release))
                    .replies()
                    .await;
                return;
            }
            sleep(limits::REVOCATION_WAIT_PAUSE).await;
        }
    }
}

fn build_notice((sessions, id): (&[Session], u64)) -> DeliverRequest {
    let mut revoked = Vec::new();
    let mut replaced = Vec::new();
    for Session { device, connection_id, epoch, .. } in sessions {
        let device = Some(encode_device(device.clone()));
        let connection_id = *connection_id;
        revoked.push(Revoked { device: device.clone(), connection_id, epoch: *epoch });
        // Older gateways ignore `revoked`. The session is also listed in `replaced`, so that they
        // close the connection too.
        replaced.push(Replaced { device, connection_id, epoch: *epoch, gone: false });
    }
    DeliverRequest { id, revoked, replaced, ..DeliverRequest::default() }
}
