//! Moves of replicas: plans a rebalance, begins and aborts moves, and tells their progress.

use std::collections::BTreeSet;

use switchboard_api::{reasons, v1};
use switchboard_controller::{
    MoveStepReport, PlacementView, RebalancePlan, SplitAdvice, checks, plan_rebalance,
};
use switchboard_engine::{
    CommandStatus,
    internal::{ActiveMove, BeginMoves, Command, ReplicaMove, Reply, format_bytes},
};
use switchboard_node::{StreamSender, end_with_shutdown_error};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Placement, host::move_step_message};
use crate::{
    errors::{self, from_placement_error},
    limits,
};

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
                Err(errors::placement_refused(reasons::MOVE_UNDER_WAY, message.to_owned()))
            }
            _ => Err(errors::placement_refused(
                reasons::INVALID,
                "the moves are not possible".to_owned(),
            )),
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
                return Err(errors::placement_refused(reasons::NO_REPLICA, message));
            }
            if to != 0 && replicas.contains(&to) {
                let message = format!("node {to} already has a replica of shard {shard}");
                return Err(errors::placement_refused(reasons::HAS_REPLICA, message));
            }
            if to != 0 && !meta.nodes().any(|node| node.node_id == to) {
                return Err(errors::unknown_node(to));
            }
            if from != 0 && to == 0 && replicas.len() <= 1 {
                let message = format!(
                    "the replica on node {from} is the last one of shard {shard}: its data would \
                     be lost"
                );
                return Err(errors::placement_refused(reasons::LAST_REPLICA, message));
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

    /// Asks the leader of the meta group for the moves and their progress. Fails without a leader,
    /// because a replica that has not applied the start of a move would report it as ended.
    pub async fn ask_for_moves(&self) -> Result<v1::MovesResponse, Status> {
        self.forwarder.ask_meta_leader(v1::MovesRequest {}, |_| self.list_confirmed_moves()).await
    }

    /// Like [`Self::list_moves`], but fails unless this node leads and has applied all earlier entries.
    pub(crate) async fn list_confirmed_moves(&self) -> Result<v1::MovesResponse, Status> {
        self.replicas.check_initialized()?;
        self.replicas.confirm_meta_leadership().await?;
        Ok(self.list_moves())
    }

    /// The recorded moves. Their progress is known only on the leader of the meta group.
    pub fn list_moves(&self) -> v1::MovesResponse {
        let moves: Vec<ActiveMove> =
            self.replicas.read_meta(|meta| meta.placement().moves().cloned().collect());
        let info = |moving: ActiveMove| {
            let progress = self.controller.progress_of(&moving);
            let progress = progress.unwrap_or_else(|| MoveStepReport::at(moving.step));
            v1::MoveInfo {
                id: moving.id,
                replica: Some(replica_move_message(moving.replica)),
                step: move_step_message(moving.step).into(),
                aborting: moving.aborting,
                begun_at_ms: moving.begun_at_ms,
                stalled: moving.stalled,
                matched_index: progress.matched_index,
                last_index: progress.last_index,
                snapshot_bytes: progress.snapshot_bytes,
            }
        };
        v1::MovesResponse {
            moves: moves.into_iter().map(info).collect(),
            is_rebalancing: self.controller.intent().is_rebalancing,
            obstacles: self.controller.list_obstacles(),
        }
    }

    /// Streams the progress of the given shards' moves until all of these moves have ended.
    pub(crate) async fn serve_move_progress(
        &self,
        shards: BTreeSet<u32>,
        progress: StreamSender<v1::MoveProgress>,
        token: CancellationToken,
    ) {
        let moves_total = u32::try_from(shards.len()).unwrap_or(u32::MAX);
        loop {
            // An error means that the meta group has no leader at the moment. The moves continue.
            if let Ok(v1::MovesResponse { mut moves, .. }) = self.ask_for_moves().await {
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
        let planned = spawn_blocking(move || plan_rebalance(view, is_forced)).await;
        let RebalancePlan { rounds, obstacles, room, remarks, split } =
            planned.map_err(|error| errors::internal(error.to_string()))?;
        let mut rounds =
            rounds.into_iter().map(|round| round.into_iter().map(replica_move_message));
        let split_advice = match split {
            Some(split) => self.advise_split(split).await,
            None => String::new(),
        };
        Ok(v1::PlanRebalanceResponse {
            placement_version,
            moves: rounds.next().into_iter().flatten().collect(),
            later_moves: rounds.flatten().collect(),
            obstacles,
            split_advice,
            room_bytes_before: room.map_or(0, |room| room.bytes_before),
            room_bytes_after: room.map_or(0, |room| room.bytes_after),
            remarks,
        })
    }

    async fn advise_split(&self, split: SplitAdvice) -> String {
        let to = self.replicas.shard_count().unwrap_or(1).saturating_mul(split.factor);
        let steps = format!("run `switchboard shard split --to {to}`, and rebalance again");
        let advice = match split.room_bytes {
            None => format!("there are too few shards to give every node a replica: {steps}"),
            Some(bytes) => format!(
                "on these nodes, only a split would give more room, up to {}: {steps}. A split \
                 does not divide the data of one user or hash tag",
                format_bytes(bytes)
            ),
        };
        if let Err(error) = checks::check_split(&self.controller.observe().await, split.factor) {
            return format!("a split into {to} shards would help, but has no room: {error}");
        }
        let advice = format!("{advice}. Shards cannot be merged afterwards");
        match self.explain_split_loss().await {
            Some(loss) => format!("{advice}. {loss}"),
            None => advice,
        }
    }
}

pub fn replica_move(message: v1::ReplicaMove) -> ReplicaMove {
    let v1::ReplicaMove { shard, from_node_id: from, to_node_id: to } = message;
    ReplicaMove { shard, from, to }
}

fn replica_move_message(replica: ReplicaMove) -> v1::ReplicaMove {
    let ReplicaMove { shard, from, to } = replica;
    v1::ReplicaMove { shard, from_node_id: from, to_node_id: to }
}
