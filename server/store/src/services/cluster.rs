//! `ClusterService`: nodes, shards and their placement, and what operators do with them.

use switchboard_api::v1::{
    self, change_placement_request::Change, cluster_service_server::ClusterService,
};
use tonic::{Request, Response};

use super::{GrpcResult, StoreApi};
use crate::{response_size::fit_nodes, streams::ResponseStream};

type MoveProgressStream = ResponseStream<v1::MoveProgress>;

impl StoreApi {
    /// Begins moves and reports their progress until all have ended.
    async fn begin_moves(&self, request: v1::ApplyPlanRequest) -> GrpcResult<MoveProgressStream> {
        let permit = self.0.acquire_watch_permit()?;
        let shards = request.moves.iter().map(|replica_move| replica_move.shard).collect();
        self.0.request_change(Change::BeginMoves(request)).await?;
        Ok(self.stream(1, async move |store, progress| {
            store.serve_move_progress(shards, progress).await;
            drop(permit);
        }))
    }
}

#[tonic::async_trait]
impl ClusterService for StoreApi {
    async fn status(&self, _: Request<v1::StatusRequest>) -> GrpcResult<v1::StatusResponse> {
        Ok(Response::new(self.0.status()))
    }

    async fn shard_map(&self, _: Request<v1::ShardMapRequest>) -> GrpcResult<v1::ShardMapResponse> {
        Ok(Response::new(self.0.current_shard_map()))
    }

    async fn init_cluster(
        &self,
        request: Request<v1::InitClusterRequest>,
    ) -> GrpcResult<v1::InitClusterResponse> {
        self.0.bootstrap_cluster(request.into_inner()).await.map(Response::new)
    }

    async fn list_nodes(
        &self,
        _: Request<v1::ListNodesRequest>,
    ) -> GrpcResult<v1::ListNodesResponse> {
        let mut list = self.0.list_nodes().await;
        fit_nodes(&mut list);
        Ok(Response::new(list))
    }

    async fn list_shards(
        &self,
        _: Request<v1::ListShardsRequest>,
    ) -> GrpcResult<v1::ListShardsResponse> {
        Ok(Response::new(self.0.list_shards().await))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> GrpcResult<v1::TransferLeaderResponse> {
        let request = request.into_inner();
        self.0.check_own_shard(request.shard)?;
        let leader = self.0.leader_of(request.shard).unwrap_or(self.0.raft_node.node_id());
        self.0.ask_node(leader, request).await.map(Response::new)
    }

    async fn upgrade(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> GrpcResult<v1::UpgradeResponse> {
        self.0.upgrade(request.into_inner()).await.map(Response::new)
    }

    async fn compare_replicas(
        &self,
        request: Request<v1::CompareReplicasRequest>,
    ) -> GrpcResult<v1::CompareReplicasResponse> {
        self.0.compare_replicas(request.into_inner()).await.map(Response::new)
    }

    type BackupStream = ResponseStream<v1::BackupResponse>;

    async fn backup(&self, request: Request<v1::BackupRequest>) -> GrpcResult<Self::BackupStream> {
        self.0.backup(request.into_inner().groups).map(Response::new)
    }

    type VerifyStream = ResponseStream<v1::VerifyResponse>;

    async fn verify(&self, request: Request<v1::VerifyRequest>) -> GrpcResult<Self::VerifyStream> {
        self.0.verify(request.into_inner().groups).map(Response::new)
    }

    async fn add_node(
        &self,
        request: Request<v1::AddNodeRequest>,
    ) -> GrpcResult<v1::AddNodeResponse> {
        let change = Change::AddNode(request.into_inner());
        let placement_version = self.0.request_change(change).await?;
        Ok(Response::new(v1::AddNodeResponse { placement_version }))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> GrpcResult<v1::RemoveNodeResponse> {
        let change = Change::RemoveNode(request.into_inner());
        let placement_version = self.0.request_change(change).await?;
        Ok(Response::new(v1::RemoveNodeResponse { placement_version }))
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> GrpcResult<v1::DrainNodeResponse> {
        let change = Change::DrainNode(request.into_inner());
        let placement_version = self.0.request_change(change).await?;
        Ok(Response::new(v1::DrainNodeResponse { placement_version }))
    }

    async fn plan_rebalance(
        &self,
        _: Request<v1::PlanRebalanceRequest>,
    ) -> GrpcResult<v1::PlanRebalanceResponse> {
        self.0.plan_rebalance().await.map(Response::new)
    }

    type ApplyPlanStream = MoveProgressStream;

    async fn apply_plan(
        &self,
        request: Request<v1::ApplyPlanRequest>,
    ) -> GrpcResult<MoveProgressStream> {
        self.begin_moves(request.into_inner()).await
    }

    type MoveShardStream = MoveProgressStream;

    async fn move_shard(
        &self,
        request: Request<v1::MoveShardRequest>,
    ) -> GrpcResult<MoveProgressStream> {
        let moves = request.into_inner().replica.into_iter().collect();
        self.begin_moves(v1::ApplyPlanRequest { placement_version: 0, moves }).await
    }

    async fn abort_move(
        &self,
        request: Request<v1::AbortMoveRequest>,
    ) -> GrpcResult<v1::AbortMoveResponse> {
        self.0.request_change(Change::AbortMove(request.into_inner())).await?;
        Ok(Response::new(v1::AbortMoveResponse {}))
    }

    async fn list_moves(
        &self,
        _: Request<v1::ListMovesRequest>,
    ) -> GrpcResult<v1::ListMovesResponse> {
        let v1::MovesResponse { moves } = self.0.ask_meta_leader(v1::MovesRequest {}).await?;
        Ok(Response::new(v1::ListMovesResponse { moves }))
    }

    async fn probe(&self, request: Request<v1::ProbeRequest>) -> GrpcResult<v1::ProbeResponse> {
        self.0.probe(request.into_inner()).await.map(Response::new)
    }

    type WatchShardMapStream = ResponseStream<v1::WatchShardMapResponse>;

    async fn watch_shard_map(
        &self,
        _: Request<v1::WatchShardMapRequest>,
    ) -> GrpcResult<Self::WatchShardMapStream> {
        let permit = self.0.acquire_watch_permit()?;
        Ok(self.stream(1, async move |store, maps| {
            store.serve_shard_map(maps).await;
            drop(permit);
        }))
    }
}
