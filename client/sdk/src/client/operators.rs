//! The calls of operators: members, placement, cells, splits and API keys.

use switchboard_api::v1::{
    self,
    methods::{
        ApiKeyService, CellService, ClusterService, HistoryService, LoadService, NodeSetService,
        SplitService,
    },
};
use switchboard_transport::new_request_number;

use super::Client;
use crate::{
    error::Error,
    retries::RetryPolicy::{AfterFailure, IfNotExecuted},
};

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
        let request =
            v1::TransferLeaderRequest { shard, to_node_id, request_id: new_request_number() };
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
        let request = v1::AddNodeRequest {
            node: Some(node),
            zone: zone.to_owned(),
            lost_disk,
            request_id: new_request_number(),
        };
        Ok(self
            .core
            .call_any_node(ClusterService::AddNode, AfterFailure, request)
            .await?
            .placement_version)
    }

    /// Permanently removes a node that holds no replicas. Returns the new placement version.
    pub async fn remove_node(&self, node_id: u64) -> Result<u64, Error> {
        let request = v1::RemoveNodeRequest { node_id, request_id: new_request_number() };
        // If the removed node forwards the call, it can lose its connection before the answer comes.
        Ok(self
            .core
            .call_any_node(ClusterService::RemoveNode, AfterFailure, request)
            .await?
            .placement_version)
    }

    /// Marks a node to be drained of its replicas, or removes this mark if `undo` is set. Returns
    /// the new placement version.
    pub async fn drain_node(&self, request: v1::DrainNodeRequest) -> Result<u64, Error> {
        let request = v1::DrainNodeRequest { request_id: or_new(request.request_id), ..request };
        Ok(self
            .core
            .call_any_node(ClusterService::DrainNode, AfterFailure, request)
            .await?
            .placement_version)
    }

    /// Like [`Self::drain_node`], for all of several nodes or for none. No replica moves from one
    /// of them to another.
    pub async fn drain_nodes(&self, request: v1::DrainNodesRequest) -> Result<u64, Error> {
        let request = v1::DrainNodesRequest { request_id: or_new(request.request_id), ..request };
        let response =
            self.core.call_any_node(NodeSetService::Drain, AfterFailure, request).await?;
        Ok(response.placement_version)
    }

    /// Plans the moves that would balance the cluster. The plan is valid for one placement version.
    pub async fn plan_rebalance(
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
        let request = v1::AbortMoveRequest {
            shard: 0,
            ends_only_rebalance: true,
            request_id: new_request_number(),
        };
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
    ///
    /// Set `request_id` only if you repeat the call yourself.
    pub async fn change_cells(
        &self,
        request: v1::ChangeCellsRequest,
    ) -> Result<v1::ChangeCellsResponse, Error> {
        let request = v1::ChangeCellsRequest { request_id: or_new(request.request_id), ..request };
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
        let request = v1::BeginSplitRequest { request_id: or_new(request.request_id), ..request };
        self.core.call_any_node(SplitService::Begin, AfterFailure, request).await
    }

    /// Ends a split with the number of shards that the cluster has now.
    pub async fn abort_split(&self) -> Result<v1::SplitProgress, Error> {
        let request = v1::AbortSplitRequest { request_id: new_request_number() };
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

    /// Returns what has kept the cluster busy in the last minute. The report has keys and users, so
    /// treat it as a secret.
    pub async fn read_load(&self) -> Result<v1::LoadReport, Error> {
        self.core.call_any_node(LoadService::Get, AfterFailure, v1::GetLoadRequest {}).await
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

/// The caller's `request_id`, or else a new one.
fn or_new(request_id: u64) -> u64 {
    if request_id == 0 { new_request_number() } else { request_id }
}
