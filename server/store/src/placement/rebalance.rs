//! Planning a rebalance, and reporting the progress of moves to operators.

use std::collections::BTreeSet;

use futures::future::join_all;
use switchboard_api::v1;
use switchboard_raft::NodeId;
use tonic::Status;

use super::planner;
use crate::{
    convert, limits,
    store_node::StoreNode,
    streams::{StreamSender, end_with_shutdown_error},
};

impl StoreNode {
    /// Plans the moves that would add missing replicas, or else balance the cluster. Catches up
    /// with the meta group first: a plan for an older placement would be refused, or lack moves.
    pub(crate) async fn plan_rebalance(&self) -> Result<v1::PlanRebalanceResponse, Status> {
        self.catch_up_with_leader(self.raft_node.meta()).await?;
        let without_room = self.find_nodes_without_room().await;
        Ok(self.raft_node.meta().shard().meta(|meta| {
            let (nodes, shards) = planner::collect_input(meta, &without_room);
            let missing = planner::plan_missing_replicas(&nodes, &shards);
            let moves = if missing.is_empty() { planner::plan(&nodes, &shards) } else { missing };
            v1::PlanRebalanceResponse {
                placement_version: meta.placement().version(),
                moves: moves.into_iter().map(convert::replica_move_message).collect(),
            }
        }))
    }

    /// The nodes that cannot take a replica: their disk is almost full, or they do not answer.
    pub(super) async fn find_nodes_without_room(&self) -> BTreeSet<NodeId> {
        let nodes = self.raft_node.known_nodes().into_iter().map(|member| async move {
            let status = self.poll_status(member.node_id).await;
            status.is_none_or(|status| status.disk_almost_full).then_some(member.node_id)
        });
        join_all(nodes).await.into_iter().flatten().collect()
    }

    /// Streams the progress of the given shards' moves until all of these moves have ended.
    pub(crate) async fn serve_move_progress(
        &self,
        shards: BTreeSet<u32>,
        progress: StreamSender<v1::MoveProgress>,
    ) {
        let token = self.shutdown.token();
        let moves_total = u32::try_from(shards.len()).unwrap_or(u32::MAX);
        loop {
            // An error means that the meta group has no leader at the moment. The moves continue.
            if let Ok(v1::MovesResponse { mut moves }) =
                self.ask_meta_leader(v1::MovesRequest {}).await
            {
                moves.retain(|moving| {
                    moving.replica.is_some_and(|replica| shards.contains(&replica.shard))
                });
                let moves_left = u32::try_from(moves.len()).unwrap_or(u32::MAX);
                let moves_ended = moves_total.saturating_sub(moves_left);
                let message = v1::MoveProgress { moves, moves_total, moves_ended };
                if progress.send(Ok(message)).await.is_err() || moves_left == 0 {
                    return;
                }
            }
            tokio::select! {
                () = token.cancelled() => return end_with_shutdown_error(&progress).await,
                () = progress.closed() => return,
                () = tokio::time::sleep(limits::MOVE_CHECK_INTERVAL) => {}
            }
        }
    }
}
