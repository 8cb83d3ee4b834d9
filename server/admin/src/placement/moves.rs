//! Beginning and aborting moves of replicas, on the leader of the meta group.

use switchboard_api::v1;
use switchboard_controller::{PlacementView, checks};
use switchboard_engine::{BeginMoves, Command, CommandStatus, ReplicaMove, Reply};
use tonic::Status;

use super::Placement;
use crate::errors::{self, from_placement_error};

impl Placement {
    pub(super) async fn begin_moves(&self, request: v1::ApplyPlanRequest) -> Result<(), Status> {
        let v1::ApplyPlanRequest { placement_version, moves, force, rebalance, .. } = request;
        if rebalance {
            if self.replicas.active_split().is_some() {
                return Err(errors::split_under_way());
            }
            return self.controller.begin_rebalance(force).await.map_err(from_placement_error);
        }
        let moves: Vec<ReplicaMove> = moves.into_iter().map(replica_move).collect();
        let current = self.replicas.read_meta(|meta| meta.placement().version());
        if placement_version != 0 && placement_version != current {
            return Err(errors::outdated_plan(placement_version));
        }
        let view = self.check_moves(&moves, force).await?;
        // A single move may be one step of several that an operator has in mind.
        let is_plan = placement_version != 0;
        if is_plan && !force {
            checks::check_zones(&view, &moves).map_err(from_placement_error)?;
        }
        let begin = Command::BeginMoves(BeginMoves { placement_version, moves });
        match self.replicas.propose_meta(begin).await? {
            Reply::Done(CommandStatus::Ok) => Ok(()),
            Reply::Done(CommandStatus::Fenced) => Err(errors::outdated_plan(placement_version)),
            Reply::Done(CommandStatus::Duplicate) => {
                let message = "one of the shards is already moving: see `switchboard shard list`";
                Err(errors::placement_refused("MOVE_UNDER_WAY", message.to_owned()))
            }
            _ => Err(errors::placement_refused("INVALID", "the moves are not possible".to_owned())),
        }
    }

    /// Refuses moves that are impossible, or that would stop a shard. Returns the view that allows them.
    pub async fn check_moves(
        &self,
        moves: &[ReplicaMove],
        is_forced: bool,
    ) -> Result<PlacementView, Status> {
        let is_pinned = |it: &ReplicaMove| self.replicas.read_meta(|meta| meta.is_pinned(it.shard));
        if self.replicas.active_split().is_some() || moves.iter().any(is_pinned) {
            self.replicas.check_no_hand_over()?;
        }
        for replica_move in moves {
            self.replicas.check_own_shard(replica_move.shard)?;
            self.check_move(*replica_move)?;
        }
        let view = self.controller.observe().await;
        checks::check_majorities(&view, moves).map_err(from_placement_error)?;
        if !is_forced {
            checks::check_room(&view, moves).map_err(from_placement_error)?;
        }
        Ok(view)
    }

    /// Makes the same checks as the engine, but returns an error that names the reason.
    fn check_move(&self, replica_move: ReplicaMove) -> Result<(), Status> {
        let ReplicaMove { shard, from, to } = replica_move;
        self.replicas.read_meta(|meta| {
            let replicas = meta.placement().replicas(shard);
            let replicas = replicas.ok_or_else(|| errors::unknown_shard(shard))?;
            if from != 0 && !replicas.contains(&from) {
                let message = format!(
                    "node {from} has no replica of shard {shard}: its replicas are on nodes \
                     {replicas:?}"
                );
                return Err(errors::placement_refused("NO_REPLICA", message));
            }
            if to != 0 && replicas.contains(&to) {
                let message = format!("node {to} already has a replica of shard {shard}");
                return Err(errors::placement_refused("HAS_REPLICA", message));
            }
            if to != 0 && !meta.nodes().any(|node| node.node_id == to) {
                return Err(errors::unknown_node(to));
            }
            if from != 0 && to == 0 && replicas.len() <= 1 {
                let message = format!(
                    "the replica on node {from} is the last one of shard {shard}: its data would \
                     be lost"
                );
                return Err(errors::placement_refused("LAST_REPLICA", message));
            }
            Ok(())
        })
    }

    pub(super) async fn abort_move(&self, request: v1::AbortMoveRequest) -> Result<(), Status> {
        let aborted = if request.ends_only_rebalance {
            self.controller.end_rebalance().await
        } else {
            self.controller.abort_move(request.shard).await
        };
        aborted.map_err(from_placement_error)
    }
}

pub fn replica_move(message: v1::ReplicaMove) -> ReplicaMove {
    let v1::ReplicaMove { shard, from_node_id: from, to_node_id: to } = message;
    ReplicaMove { shard, from, to }
}

pub(crate) fn replica_move_message(replica: ReplicaMove) -> v1::ReplicaMove {
    let ReplicaMove { shard, from, to } = replica;
    v1::ReplicaMove { shard, from_node_id: from, to_node_id: to }
}
