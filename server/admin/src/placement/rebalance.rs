//! Shows what a rebalance would do.

use switchboard_api::v1;
use switchboard_controller::checks::{self, RebalancePlan};
use tokio::task::spawn_blocking;
use tonic::Status;

use super::{Placement, moves::replica_move_message};
use crate::errors;

impl Placement {
    /// Plans the moves that add missing replicas and balance the cluster. Catches up with the meta
    /// group first: a plan for an older placement would be refused, or lack moves.
    pub async fn plan_rebalance(
        &self,
        is_forced: bool,
    ) -> Result<v1::PlanRebalanceResponse, Status> {
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        let view = self.controller.observe().await;
        let placement_version = view.version;
        // With thousands of shards, the plan takes too long for an event loop.
        let planned = spawn_blocking(move || checks::plan_rebalance(view, is_forced)).await;
        let RebalancePlan { rounds, obstacles, split_factor } =
            planned.map_err(|error| errors::internal(error.to_string()))?;
        let mut rounds =
            rounds.into_iter().map(|round| round.into_iter().map(replica_move_message));
        let split_advice = match split_factor {
            Some(factor) => self.advise_split(factor).await,
            None => String::new(),
        };
        Ok(v1::PlanRebalanceResponse {
            placement_version,
            moves: rounds.next().into_iter().flatten().collect(),
            later_moves: rounds.flatten().collect(),
            obstacles,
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
}
