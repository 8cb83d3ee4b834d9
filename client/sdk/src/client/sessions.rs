//! The calls on sessions: claims, look-ups and watches.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use switchboard_api::{
    limits,
    v1::{
        self, Read, claim_request, claim_response, forget_push_token_request,
        forget_push_token_response, locate_response, methods::SessionService, release_request,
        release_response, unregister_request, unregister_response,
    },
    validate,
};
use switchboard_transport::new_request_id;
use tokio::time::timeout;

use super::Client;
use crate::{
    batch::{LocatedView, locate_users, user_of},
    error::Error,
    nodes::NodeClient,
    retries::RetryPolicy::WhenSlow,
    watch::SessionWatch,
};

/// The result of [`Client::locate`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LocatedUsers {
    /// One result for each user, in the order of the call.
    pub results: Vec<locate_response::Result>,
    /// An upper bound on the age of the data; 0 for LEASE and LINEARIZABLE.
    pub staleness_ms: u64,
}

/// Sessions and devices of users; see `SessionService`.
impl Client {
    /// Records that devices are connected to a gateway. See `SessionService.Claim`.
    pub async fn claim(
        &self,
        gateway_id: u32,
        incarnation: u64,
        items: Vec<claim_request::Item>,
    ) -> Result<Vec<claim_response::Result>, Error> {
        self.core.clone().claim((gateway_id, incarnation), items).await
    }

    /// Ends sessions. A session that was claimed again has another epoch and does not end. See
    /// `SessionService.Release`.
    pub async fn release(
        &self,
        items: Vec<release_request::Item>,
    ) -> Result<Vec<release_response::Result>, Error> {
        self.core.clone().release(items).await
    }

    /// Removes devices with their sessions and mailboxes. See `SessionService.Unregister`.
    pub async fn unregister(
        &self,
        items: Vec<unregister_request::Item>,
    ) -> Result<Vec<unregister_response::Result>, Error> {
        self.unregister_with_id(items, new_request_id()).await
    }

    pub(crate) async fn unregister_with_id(
        &self,
        items: Vec<unregister_request::Item>,
        request_id: Bytes,
    ) -> Result<Vec<unregister_response::Result>, Error> {
        self.core
            .call_by_node(
                SessionService::Unregister,
                WhenSlow,
                items,
                |item| user_of(item.device.as_ref()),
                |items| v1::UnregisterRequest { items, request_id: request_id.clone() },
            )
            .await
    }

    /// Forgets push tokens that their push service no longer knows. See
    /// `SessionService.ForgetPushToken`.
    pub async fn forget_push_token(
        &self,
        items: Vec<forget_push_token_request::Item>,
    ) -> Result<Vec<forget_push_token_response::Result>, Error> {
        let request_id = new_request_id();
        self.core
            .call_by_node(
                SessionService::ForgetPushToken,
                WhenSlow,
                items,
                |item| user_of(item.device.as_ref()),
                |items| v1::ForgetPushTokenRequest { items, request_id: request_id.clone() },
            )
            .await
    }

    /// Returns the live sessions and registered devices of users. See `SessionService.Locate`.
    ///
    /// Users whose node does not answer get the status `UNAVAILABLE` or `OVERLOADED`. For a LOCAL
    /// read, the client first asks every other node once for these users.
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 users.
    pub async fn locate(&self, users: Vec<Bytes>, read: Read) -> Result<LocatedUsers, Error> {
        let view = self.locate_view(&users, read).await?;
        let results = view.users().zip(&users).map(|(user, name)| user.to_result(name)).collect();
        Ok(LocatedUsers { results, staleness_ms: view.staleness_ms() })
    }

    /// Like [`Self::locate`], but allocates nothing for a user, and has the names of the gateways.
    ///
    /// ```no_run
    /// # async fn example(client: switchboard_sdk::Client) -> Result<(), switchboard_sdk::Error> {
    /// use switchboard_api::v1::Read;
    ///
    /// let located = client.locate_view(&["alice", "bob"], Read::Lease).await?;
    /// for user in located.users() {
    ///     println!("{:?}", user.status());
    ///     for (device, session) in user.sessions() {
    ///         println!("device {device} is at {:?}", user.gateway_name(&session));
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 users.
    pub async fn locate_view(
        &self,
        users: &[impl AsRef<[u8]>],
        read: Read,
    ) -> Result<LocatedView, Error> {
        validate::at_most("users", users.len(), limits::ITEMS_PER_BATCH_MAX)?;
        let names = Vec::from_iter(users.iter().map(AsRef::as_ref));
        Ok(locate_users(&self.core, &names, read).await)
    }

    /// Asks the leaders of shards what has happened to a gateway's sessions. Does not retry, and leaves
    /// out the shards without an answer, such as those of other cells. See `GatewayEventService.Changes`.
    pub async fn session_changes(
        &self,
        request: v1::SessionChangesRequest,
    ) -> v1::SessionChangesResponse {
        let routes = self.core.routes();
        let mut by_node = BTreeMap::new();
        for shard in &request.shards {
            if let Some(node) = routes.for_own_shard(shard.shard) {
                let (_, shards) =
                    by_node.entry(node.health.address()).or_insert((node, Vec::new()));
                shards.push(*shard);
            }
        }
        let mut calls = Vec::new();
        for (node, shards) in by_node.into_values() {
            for shards in shards.chunks(limits::ITEMS_PER_BATCH_MAX) {
                let request = v1::SessionChangesRequest { shards: shards.to_vec(), ..request };
                calls.push(ask_for_changes(node, request, self.core.attempt_timeout()));
            }
        }
        let mut shards = Vec::new();
        for response in join_all(calls).await.into_iter().flatten() {
            shards.extend(response.shards);
        }
        v1::SessionChangesResponse { shards }
    }

    /// Watches the sessions of some users or of one gateway. The watch starts now, or resumes where
    /// an earlier watch ended. See `SessionService.Watch`.
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 users.
    pub fn watch_sessions(&self, request: v1::WatchRequest) -> Result<SessionWatch, Error> {
        validate::at_most("users", request.users.len(), limits::WATCH_USERS_MAX)?;
        Ok(SessionWatch::start(self.core.clone(), request))
    }
}

async fn ask_for_changes(
    node: &NodeClient,
    request: v1::SessionChangesRequest,
    wait_max: Duration,
) -> Option<v1::SessionChangesResponse> {
    match timeout(wait_max, node.gateway_events().changes(request)).await {
        Ok(Ok(response)) => return Some(response.into_inner()),
        Ok(Err(status)) => node.health.note_failure(&status),
        Err(_) => node.health.avoid_and_refresh_shard_map(),
    }
    None
}
