//! The client of the store: how it starts, and what it knows of the cluster. Each module adds one
//! family of calls.

mod cells;
mod mailboxes;
mod operators;
mod sessions;
mod users;
mod values;

use std::{sync::Arc, time::Duration};

use switchboard_api::{
    v1::{
        self,
        methods::{ClusterService, GatewayService},
        register_request,
    },
    validate,
};
use switchboard_engine::{AsyncValues, internal::cluster_values};
use switchboard_transport::Credentials;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::DropGuard;

use crate::{
    alarms::Alarms,
    core::ClientCore,
    error::{self, Error},
    options::ClientOptions,
    retries::RetryPolicy,
    value_backend::RemoteBackend,
    watch::GatewayWatches,
};

pub use self::sessions::LocatedUsers;

/// A client of the store. Cheap to clone; its background tasks end with the last clone. They run on the
/// runtime that has created the client. After the end of that runtime, calls fail.
///
/// Each request goes to the leader of the user's shard. The client watches the shard map to know
/// the leaders, connects when a connection is needed, and reconnects after a failure. It avoids a
/// node that has failed until the node answers a probe. Meanwhile other nodes forward the requests.
///
/// The client keeps to the cluster of most addresses that answer at its start. An address of another
/// cluster gets no calls, and raises the alarm `foreign_cluster`. The client never leaves a cluster that
/// serves. If no node of its cluster answers, it follows one that serves at an address of its present or
/// earlier clusters, as after a restore. After 10 s without service, it also follows a cluster that
/// serves at a majority of its addresses.
///
/// A batch has at most 1,024 items, and each item has its own result: `OVERLOADED` means that the
/// item was not executed, and `UNAVAILABLE` means that the outcome is unknown.
///
/// Calls are retried with jittered exponential backoff until the deadline passes or the retry
/// budget is spent. `enqueue`, `enqueue_then` and `locate` share one long-lived stream for each
/// node. Of these three, only `enqueue` is retried. A caller of `enqueue_then` with several batches
/// in flight must do its own retries, and decide which batches to hold back during a retry.
///
/// ```no_run
/// use switchboard_api::v1::{DeviceRef, Read, enqueue_request::Item};
/// use switchboard_sdk::{Client, ClientOptions};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), switchboard_sdk::Error> {
/// let client = Client::connect(&["127.0.0.1:7400".to_owned()], ClientOptions::default())?;
/// let to = DeviceRef { user: "bob".into(), device: 0 };
/// let from = DeviceRef { user: "alice".into(), device: 1 };
/// let item = Item {
///     to: Some(to),
///     from: Some(from),
///     message_id: vec![7; 16].into(),
///     body: "hello".into(),
///     ..Item::default()
/// };
/// let results = client.enqueue(vec![item]).await?;
/// println!("{:?}, pushed to {} sessions", results[0].status(), results[0].sessions.len());
/// let located = client.locate(vec!["bob".into()], Read::Lease).await?;
/// println!("bob is at {:?}", located.results[0].sessions);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    core: Arc<ClientCore>,
    watches: Arc<GatewayWatches>,
    values: AsyncValues,
    _stop: Arc<DropGuard>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl From<Client> for AsyncValues {
    fn from(client: Client) -> Self {
        client.values
    }
}

impl Client {
    /// Creates a client. `addresses` are the store nodes that it contacts first, each as
    /// `host:port`. Returns at once, even if no node is reachable; see [`Client::ready`].
    ///
    /// # Errors
    /// `Rejected` for an invalid address or an empty list.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn connect(addresses: &[String], options: ClientOptions) -> Result<Self, Error> {
        validate::at_most("addresses", addresses.len(), crate::limits::SEEDS_MAX)?;
        ClientCore::start(addresses, options).map(Self::from_core)
    }

    pub(crate) fn from_core(core: Arc<ClientCore>) -> Self {
        let stop = Arc::new(core.stop.clone().drop_guard());
        let watches = Arc::new(GatewayWatches::new(core.clone()));
        let backend = RemoteBackend { core: core.clone(), _stop: stop.clone() };
        Self { core, watches, values: cluster_values(Arc::new(backend)), _stop: stop }
    }

    /// Waits until a node has sent the shard map.
    ///
    /// # Errors
    /// `Rejected` if the addresses belong to several clusters, and neither their numbers nor their
    /// service decide between these.
    pub async fn ready(&self, wait_max: Duration) -> Result<(), Error> {
        let mut shard_map = self.core.shard_map();
        let arrival = async { shard_map.wait_for(Option::is_some).await.is_ok() };
        let has_map = tokio::select! {
            biased;
            tie = self.core.guard.wait_for_tie() => return Err(tie),
            has_map = timeout(wait_max, arrival) => has_map,
        };
        match has_map {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(Error::Retryable {
                reason: error::NO_CONNECTION.to_owned(),
                retry_after: self.core.options.backoff_max,
                message: format!("no store node answered within {wait_max:?}"),
            }),
        }
    }

    /// Asks a node for the shard map. See `ClusterService.ShardMap`.
    pub async fn shard_map(&self) -> Result<v1::ShardMapResponse, Error> {
        let request = v1::ShardMapRequest {};
        let rpc = ClusterService::ShardMap;
        let policy = RetryPolicy::WhenSlow;
        self.core.call_any_member(rpc, policy, request, |map| map.shards == 0).await
    }

    /// Returns what one node knows of the cluster and of itself. See `ClusterService.Status`.
    pub async fn status(&self) -> Result<v1::StatusResponse, Error> {
        let request = v1::StatusRequest {};
        self.core.call_any_node(ClusterService::Status, RetryPolicy::WhenSlow, request).await
    }

    /// Lists gateway or chat processes. See `GatewayService.List`.
    pub async fn list_gateways(
        &self,
        kind: register_request::Kind,
        include_ended: bool,
    ) -> Result<Vec<v1::GatewayInfo>, Error> {
        let request = v1::ListRequest { kind: kind.into(), include_ended };
        let call = self.core.call_any_node(GatewayService::List, RetryPolicy::WhenSlow, request);
        Ok(call.await?.gateways)
    }

    /// Subscribes to the list of live gateway or chat processes. The list is kept up to date in the
    /// background while the client lives. Empty until the store has answered. All receivers of a
    /// kind share one stream.
    #[must_use]
    pub fn watch_gateways(
        &self,
        kind: register_request::Kind,
    ) -> watch::Receiver<Arc<Vec<v1::GatewayInfo>>> {
        self.watches.watch(kind)
    }

    /// The alarms of this process, which its registration reports to the store.
    #[must_use]
    pub fn alarms(&self) -> Alarms {
        self.core.alarms.clone()
    }

    /// The certificates of this process, for its connections to processes other than the store.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.core.options.credentials
    }

    pub(crate) fn core(&self) -> &Arc<ClientCore> {
        &self.core
    }
}
