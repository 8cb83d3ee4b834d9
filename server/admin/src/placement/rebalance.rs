//! Plans a whole rebalance, and carries it out for the console.
//!
//! The cluster records only the moves of one round. The next round is planned from the placement
//! that they leave, so a rebalance that was interrupted can be begun again at any time.

use std::{collections::BTreeSet, sync::Arc};

use switchboard_api::v1::{self, change_placement_request::Change};
use switchboard_raft::NodeId;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{
    Placement,
    moves::replica_move_message,
    planner::{self, PlacementNode, PlacementShard},
};
use crate::limits::{MOVE_CHECK_INTERVAL, REBALANCE_RETRY_TIME_MAX, REPLICAS_PER_SHARD};

impl Placement {
    /// Plans the moves that add missing replicas and balance the cluster. Catches up with the meta
    /// group first: a plan for an older placement would be refused, or lack moves.
    pub async fn plan_rebalance(&self) -> Result<v1::PlanRebalanceResponse, Status> {
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        let without_room = self.statuses.find_nodes_without_room().await;
        let (placement_version, (nodes, shards)) = self.replicas.read_meta(|meta| {
            (meta.placement().version(), planner::collect_input(meta, &without_room))
        });
        let (rounds, end) = planner::plan_rounds(&nodes, &shards);
        let mut rounds =
            rounds.into_iter().map(|round| round.into_iter().map(replica_move_message));
        let split_advice = match find_split_factor(&nodes, shards.len()) {
            Some(factor) => self.advise_split(factor).await,
            None => String::new(),
        };
        Ok(v1::PlanRebalanceResponse {
            placement_version,
            moves: rounds.next().into_iter().flatten().collect(),
            later_moves: rounds.flatten().collect(),
            obstacles: find_obstacles(&nodes, &end),
            split_advice,
        })
    }

    async fn advise_split(&self, factor: u32) -> String {
        let to = self.replicas.shard_count().unwrap_or(1).saturating_mul(factor);
        let advice = format!(
            "there are too few shards to give every node a replica: run `switchboard shard split \
             --to {to}`, and rebalance again. Shards cannot be merged afterwards"
        );
        match self.explain_split_loss().await {
            Some(loss) => format!("{advice}. {loss}"),
            None => advice,
        }
    }

    /// Waits for the moves of a round that has begun, and carries out the later rounds. Stops if an
    /// operator aborts one of the moves.
    pub async fn continue_rebalance(self: Arc<Self>, mut begun: Vec<v1::ReplicaMove>) {
        let mut progressed_at = Instant::now();
        loop {
            match self.begin_next_round(&begun, &mut progressed_at).await {
                Ok(Some(moves)) => begun = moves,
                Ok(None) => return,
                Err(status) if progressed_at.elapsed() > REBALANCE_RETRY_TIME_MAX => {
                    return tracing::warn!(reason = status.message(), "rebalance given up");
                }
                Err(_) => sleep(MOVE_CHECK_INTERVAL).await,
            }
        }
    }

    /// Returns `None` if the rebalance has ended.
    async fn begin_next_round(
        &self,
        begun: &[v1::ReplicaMove],
        progressed_at: &mut Instant,
    ) -> Result<Option<Vec<v1::ReplicaMove>>, Status> {
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        while self.replicas.read_meta(|meta| meta.placement().moves().next().is_some()) {
            sleep(MOVE_CHECK_INTERVAL).await;
            *progressed_at = Instant::now();
        }
        let has_arrived = |moved: &v1::ReplicaMove| {
            self.replicas.read_meta(|meta| {
                let replicas = meta.placement().replicas(moved.shard).unwrap_or_default();
                replicas.contains(&moved.to_node_id)
            })
        };
        if !begun.iter().all(has_arrived) {
            tracing::info!("rebalance stopped, because one of its moves was aborted");
            return Ok(None);
        }
        let v1::PlanRebalanceResponse { placement_version, moves, obstacles, .. } =
            self.plan_rebalance().await?;
        if moves.is_empty() {
            // A node that restarts is an obstacle only for a moment.
            return obstacles.first().map_or(Ok(None), |it| Err(crate::errors::not_yet(it)));
        }
        let request = v1::ApplyPlanRequest {
            placement_version,
            moves: moves.clone(),
            refuse_split: true,
            ..Default::default()
        };
        self.request_change(Change::BeginMoves(request)).await?;
        Ok(Some(moves))
    }
}

/// By how much to multiply the shards, so that each node gets a replica and can lead one. `None` if
/// each node gets a replica as it is. A node that is down or full does not count, because the idle
/// node may be its replacement.
fn find_split_factor(nodes: &[PlacementNode], shards: usize) -> Option<u32> {
    let active = nodes.iter().filter(|node| node.keeps_replicas && !node.refuses_replicas).count();
    let has_idle_node = shards > 0 && active > shards * REPLICAS_PER_SHARD;
    has_idle_node.then(|| active.div_ceil(shards).next_power_of_two() as u32)
}

/// Says why `end`, the placement after all possible moves, is not balanced.
fn find_obstacles(nodes: &[PlacementNode], end: &[PlacementShard]) -> Vec<String> {
    let with_room =
        |node: &PlacementNode| PlacementNode { refuses_replicas: false, ..node.clone() };
    let (blocked, best_end) =
        planner::plan_rounds(&Vec::from_iter(nodes.iter().map(with_room)), end);
    let refusing = nodes.iter().filter(|node| node.refuses_replicas).map(|node| node.node_id);
    let is_target = |node: &NodeId| blocked.iter().flatten().any(|it| it.to == *node);
    let mut obstacles = Vec::from_iter(refusing.filter(is_target).map(|node| {
        format!(
            "node {node} cannot take its replicas, because it does not answer, has no free disk \
             space, or is getting its data back"
        )
    }));
    let draining = nodes.iter().filter(|node| !node.keeps_replicas).map(|node| node.node_id);
    let occupied = BTreeSet::from_iter(best_end.into_iter().flat_map(|shard| shard.replicas));
    obstacles.extend(draining.filter(|node| occupied.contains(node)).map(|node| {
        format!("no other node can take the replicas of node {node}, which is being drained")
    }));
    obstacles
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: NodeId) -> Vec<PlacementNode> {
        let node = |node_id| PlacementNode {
            node_id,
            zone: String::new(),
            keeps_replicas: true,
            refuses_replicas: false,
        };
        (1..=count).map(node).collect()
    }

    #[test]
    fn missing_copies_and_a_stuck_drain_are_obstacles() {
        let on = |replicas| [PlacementShard { shard: 0, replicas, moving: None }];
        let mut nodes = nodes(3);
        nodes[2].refuses_replicas = true;
        assert_eq!(find_obstacles(&nodes, &on(vec![1, 2, 3])), [""; 0]);
        assert!(find_obstacles(&nodes, &on(vec![1, 2]))[0].starts_with("node 3 cannot take"));
        nodes[0].keeps_replicas = false;
        assert!(find_obstacles(&nodes, &on(vec![1, 2, 3]))[0].contains("replicas of node 1"));
    }

    #[test]
    fn no_split_is_advised_for_the_replacement_of_a_failed_node() {
        let mut nodes = nodes(4);
        nodes[0].refuses_replicas = true;
        assert_eq!(find_split_factor(&nodes, 1), None);
    }

    #[test]
    fn a_split_is_advised_only_if_a_node_would_stay_empty() {
        for (count, shards, factor) in
            [(3, 1, None), (5, 1, Some(8)), (6, 2, None), (7, 2, Some(4))]
        {
            assert_eq!(find_split_factor(&nodes(count), shards), factor);
        }
    }
}
