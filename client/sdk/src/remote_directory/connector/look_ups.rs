//! Finds the sessions of users, and the names of their gateways.
//!
//! All calls to the store run in the tasks of batchers. So a caller that is not polled delays no other.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_api::v1::{
    ItemStatus, LocateRequest, Read, methods::SessionService, register_request::Kind,
};
use switchboard_engine::{Session, directory::DeviceSession};
use switchboard_wire::decode_session;

use super::{check_answered, start_batchers};
use crate::{
    Client, Error, Lane, PerLane, batch::LocatedUser, core::RetryPolicy::WhenSlow,
    gateway_names::GatewayNames, request_batcher::RequestBatcher,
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
        Self::new(session, name)
    }
}

/// Each method makes one attempt.
pub(crate) struct LookUps {
    client: Client,
    streamed: PerLane<RequestBatcher<Bytes, LocatedUser>>,
    /// For look-ups that their stream has not answered. Only a single call tells why it is refused.
    repeated: PerLane<RequestBatcher<Bytes, LocatedUser>>,
    missing_names: Arc<RequestBatcher<u32, Option<Arc<str>>>>,
}

impl LookUps {
    pub(crate) fn start(client: &Client) -> Self {
        Self {
            client: client.clone(),
            streamed: start_batchers(client, locate_on_streams),
            repeated: start_batchers(client, locate_in_single_calls),
            missing_names: start_batchers(client, list_names).get(Lane::HOME),
        }
    }

    /// The sessions of a user, from the leader of the user's shard, with the names of its answer.
    pub(crate) async fn locate(&self, user: &Bytes) -> Result<Vec<NamedSession>, Error> {
        let lane = self.client.lane_of(user);
        let mut located = self.streamed.get(lane).call(user.clone()).await?;
        if located.result.status() == ItemStatus::Unavailable {
            located = self.repeated.get(lane).call(user.clone()).await?;
        }
        let status = check_answered(located.result.status())?;
        if status != ItemStatus::Ok {
            return Err(Error::rejected(status.as_str_name(), "the store does not take this user"));
        }
        let sessions = located.result.sessions.into_iter().map(|session| NamedSession {
            gateway: located.gateways.find(session.gateway_id),
            session: decode_session(session),
        });
        Ok(sessions.collect())
    }

    /// Like [`Self::locate`], but asks for the names that the answer lacks. Nodes up to release 0.6.0
    /// send none, and a node may not have heard of a new gateway yet.
    pub(crate) async fn locate_with_names(&self, user: &Bytes) -> Result<Vec<NamedSession>, Error> {
        let mut sessions = self.locate(user).await?;
        for named in sessions.iter_mut().filter(|named| named.gateway.is_none()) {
            named.gateway = self.missing_names.call(named.session.gateway_id).await?;
        }
        Ok(sessions)
    }
}

async fn locate_on_streams(client: Client, users: Vec<Bytes>) -> Result<Vec<LocatedUser>, Error> {
    let with_names =
        |result, gateways: &GatewayNames| LocatedUser { result, gateways: gateways.clone() };
    Ok(client.locate_and_map(users, Read::Lease, with_names).await?.0)
}

async fn locate_in_single_calls(
    client: Client,
    users: Vec<Bytes>,
) -> Result<Vec<LocatedUser>, Error> {
    let request = |users| LocateRequest { users, read: Read::Lease.into() };
    client.core().call_by_node(SessionService::Locate, WhenSlow, users, |user| user, request).await
}

async fn list_names(client: Client, gateway_ids: Vec<u32>) -> Result<Vec<Option<Arc<str>>>, Error> {
    let listed = client.list_gateways(Kind::Gateway, true).await?;
    let names = GatewayNames::new(listed.into_iter().map(|it| (it.gateway_id, it.name)));
    Ok(gateway_ids.into_iter().map(|gateway_id| names.find(gateway_id)).collect())
}
