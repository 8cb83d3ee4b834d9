//! Carries out moves, on the leader of the meta group.
//!
//! ```text
//!  a recorded move ─▶ ask the shard's leader for the next step ─▶ record it ─▶ … ─▶ record the end
//! ```
//! A step that cannot be undone is recorded before it is taken, so an accepted abort always
//! succeeds. The groups themselves show which steps are done, so a new leader of the meta group can
//! continue.

mod progress;

use std::{collections::BTreeSet, future::ready, sync::Arc};

use switchboard_api::v1;
use switchboard_engine::{
    ActiveMove, BeginMoves, Command, CommandStatus, EndMove, MoveEnd, MoveStep, NodeState,
    NoteMove, Reply, SetPlacement,
};
use switchboard_node::{Forwarder, Leaders, Replicas, StreamSender, end_with_shutdown_error};
use switchboard_raft::{Consistency, NodeId};
use switchboard_service::Shutdown;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::progress::{MoveProgressTable, stall_reason};
use super::{
    PlacementLock, meta_voters::MetaVoters, move_steps::MoveSteps, moves::replica_move_message,
    planner,
};
use crate::{inspection::status::NodeStatuses, limits};

/// Carries out the recorded moves, and reports their progress.
pub struct Mover {
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    forwarder: Arc<Forwarder>,
    statuses: Arc<NodeStatuses>,
    move_steps: Arc<MoveSteps>,
    meta_voters: Arc<MetaVoters>,
    progress: MoveProgressTable,
    lock: PlacementLock,
}

impl Mover {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        leaders: &Arc<Leaders>,
        forwarder: &Arc<Forwarder>,
        statuses: &Arc<NodeStatuses>,
        move_steps: &Arc<MoveSteps>,
        lock: &PlacementLock,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            leaders: leaders.clone(),
            forwarder: forwarder.clone(),
            statuses: statuses.clone(),
            move_steps: move_steps.clone(),
            meta_voters: MetaVoters::new(replicas, statuses),
            progress: MoveProgressTable::default(),
            lock: lock.clone(),
        })
    }

    /// Carries out moves. If a step is interrupted, the next leader of the meta group takes it again.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        loop {
            tokio::time::sleep(limits::MOVE_CHECK_INTERVAL).await;
            let meta = self.replicas.meta();
            if !meta.is_leader() || meta.barrier(Consistency::Lease).await.is_err() {
                self.progress.clear();
                continue;
            }
            // Skipped while an operator changes the placement.
            if let Ok(_placement) = self.lock.try_lock() {
                self.record_placement().await;
                self.meta_voters.update_meta_members().await;
                if self.replicas.active_split().is_none() {
                    self.move_from_draining_nodes().await;
                }
            }
            for moving in select_moves(self.possible_moves()) {
                if self.progress.start_task(moving.replica.shard) {
                    shutdown.spawn_until_triggered(self.clone().run_move(moving));
                }
            }
        }
    }

    async fn run_move(self: Arc<Self>, moving: ActiveMove) {
        let shard = moving.replica.shard;
        self.advance(moving).await;
        self.progress.end_task(shard);
    }

    /// Asks the leader of the meta group for the moves and their progress.
    pub async fn ask_for_moves(&self) -> Result<v1::MovesResponse, Status> {
        self.forwarder.ask_meta_leader(v1::MovesRequest {}, |_| ready(Ok(self.list_moves()))).await
    }

    /// The recorded moves. Their progress is known only on the leader of the meta group.
    pub fn list_moves(&self) -> v1::MovesResponse {
        let moves: Vec<ActiveMove> =
            self.replicas.read_meta(|meta| meta.placement().moves().cloned().collect());
        let info = |moving: ActiveMove| {
            let progress = self.progress.get(&moving).unwrap_or_default();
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
        v1::MovesResponse { moves: moves.into_iter().map(info).collect(), ..Default::default() }
    }

    /// The moves that can continue. A move waits while its destination is being readmitted after a
    /// disk loss. An abort does not wait.
    fn possible_moves(&self) -> Vec<ActiveMove> {
        self.replicas.read_meta(|meta| {
            let placement = meta.placement();
            let is_possible = |moving: &&ActiveMove| {
                moving.aborting || !placement.is_returning(moving.replica.to)
            };
            placement.moves().filter(is_possible).cloned().collect()
        })
    }

    /// Backfills the placement of shards created by early releases, which did not record it.
    async fn record_placement(&self) {
        let unrecorded: Vec<u32> = self.replicas.read_meta(|meta| {
            let is_recorded = |shard: &u32| meta.placement().replicas(*shard).is_some();
            (0..meta.shards()).filter(|shard| !is_recorded(shard)).collect()
        });
        for shard in unrecorded {
            let group = self.replicas.shard_replica(shard);
            let replicas = group.map(|group| group.status().voters).unwrap_or_default();
            if !replicas.is_empty() {
                self.propose_placement_change(Command::SetPlacement(SetPlacement {
                    shard,
                    replicas,
                }))
                .await;
            }
        }
    }

    /// Starts moving replicas off draining nodes.
    async fn move_from_draining_nodes(&self) {
        let plan = |without_room: &BTreeSet<NodeId>| {
            self.replicas.read_meta(|meta| {
                let (nodes, shards) = planner::collect_input(meta, without_room);
                let is_draining = |node| meta.placement().role(node).state == NodeState::Draining;
                let planned = planner::plan(&nodes, &shards).into_iter();
                let moves: Vec<_> = planned
                    .filter(|planned| is_draining(planned.from) && !meta.is_pinned(planned.shard))
                    .collect();
                (meta.placement().version(), moves)
            })
        };
        // Usually there is nothing to move. Then no node is asked for its free disk space.
        if plan(&BTreeSet::new()).1.is_empty() {
            return;
        }
        let (placement_version, moves) = plan(&self.statuses.find_nodes_without_room().await);
        if !moves.is_empty() {
            self.propose_placement_change(Command::BeginMoves(BeginMoves {
                placement_version,
                moves,
            }))
            .await;
        }
    }

    /// Proposes a change of the placement. Returns whether it was applied. If not, the next round
    /// of the mover tries again.
    async fn propose_placement_change(&self, command: Command) -> bool {
        match self.replicas.propose_meta(command).await {
            Ok(Reply::Done(CommandStatus::Ok)) => true,
            Ok(refused) => {
                tracing::debug!(?refused, "placement has changed meanwhile");
                false
            }
            Err(error) => {
                tracing::debug!(%error, "placement not recorded yet");
                false
            }
        }
    }

    /// Advances a move step by step until it has to wait.
    async fn advance(&self, moving: ActiveMove) {
        let mut next = Some(moving);
        while let Some(moving) = next {
            let has_stepped = self.take_step(&moving).await;
            let recorded = self
                .replicas
                .read_meta(|meta| meta.placement().move_of(moving.replica.shard).cloned());
            next = recorded.filter(|recorded| has_stepped && recorded.id == moving.id);
        }
    }

    /// Asks the shard's leader to take the next step, and records the step. Returns whether the
    /// move can continue at once.
    async fn take_step(&self, moving: &ActiveMove) -> bool {
        let shard = moving.replica.shard;
        let response = match (self.find_obstacle(moving).await, self.leaders.leader_of(shard)) {
            (Some(obstacle), _) => Err(obstacle),
            (None, None) => Err(format!("no majority of the replicas of shard {shard} answers")),
            (None, Some(leader)) => self.ask_to_advance(leader, moving).await,
        };
        let response = response.unwrap_or_else(|blocked| v1::AdvanceMoveResponse {
            step: move_step_message(moving.step).into(),
            blocked,
            ..Default::default()
        });
        let idle = self.progress.update(moving, &response);
        if response.done {
            let end = if moving.aborting { MoveEnd::Aborted } else { MoveEnd::Done };
            if self
                .propose_placement_change(Command::EndMove(EndMove { shard, id: moving.id, end }))
                .await
            {
                tracing::info!(shard, ?end, "move ended");
                self.progress.remove(moving);
            }
            return false;
        }
        let stalled = stall_reason(moving, &response, idle);
        let step = move_step(response.step()).max(moving.step);
        if step == moving.step && stalled == moving.stalled {
            return false;
        }
        let note = NoteMove { shard, id: moving.id, step, stalled };
        self.propose_placement_change(Command::NoteMove(note)).await && step != moving.step
    }

    /// Why the destination cannot receive the replica now. `None` if it can, or if the data has
    /// already been copied.
    async fn find_obstacle(&self, moving: &ActiveMove) -> Option<String> {
        let to = moving.replica.to;
        if to == 0 || moving.aborting || moving.step > MoveStep::CatchingUp {
            return None;
        }
        match self.statuses.poll_status(to).await {
            None => Some(format!("node {to} does not answer")),
            Some(status) if status.disk_almost_full => {
                Some(format!("the disk of node {to} is almost full"))
            }
            Some(_) => None,
        }
    }

    async fn ask_to_advance(
        &self,
        leader: NodeId,
        moving: &ActiveMove,
    ) -> Result<v1::AdvanceMoveResponse, String> {
        let request = v1::AdvanceMoveRequest {
            shard: moving.replica.shard,
            from_node_id: moving.replica.from,
            to_node_id: moving.replica.to,
            allowed: move_step_message(moving.step).into(),
            abort: moving.aborting,
        };
        let response =
            self.forwarder.ask_node(leader, request, |it| self.move_steps.advance_move(it)).await;
        response.map_err(|status| format!("node {leader}, the leader: {}", status.message()))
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
}

/// Selects the moves to run: all that have begun, plus waiting moves up to `MOVES_AT_ONCE_MAX`.
/// Stalled moves do not count towards the limit.
fn select_moves(moves: Vec<ActiveMove>) -> Vec<ActiveMove> {
    let (begun, mut waiting): (Vec<_>, Vec<_>) =
        moves.into_iter().partition(|moving| moving.step > MoveStep::Waiting || moving.aborting);
    waiting.sort_by_key(|moving| (!moving.stalled.is_empty(), moving.id, moving.replica.shard));
    let running = begun.iter().filter(|moving| moving.stalled.is_empty()).count();
    let free = limits::MOVES_AT_ONCE_MAX.saturating_sub(running);
    begun.into_iter().chain(waiting.into_iter().take(free)).collect()
}

pub(crate) fn move_step(step: v1::MoveStep) -> MoveStep {
    match step {
        v1::MoveStep::MoveWaiting => MoveStep::Waiting,
        v1::MoveStep::MoveCatchingUp => MoveStep::CatchingUp,
        v1::MoveStep::MoveChanging => MoveStep::Changing,
        v1::MoveStep::MoveHandingOver => MoveStep::HandingOver,
        v1::MoveStep::MoveRemoving => MoveStep::Removing,
    }
}

pub(crate) fn move_step_message(step: MoveStep) -> v1::MoveStep {
    match step {
        MoveStep::Waiting => v1::MoveStep::MoveWaiting,
        MoveStep::CatchingUp => v1::MoveStep::MoveCatchingUp,
        MoveStep::Changing => v1::MoveStep::MoveChanging,
        MoveStep::HandingOver => v1::MoveStep::MoveHandingOver,
        MoveStep::Removing => v1::MoveStep::MoveRemoving,
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::ReplicaMove;

    use super::*;

    #[test]
    fn stalled_moves_do_not_delay_others() {
        let moving = |shard: u32, step: MoveStep, stalled: &str| ActiveMove {
            id: 1,
            replica: ReplicaMove { shard, from: 1, to: 2 },
            step,
            aborting: false,
            begun_at_ms: 0,
            stepped_at_ms: 0,
            stalled: stalled.to_owned(),
        };
        let waiting = |shard| moving(shard, MoveStep::Waiting, "");
        let mut moves: Vec<ActiveMove> = (0..10).map(waiting).collect();
        assert_eq!(select_moves(moves.clone()).len(), limits::MOVES_AT_ONCE_MAX);
        moves[0] = moving(0, MoveStep::CatchingUp, "node 2 does not answer");
        moves[1] = moving(1, MoveStep::Changing, "");
        // A waiting move that is stalled comes last.
        moves[2] = moving(2, MoveStep::Waiting, "node 2 does not answer");
        let selected = select_moves(moves).into_iter();
        let shards: Vec<u32> = selected.map(|moving| moving.replica.shard).collect();
        assert_eq!(shards, [0, 1, 3, 4, 5]);
    }
}
