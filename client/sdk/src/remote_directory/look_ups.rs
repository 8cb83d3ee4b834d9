//! Finds the sessions of users, and the names of their gateways.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_api::{
    locate::{LocateReply, LocatedSession, LocatedUser},
    v1::{ItemStatus, Read},
};
use switchboard_engine::{
    DeviceId, DirectoryError, Session, directory::DeviceSession,
    internal::directory_backend::device_session,
};
use switchboard_wire::decode_session;
use tokio::time::Instant;

use super::connector::StoreConnector;
use crate::{
    error::{Error, check_answered},
    nodes::PlainLocation,
    queue::{BatchTicket, CallSize, LocateParameters},
};

/// A live session.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct NamedSession {
    pub(crate) session: Session,
    /// `None` if the store has not named the gateway. Empty for a gateway of another cell.
    pub(crate) gateway: Option<Arc<str>>,
}

impl From<NamedSession> for DeviceSession {
    fn from(NamedSession { session, gateway }: NamedSession) -> Self {
        let name = gateway.filter(|name| !name.is_empty());
        let name = name.unwrap_or_else(|| session.gateway_id.to_string().into());
        device_session(session, name)
    }
}

impl StoreConnector {
    /// Answers `Directory::locate`.
    pub(super) async fn locate(&self, user: Bytes) -> Result<Vec<DeviceSession>, DirectoryError> {
        let called_at = Instant::now();
        if let Ok(ticket) = self.queue_look_up(&user)
            && let Ok(reply) = ticket.wait().await
        {
            let located = reply.user(ticket.positions.start);
            let has_names = located.sessions().all(|(_, it)| located.gateway_name(&it).is_some());
            if located.status() == ItemStatus::Ok {
                if has_names {
                    return Ok(list_sessions(user, located));
                }
                let unnamed = list_sessions(user.clone(), located);
                if let Ok(sessions) = Box::pin(self.add_names(&user, unnamed)).await {
                    return Ok(sessions.into_iter().map(DeviceSession::from).collect());
                }
            }
        }
        let attempt = || self.try_locate_with_names(&user);
        // The box keeps the future of a call that succeeds small.
        let sessions = Box::pin(self.repeat_since(called_at, attempt)).await?;
        Ok(sessions.into_iter().map(DeviceSession::from).collect())
    }

    /// Like [`Self::try_locate`], with the names of all gateways.
    pub(super) async fn try_locate_with_names(
        &self,
        user: &Bytes,
    ) -> Result<Vec<NamedSession>, Error> {
        self.add_names(user, self.try_locate(user).await?).await
    }

    /// Asks for the names that an answer lacks. A node may not have heard of a new gateway yet.
    async fn add_names(
        &self,
        user: &Bytes,
        mut sessions: Vec<NamedSession>,
    ) -> Result<Vec<NamedSession>, Error> {
        for named in sessions.iter_mut().filter(|named| named.gateway.is_none()) {
            let queues = self.client.core().queues_for(user);
            let ticket = queues.gateway_names.push_item((), named.session.gateway_id)?;
            named.gateway = ticket.wait_for_result().await?;
        }
        Ok(sessions)
    }

    /// Makes one attempt to get the sessions of a user from the leader of the user's shard.
    pub(super) async fn try_locate(&self, user: &Bytes) -> Result<Vec<NamedSession>, Error> {
        if let Some(sessions) = self.locate_on_stream(user).await {
            return Ok(sessions);
        }
        let ticket = self.client.core().queues_for(user).look_ups.push_item((), user.clone())?;
        let PlainLocation { result, gateways } = ticket.wait_for_result().await?;
        let status = check_answered(result.status())?;
        if status != ItemStatus::Ok {
            return Err(Error::rejected(status.as_str_name(), "the store does not take this user"));
        }
        let mut sessions = Vec::new();
        for session in result.sessions {
            let named = gateways.iter().find(|gateway| gateway.gateway_id == session.gateway_id);
            let gateway = named.map(|gateway| gateway.name.as_str().into());
            sessions.push(NamedSession { session: decode_session(session), gateway });
        }
        Ok(sessions)
    }

    /// `None` after any failure.
    async fn locate_on_stream(&self, user: &Bytes) -> Option<Vec<NamedSession>> {
        let ticket = self.queue_look_up(user).ok()?;
        let located = ticket.wait().await.ok()?.user(ticket.positions.start);
        (located.status() == ItemStatus::Ok).then(|| list_sessions(user.clone(), located))
    }

    fn queue_look_up(&self, user: &[u8]) -> Result<BatchTicket<Arc<LocateReply>>, Error> {
        let parameters = LocateParameters { read: Read::Lease, has_deadline: true };
        self.client.core().with_node_for(user, |node| {
            node.locate.push(parameters, CallSize::new(1, user.len()), |batch| batch.push(user))
        })
    }
}

fn list_sessions<S: From<NamedSession>>(user: Bytes, located: LocatedUser<'_>) -> Vec<S> {
    let count = located.sessions().count();
    let mut sessions = Vec::with_capacity(count);
    // The last session gets the name itself, because the first clone of a name allocates.
    let names = std::iter::repeat_n(user, count);
    for ((number, found), name) in located.sessions().zip(names) {
        let LocatedSession { gateway_id, incarnation, connection_id, epoch, connected_at_ms } =
            found;
        let device = DeviceId::new(name, number);
        let session =
            Session { device, gateway_id, incarnation, connection_id, epoch, connected_at_ms };
        let gateway = located.gateway_name(&found).map(Arc::from);
        sessions.push(NamedSession { session, gateway }.into());
    }
    sessions
}
