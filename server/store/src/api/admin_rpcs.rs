//! The rpcs of operators: nodes, placement, cells, backups and API keys. [`rpc_table`] explains the
//! fields of a row.

use std::{future::ready, ops::Deref, sync::Arc};

use switchboard_api::v1::{self, change_placement_request::Change};
use tonic::Status;

use super::{streams::spawn_stream, table::rpc_table};
use crate::{
    errors, forwarding::requests::Destination::MetaLeader, response_size::fit_nodes,
    store_node::StoreNode, streams::ResponseStream,
};

rpc_table! {
    |admin: Admin, caller, request|

    // Nodes and shards.
    ClusterService::Status for [Operator] {
        forward: Status,
        answer: Ok(admin.status()),
    }
    ClusterService::InitCluster for [Operator] {
        serve: admin.bootstrap_cluster(request).await,
    }
    ClusterService::ListNodes for [Operator] {
        serve: {
            let mut list = admin.list_nodes().await;
            fit_nodes(&mut list);
            Ok(list)
        },
    }
    ClusterService::ListShards for [Operator] {
        serve: Ok(admin.list_shards().await),
    }
    ClusterService::TransferLeader for [Operator] {
        check: admin.check_own_shard(request.shard),
        serve: {
            let leader = admin.leader_of(request.shard).unwrap_or(admin.raft_node.node_id());
            admin.ask_node(leader, request).await
        },
        forward: TransferLeader,
        answer: admin.transfer_leader(request).await,
    }
    ClusterService::Upgrade for [Operator] {
        serve: admin.upgrade(request).await,
    }
    ClusterService::CompareReplicas for [Operator] {
        serve: admin.compare_replicas(request).await,
    }
    ClusterService::Backup for [Operator] {
        serve: admin.backup(request.groups),
    }
    ClusterService::Verify for [Operator] {
        serve: admin.verify(request.groups),
    }
    ClusterService::Probe for [Operator] {
        serve: admin.probe(request).await,
    }
    PeerService::Join for [Node] {
        serve: admin.join_cluster(request).await.map(|()| v1::JoinResponse {}),
    }

    // Placement. The leader of the meta group makes each change.
    ClusterService::AddNode for [Operator] {
        serve: admin.request_change(Change::AddNode(request)).await
            .map(|placement_version| v1::AddNodeResponse { placement_version }),
    }
    ClusterService::RemoveNode for [Operator] {
        serve: admin.request_change(Change::RemoveNode(request)).await
            .map(|placement_version| v1::RemoveNodeResponse { placement_version }),
    }
    ClusterService::DrainNode for [Operator] {
        serve: admin.request_change(Change::DrainNode(request)).await
            .map(|placement_version| v1::DrainNodeResponse { placement_version }),
    }
    ClusterService::PlanRebalance for [Operator] {
        serve: admin.plan_rebalance().await,
    }
    ClusterService::ApplyPlan for [Operator] {
        serve: admin.apply_plan(request).await,
    }
    ClusterService::MoveShard for [Operator] {
        serve: {
            let moves = request.replica.into_iter().collect();
            admin.apply_plan(v1::ApplyPlanRequest { placement_version: 0, moves }).await
        },
    }
    ClusterService::AbortMove for [Operator] {
        serve: admin.request_change(Change::AbortMove(request)).await
            .map(|_| v1::AbortMoveResponse {}),
    }
    ClusterService::ListMoves for [Operator] {
        serve: admin.ask_meta_leader(v1::MovesRequest {}).await
            .map(|response| v1::ListMovesResponse { moves: response.moves }),
    }

    // More shards for a running cluster.
    SplitService::Begin for [Operator] {
        serve: admin.change_split(Change::BeginSplit(request)).await,
    }
    SplitService::Abort for [Operator] {
        serve: admin.change_split(Change::AbortSplit(request)).await,
    }
    SplitService::Progress for [Operator] {
        serve: admin.read_split_progress().await,
    }

    // Cells.
    CellService::Change for [Operator] {
        serve: Ok(v1::ChangeCellsResponse { lost_shards: admin.change_cells(request).await? }),
    }
    CellService::List for [Operator] {
        serve: admin.list_cells().await,
    }

    // The keys of back ends.
    ApiKeyService::Create for [Operator] {
        serve: admin.create_api_key(request).await,
        forward: CreateApiKey,
        answer: admin.store_api_key_hash(request).await,
    }
    ApiKeyService::List for [Operator] {
        forward: ListApiKeys,
        to: MetaLeader,
        answer: Ok(admin.list_api_keys()),
    }
    ApiKeyService::Revoke for [Operator] {
        forward: RevokeApiKey,
        to: MetaLeader,
        answer: admin.revoke_api_key(request).await,
    }

    [between nodes] {
        // The leader of the meta group answers.
        ChangePlacement => admin.change_placement(request).await,
        Moves => Ok(admin.list_moves()),
        RaiseFormat => admin.raise_format(request).await,
        // The leader of a shard answers.
        AdvanceMove => admin.advance_move(request).await,
        ReadPoint => admin.query_applied_index(request).await,
        // Any node answers about itself.
        Activity => Ok(admin.recent_activity()),
        Clock => Ok(v1::ClockResponse { unix_ms: admin.clock.unix_ms() }),
        DeepestMailboxes => admin.find_deepest_mailboxes(request).await,
        HandOver => Ok(admin.describe_hand_over(request)),
        StateHash => admin.compute_state_hash(request).await,
    }
    otherwise Box::pin(ready(Err(errors::internal("no table has this request".to_owned()))))
}

/// Answers the rpcs of operators.
pub(crate) struct Admin(Arc<StoreNode>);

impl Admin {
    /// Lets `store` pass the forwarded requests of this table on. Call this before any task of the
    /// node starts.
    pub(crate) fn register(store: &Arc<StoreNode>) -> Arc<Self> {
        let weak = Arc::downgrade(store);
        store.admin_handler.get_or_init(|| {
            Box::new(move |call| {
                let admin = weak.upgrade().map(Self).ok_or_else(errors::shutting_down);
                Box::pin(async move { admin?.answer_call(call).await })
            })
        });
        Arc::new(Self(store.clone()))
    }

    /// Begins moves and reports their progress until all have ended.
    async fn apply_plan(
        &self,
        request: v1::ApplyPlanRequest,
    ) -> Result<ResponseStream<v1::MoveProgress>, Status> {
        let permit = self.acquire_watch_permit()?;
        let shards = request.moves.iter().map(|replica_move| replica_move.shard).collect();
        self.request_change(Change::BeginMoves(request)).await?;
        Ok(spawn_stream(self, 1, async move |store, progress| {
            store.serve_move_progress(shards, progress).await;
            drop(permit);
        }))
    }

    async fn change_split(&self, change: Change) -> Result<v1::SplitProgress, Status> {
        self.request_split_change(change).await?;
        self.read_split_progress().await
    }
}

impl Deref for Admin {
    type Target = Arc<StoreNode>;

    fn deref(&self) -> &Arc<StoreNode> {
        &self.0
    }
}
