//! The client of the store, with its calls on cells and values, and those of operators. `messaging`
//! has the calls on sessions, mailboxes and users.

mod messaging;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use switchboard_api::{
    v1::{
        self, ItemStatus, StoredValue, ValueRef, ValueWrite, get_values_response,
        methods::{
            ApiKeyService, CellService, ClusterService, GatewayService, HistoryService,
            SplitService, ValueService,
        },
        register_request, write_values_response,
    },
    validate,
};
use switchboard_engine::AsyncValues;
use switchboard_transport::Credentials;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::DropGuard;

use crate::{
    Alarms, ClientOptions, Error, Lane,
    batch::user_of,
    core::{
        ClientCore,
        RetryPolicy::{self, AfterFailure, IfNotExecuted, WhenSlow},
    },
    error::{self, NO_ANSWER},
    value_backend::{RemoteBackend, scan_page},
    watch::{GatewayWatches, ValueWatch},
};

pub use self::messaging::LocatedUsers;

/// A client of the store. Cheap to clone; its background tasks end with the last clone. They run on the
/// runtime that has created the client. After the end of that runtime, calls fail.
///
/// Each request goes to the leader of the user's shard. The client watches the shard map to know
/// the leaders, connects when a connection is needed, and reconnects after a failure.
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
        let core = ClientCore::start(addresses, options)?;
        let stop = Arc::new(core.stop.clone().drop_guard());
        let watches = Arc::new(GatewayWatches::new(core.clone()));
        let backend = RemoteBackend { core: core.clone(), _stop: stop.clone() };
        Ok(Self { core, watches, values: AsyncValues::new(Arc::new(backend)), _stop: stop })
    }

    /// Waits until a node has sent the shard map.
    pub async fn ready(&self, wait_max: Duration) -> Result<(), Error> {
        let mut shard_map = self.core.shard_map();
        match timeout(wait_max, shard_map.wait_for(Option::is_some)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Error::Retryable {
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

/// The cell in which a user lives.
impl Client {
    /// The cell that owns the user's shard. `None` if this client's cluster owns it, and until the
    /// first shard map has arrived.
    #[must_use]
    pub fn other_cell_of(&self, user: &[u8]) -> Option<Arc<v1::CellRoute>> {
        self.core.routes().other_cell_of(user).map(|cell| cell.route.clone())
    }

    /// Whether the shard map names other cells.
    #[must_use]
    pub fn has_other_cells(&self) -> bool {
        self.core.has_other_cells.load(Ordering::Relaxed)
    }

    /// The lane of the user's requests. It changes when the user's shard moves to another cell, and as
    /// after a change of the leader, a later call may then overtake one that is in flight.
    #[must_use]
    pub fn lane_of(&self, user: &[u8]) -> Lane {
        if self.has_other_cells() { self.core.routes().lane_of(user) } else { Lane::HOME }
    }

    /// The lane of a message: that of the recipient, unless only the copy for the user `copy_to` leaves
    /// this cell.
    #[must_use]
    pub fn lane_of_message(&self, to: &[u8], copy_to: Option<&[u8]>) -> Lane {
        match (self.lane_of(to), copy_to) {
            (Lane::HOME, Some(sender)) => self.lane_of(sender),
            (lane, _) => lane,
        }
    }

    /// Groups items by lane, in their order. A call returns when its slowest item does, so make one call
    /// for each group.
    pub fn by_lane<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        user: impl Fn(&T) -> &[u8],
    ) -> BTreeMap<Lane, Vec<T>> {
        let routes = self.core.routes();
        let mut groups = BTreeMap::<Lane, Vec<T>>::new();
        for item in items {
            groups.entry(routes.lane_of(user(&item))).or_default().push(item);
        }
        groups
    }

    /// Subscribes to the shard map, which is `None` until a node has sent it. When a change is
    /// announced, [`Client::other_cell_of`] already knows it.
    #[must_use]
    pub fn watch_shard_map(&self) -> watch::Receiver<Option<v1::ShardMapResponse>> {
        self.core.shard_map()
    }
}

/// The key-value store; see `ValueService`.
impl Client {
    /// The values of the default namespace, with the calls of the embedded and the replicated store.
    /// They must be made on a Tokio runtime.
    ///
    /// ```no_run
    /// # async fn example(client: switchboard_sdk::Client) -> Result<(), switchboard_sdk::ValueError> {
    /// let logins = client.values().in_namespace("logins").of_user("alice");
    /// logins.put("phone", "…", std::time::Duration::from_secs(3600)).await?;
    /// assert_eq!(logins.count().await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn values(&self) -> AsyncValues {
        self.values.clone()
    }

    /// Reads one value.
    pub async fn get_value(&self, key: ValueRef) -> Result<Option<StoredValue>, Error> {
        match self.get_values(vec![key]).await?.pop() {
            Some(result) if result.status() == ItemStatus::Ok => Ok(result.value),
            _ => Err(error::no_leader_of_value()),
        }
    }

    /// Reads up to 1,024 values. See `ValueService.Get`.
    pub async fn get_values(
        &self,
        keys: Vec<ValueRef>,
    ) -> Result<Vec<get_values_response::Result>, Error> {
        self.core
            .call_by_node(ValueService::Get, WhenSlow, keys, ValueRef::routing_key, |keys| {
                v1::GetValuesRequest { keys, ..Default::default() }
            })
            .await
    }

    /// Makes one write. It takes effect at most once, however often the client has to send it.
    ///
    /// ```no_run
    /// # async fn example(client: switchboard_sdk::Client) -> Result<(), switchboard_sdk::Error> {
    /// use std::time::Duration;
    /// use switchboard_api::v1::{ValueRef, ValueWrite};
    ///
    /// let write = ValueWrite::put(ValueRef::new("session:7"), "alice");
    /// let version = client.write_value(write.with_ttl(Duration::from_secs(3600))).await?.version;
    /// let stored = client.get_value(ValueRef::new("session:7")).await?;
    /// assert_eq!(stored.map(|it| it.version), Some(version));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Rejected` with the name of the outcome as its reason, for all but `APPLIED` and `NOT_FOUND`.
    pub async fn write_value(
        &self,
        write: ValueWrite,
    ) -> Result<write_values_response::Result, Error> {
        let result = self.write_values(vec![write]).await?.pop().unwrap_or_default();
        match (result.status(), result.refusal()) {
            (ItemStatus::Ok, None) => Ok(result),
            (ItemStatus::Ok, Some(why)) => {
                Err(Error::rejected(result.outcome().as_str_name(), why))
            }
            // Even after OVERLOADED, an earlier attempt may have taken effect.
            (_, why) => Err(Error::OutcomeUnknown { message: why.unwrap_or(NO_ANSWER).to_owned() }),
        }
    }

    /// Makes up to 1,024 writes, each at most once. See `ValueService.Write`.
    pub async fn write_values(
        &self,
        mut writes: Vec<ValueWrite>,
    ) -> Result<Vec<write_values_response::Result>, Error> {
        writes.iter().try_for_each(validate::value_write)?;
        let request = self.core.request_ids.take();
        ValueWrite::assign_ids(&mut writes, 1, request.id, request.sequence);
        self.core
            .call_by_node(
                ValueService::Write,
                WhenSlow,
                writes,
                ValueWrite::routing_key,
                |writes| v1::WriteValuesRequest { writes },
            )
            .await
    }

    /// Returns a page of values. See `ValueService.Scan`.
    pub async fn scan_values(
        &self,
        request: v1::ScanValuesRequest,
    ) -> Result<v1::ScanValuesResponse, Error> {
        scan_page(&self.core, request).await
    }

    /// Follows the changes under a prefix. See `ValueService.Watch`.
    #[must_use]
    pub fn watch_values(&self, prefix: ValueRef) -> ValueWatch {
        ValueWatch::new(self.core.clone(), prefix)
    }
}

/// Calls for operators; see `ClusterService`.
impl Client {
    /// Bootstraps a cluster from nodes that belong to no cluster. The node that this client
    /// connects to is the first member. If a call was interrupted, repeat it to complete the
    /// bootstrap.
    pub async fn init_cluster(
        &self,
        request: v1::InitClusterRequest,
    ) -> Result<v1::InitClusterResponse, Error> {
        // Only the node that began to create the cluster can finish it.
        self.core.call_seed(ClusterService::InitCluster, AfterFailure, request).await
    }

    /// Returns the status that each node reports about itself.
    pub async fn list_nodes(&self) -> Result<Vec<v1::list_nodes_response::Node>, Error> {
        let request = v1::ListNodesRequest {};
        let rpc = ClusterService::ListNodes;
        let list = self.core.call_any_member(rpc, AfterFailure, request, |it| it.nodes.is_empty());
        Ok(list.await?.nodes)
    }

    /// Lists the replicas of each shard.
    pub async fn list_shards(&self) -> Result<Vec<v1::list_shards_response::Shard>, Error> {
        let request = v1::ListShardsRequest {};
        let rpc = ClusterService::ListShards;
        let list = self.core.call_any_member(rpc, AfterFailure, request, |it| it.shards.is_empty());
        Ok(list.await?.shards)
    }

    /// Transfers the leadership of a shard to the replica on `to_node_id`, and waits until it
    /// leads.
    pub async fn transfer_leader(&self, shard: u32, to_node_id: u64) -> Result<(), Error> {
        let request = v1::TransferLeaderRequest { shard, to_node_id };
        self.core
            .call_any_node(ClusterService::TransferLeader, AfterFailure, request)
            .await
            .map(drop)
    }

    /// Raises the storage format version of the cluster. See `ClusterService.Upgrade`.
    pub async fn upgrade(&self, request: v1::UpgradeRequest) -> Result<v1::UpgradeResponse, Error> {
        self.core.call_any_node(ClusterService::Upgrade, AfterFailure, request).await
    }

    /// Compares the replicas of the given shards, or of all shards if the list is empty.
    pub async fn compare_replicas(
        &self,
        shards: Vec<u32>,
    ) -> Result<Vec<v1::compare_replicas_response::Shard>, Error> {
        let request = v1::CompareReplicasRequest { shards };
        Ok(self
            .core
            .call_any_node(ClusterService::CompareReplicas, AfterFailure, request)
            .await?
            .shards)
    }

    /// Adds a node that belongs to no cluster. Returns the new placement version.
    pub async fn add_node(
        &self,
        node: v1::NodeInfo,
        zone: &str,
        lost_disk: bool,
    ) -> Result<u64, Error> {
        let request = v1::AddNodeRequest { node: Some(node), zone: zone.to_owned(), lost_disk };
        Ok(self
            .core
            .call_any_node(ClusterService::AddNode, AfterFailure, request)
            .await?
            .placement_version)
    }

    /// Permanently removes a node that holds no replicas. Returns the new placement version.
    pub async fn remove_node(&self, node_id: u64) -> Result<u64, Error> {
        let request = v1::RemoveNodeRequest { node_id };
        // If the removed node forwards the call, it can lose its connection before the answer comes.
        Ok(self
            .core
            .call_any_node(ClusterService::RemoveNode, AfterFailure, request)
            .await?
            .placement_version)
    }

    /// Marks a node to be drained of its replicas, or removes this mark if `undo` is set. Returns
    /// the new placement version.
    pub async fn drain_node(&self, node_id: u64, undo: bool) -> Result<u64, Error> {
        self.drain_node_with(v1::DrainNodeRequest { node_id, undo, force: false }).await
    }

    /// Like [`Self::drain_node`], with all options.
    pub async fn drain_node_with(&self, request: v1::DrainNodeRequest) -> Result<u64, Error> {
        Ok(self
            .core
            .call_any_node(ClusterService::DrainNode, AfterFailure, request)
            .await?
            .placement_version)
    }

    /// Plans the moves that would balance the cluster. The plan is valid for one placement version.
    pub async fn plan_rebalance(&self) -> Result<v1::PlanRebalanceResponse, Error> {
        self.plan_rebalance_with(v1::PlanRebalanceRequest::default()).await
    }

    /// Like [`Self::plan_rebalance`], with all options.
    pub async fn plan_rebalance_with(
        &self,
        request: v1::PlanRebalanceRequest,
    ) -> Result<v1::PlanRebalanceResponse, Error> {
        self.core.call_any_node(ClusterService::PlanRebalance, AfterFailure, request).await
    }

    /// Starts all moves of a plan, or none. Returns once they have started; see `list_moves` for
    /// their progress.
    pub async fn apply_plan(&self, request: v1::ApplyPlanRequest) -> Result<(), Error> {
        // The moves have started by the time the response stream opens. Dropping the stream does
        // not cancel them.
        self.core
            .open_at_any_node(ClusterService::ApplyPlan, IfNotExecuted, request)
            .await
            .map(drop)
    }

    /// Starts to undo the move of a shard, and ends a rebalance. This is possible until the shard's
    /// voters change, and later if the target has failed.
    pub async fn abort_move(&self, shard: u32) -> Result<(), Error> {
        let request = v1::AbortMoveRequest { shard, ..Default::default() };
        self.core.call_any_node(ClusterService::AbortMove, IfNotExecuted, request).await.map(drop)
    }

    /// Ends a rebalance. The moves that have begun continue.
    pub async fn end_rebalance(&self) -> Result<(), Error> {
        // A release before 0.6.0 would abort the move of the named shard.
        let request = v1::AbortMoveRequest { shard: u32::MAX, ends_only_rebalance: true };
        self.core.call_any_node(ClusterService::AbortMove, AfterFailure, request).await.map(drop)
    }

    /// Lists the moves in progress. Fails while the meta group has no leader.
    pub async fn list_moves(&self) -> Result<Vec<v1::MoveInfo>, Error> {
        Ok(self.placement_progress().await?.moves)
    }

    /// Lists the moves in progress, and says whether a rebalance goes on and why replicas cannot move.
    pub async fn placement_progress(&self) -> Result<v1::ListMovesResponse, Error> {
        let request = v1::ListMovesRequest {};
        self.core.call_any_node(ClusterService::ListMoves, AfterFailure, request).await
    }

    /// See `CellService.Change`.
    pub async fn change_cells(
        &self,
        change: v1::change_cells_request::Change,
    ) -> Result<v1::ChangeCellsResponse, Error> {
        let request = v1::ChangeCellsRequest { change: Some(change) };
        self.core.call_any_node(CellService::Change, AfterFailure, request).await
    }

    /// See `CellService.List`.
    pub async fn list_cells(&self) -> Result<v1::ListCellsResponse, Error> {
        let request = v1::ListCellsRequest {};
        self.core.call_any_node(CellService::List, AfterFailure, request).await
    }

    /// Begins to split the shards. See `SplitService.Begin`.
    pub async fn begin_split(
        &self,
        request: v1::BeginSplitRequest,
    ) -> Result<v1::SplitProgress, Error> {
        self.core.call_any_node(SplitService::Begin, AfterFailure, request).await
    }

    /// Ends a split with the number of shards that the cluster has now.
    pub async fn abort_split(&self) -> Result<v1::SplitProgress, Error> {
        let request = v1::AbortSplitRequest {};
        self.core.call_any_node(SplitService::Abort, AfterFailure, request).await
    }

    /// Returns how much of a split is left.
    pub async fn split_progress(&self) -> Result<v1::SplitProgress, Error> {
        let request = v1::SplitProgressRequest {};
        self.core.call_any_node(SplitService::Progress, AfterFailure, request).await
    }

    /// Returns the last thousand events of the cluster, the oldest first.
    pub async fn list_events(&self) -> Result<Vec<v1::ClusterEvent>, Error> {
        let request = v1::ListEventsRequest::default();
        Ok(self.core.call_any_node(HistoryService::ListEvents, AfterFailure, request).await?.events)
    }

    /// Creates a key for the HTTP API. The key can be read only in the response to this call.
    pub async fn create_api_key(
        &self,
        request: v1::CreateApiKeyRequest,
    ) -> Result<v1::CreateApiKeyResponse, Error> {
        self.core.call_any_node(ApiKeyService::Create, IfNotExecuted, request).await
    }

    /// Lists the keys for the HTTP API.
    pub async fn list_api_keys(&self) -> Result<Vec<v1::ApiKey>, Error> {
        let request = v1::ListApiKeysRequest {};
        Ok(self.core.call_any_node(ApiKeyService::List, AfterFailure, request).await?.keys)
    }

    /// Revokes a key for the HTTP API.
    pub async fn revoke_api_key(&self, id: &str) -> Result<(), Error> {
        let request = v1::RevokeApiKeyRequest { id: id.to_owned() };
        self.core.call_any_node(ApiKeyService::Revoke, IfNotExecuted, request).await.map(drop)
    }
}
