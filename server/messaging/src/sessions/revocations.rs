//! Revokes the logins of devices and erases users, on the leader of their shards. A task then closes
//! the connections of the sessions that were claimed before the revocation.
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
    convert::identity,
    sync::Arc,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use switchboard_api::{
    v1::{
        self, DeliverRequest, DeviceRef, ItemStatus,
        deliver_request::{Replaced, Revoked},
        erase_response, revoke_response,
    },
    validate,
};
use switchboard_engine::{
    EraseReply, GroupId, Session,
    internal::{Command, Erase, FormatFeature, Release, Reply, Revoke, RevokeReply},
};
use switchboard_node::{BatchProposal, Replicas};
use switchboard_wire::{decode_device, encode_device};
use tokio::{
    sync::Notify,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tonic::Status;

use super::notices::GatewayNotices;
use crate::{
    batch_items::{BatchRequest as _, propose_items, status_of},
    call_marks::CallMarker,
    errors,
    leases::Incarnation,
    limits,
};

/// Revokes logins, erases users, and closes the connections of both.
pub struct Revocations {
    replicas: Arc<Replicas>,
    notices: Arc<GatewayNotices>,
    /// Notified after a revocation, so that its sessions end at once.
    applied: Notify,
}

impl Revocations {
    pub(crate) fn new(replicas: &Arc<Replicas>, notices: &Arc<GatewayNotices>) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            notices: notices.clone(),
            applied: Notify::new(),
        })
    }

    pub(crate) async fn revoke(
        &self,
        request: v1::RevokeRequest,
    ) -> Result<v1::RevokeResponse, Status> {
        let mut marker = CallMarker::new(request.request_id);
        let command = |device: DeviceRef| {
            validate::destination("devices", Some(&device)).map_err(|fault| fault.status())?;
            Ok(marker.mark(Command::Revoke(Revoke { device: decode_device(Some(device)) })))
        };
        let numbers = Vec::from_iter(request.devices.iter().map(|it| it.device));
        let commands = request.devices.into_iter().map(command).collect();
        let mut results = self.propose_revocations(commands).await?;
        let has_user_tokens = self.replicas.supports(FormatFeature::UserTokens);
        for (result, number) in results.iter_mut().zip(numbers) {
            let is_applied = result.revoked_at_ms > 0;
            result.covers_tokens_without_device = is_applied && (has_user_tokens || number == 0);
        }
        Ok(v1::RevokeResponse { results, ..Default::default() })
    }

    /// Proposes `Revoke` commands, and waits until their sessions have ended.
    pub(crate) async fn propose_revocations(
        &self,
        commands: Vec<Result<Command, ItemStatus>>,
    ) -> Result<Vec<revoke_response::Result>, Status> {
        let replies = propose_items(&self.replicas, commands, identity, identity).await?;
        let results = replies.into_iter().map(|reply| match reply {
            Ok(Reply::Revoked(RevokeReply { status, revoked_at_ms, sessions })) => {
                let sessions = self.live_sessions(sessions);
                let result = revoke_response::Result {
                    status: errors::item_status(status).into(),
                    sessions: u32::try_from(sessions.len()).unwrap_or(u32::MAX),
                    revoked_at_ms,
                    ..Default::default()
                };
                (result, sessions)
            }
            other => (v1::RevokeRequest::status_only_result(status_of(&other)), Vec::new()),
        });
        let (mut results, sessions): (Vec<_>, Vec<_>) = results.unzip();
        for (result, has_ended) in results.iter_mut().zip(self.end_sessions(sessions).await) {
            if !has_ended {
                result.set_status(ItemStatus::Unavailable);
            }
        }
        Ok(results)
    }

    pub(crate) async fn erase(
        &self,
        request: v1::EraseRequest,
    ) -> Result<v1::EraseResponse, Status> {
        let mut marker = CallMarker::new(request.request_id);
        let command = |user: bytes::Bytes| {
            validate::user(&user).map_err(|fault| fault.status())?;
            Ok(marker.mark(Command::Erase(Erase { user })))
        };
        let replies = propose_items(&self.replicas, request.users, command, identity).await?;
        let results = replies.into_iter().map(|reply| match reply {
            Ok(Reply::Erased(EraseReply { status, devices, messages, sessions })) => {
                let status = errors::item_status(status).into();
                let result = erase_response::Result { status, devices, messages };
                (result, self.live_sessions(sessions))
            }
            other => (v1::EraseRequest::status_only_result(status_of(&other)), Vec::new()),
        });
        let (mut results, sessions): (Vec<_>, Vec<_>) = results.unzip();
        for (result, has_ended) in results.iter_mut().zip(self.end_sessions(sessions).await) {
            if !has_ended {
                result.set_status(ItemStatus::Unavailable);
            }
        }
        Ok(v1::EraseResponse { results, ..Default::default() })
    }

    /// Leaves out the sessions of ended incarnations, which have no connection any more.
    fn live_sessions(&self, sessions: impl IntoIterator<Item = Session>) -> Vec<Session> {
        let is_live = |it: &Session| !self.replicas.has_ended(it.gateway_id, it.incarnation);
        sessions.into_iter().filter(is_live).collect()
    }

    /// Starts to close the connections of revoked sessions, and waits until the sessions have
    /// ended. Returns for each item whether all of its sessions have ended. After the timeout, the
    /// work continues in the background. If this node fails, the next leader continues it.
    async fn end_sessions(&self, mut items: Vec<Vec<Session>>) -> Vec<bool> {
        self.applied.notify_one();
        let ended = async {
            loop {
                items.iter_mut().for_each(|sessions| sessions.retain(|it| self.is_current(it)));
                if items.iter().all(Vec::is_empty) {
                    return;
                }
                sleep(limits::REVOCATION_WAIT_PAUSE).await;
            }
        };
        let _ = timeout(limits::REVOCATION_WAIT_MAX, ended).await;
        items.iter().map(Vec::is_empty).collect()
    }

    /// Whether a session still exists, as far as this node knows.
    fn is_current(&self, session: &Session) -> bool {
        let Session { device, gateway_id, incarnation, epoch, .. } = session;
        let is_current = self.replicas.shard_for(&device.user).is_none_or(|group| {
            let found = group.shard().session(&device.user, device.device);
            found.is_some_and(|found| found.epoch == *epoch)
        });
        is_current && !self.replicas.has_ended(*gateway_id, *incarnation)
    }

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
