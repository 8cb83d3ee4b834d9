//! Revokes the logins of devices and erases users, on the leader of their shards.

mod closing;

use std::{convert::identity, sync::Arc};

use switchboard_api::{
    v1::{self, DeviceRef, ItemStatus, erase_response, revoke_response},
    validate,
};
use switchboard_engine::{
    Command, Erase, EraseReply, FormatFeature, Reply, Revoke, RevokeReply, Session,
};
use switchboard_node::Replicas;
use switchboard_wire::decode_device;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tonic::Status;

use super::notices::GatewayNotices;
use crate::{
    batch_request::BatchRequest as _,
    errors, limits,
    proposals::{propose_items, status_of},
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

    /// Fails if the cluster's format predates the revoke and erase commands. Older releases may
    /// still read the log then, and would not understand these commands.
    pub fn check_revocations_possible(&self) -> Result<(), Status> {
        self.replicas.require(FormatFeature::Revocations, "revoking a login or erasing a user")
    }

    pub(crate) async fn revoke(
        &self,
        request: v1::RevokeRequest,
    ) -> Result<v1::RevokeResponse, Status> {
        let command = |device: DeviceRef| {
            validate::destination("devices", Some(&device)).map_err(|fault| fault.status())?;
            Ok(Command::Revoke(Revoke { device: decode_device(Some(device)) }))
        };
        let replies = propose_items(&self.replicas, request.devices, command, identity).await?;
        let results = replies.into_iter().map(|reply| match reply {
            Ok(Reply::Revoked(RevokeReply { status, revoked_at_ms, sessions })) => {
                let sessions = self.live_sessions(sessions);
                let status = errors::item_status(status).into();
                let count = u32::try_from(sessions.len()).unwrap_or(u32::MAX);
                (revoke_response::Result { status, sessions: count, revoked_at_ms }, sessions)
            }
            other => (v1::RevokeRequest::status_only_result(status_of(&other)), Vec::new()),
        });
        let (mut results, sessions): (Vec<_>, Vec<_>) = results.unzip();
        for (result, has_ended) in results.iter_mut().zip(self.end_sessions(sessions).await) {
            if !has_ended {
                result.set_status(ItemStatus::Unavailable);
            }
        }
        Ok(v1::RevokeResponse { results })
    }

    pub(crate) async fn erase(
        &self,
        request: v1::EraseRequest,
    ) -> Result<v1::EraseResponse, Status> {
        let command = |user: bytes::Bytes| {
            validate::user(&user).map_err(|fault| fault.status())?;
            Ok(Command::Erase(Erase { user }))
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
        Ok(v1::EraseResponse { results })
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
}
