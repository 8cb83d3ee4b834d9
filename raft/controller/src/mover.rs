//! Keeps the record of a move in step with its shard.
//!
//! ```text
//!  a recorded move ─▶ ask the shard's leader for the next step ─▶ record it ─▶ … ─▶ record the end
//! ```
//! A change of voters is recorded before it is made. The group itself shows which steps are done, so a new
//! leader of the meta group can continue.

use std::sync::Arc;

use switchboard_engine::{
    ActiveMove, BeginMoves, Command, EndMove, MoveEnd, MoveStep, NoteMove, ReplicaMove,
};
use switchboard_raft::{Group, NodeId};

use crate::{
    decision::MoveAction,
    error::PlacementError,
    host::ControllerHost,
    move_steps::{MoveStepReport, MoveStepRequest},
    planted_bugs,
    progress::{MoveProgressTable, stall_reason},
    proposals::commit,
};

pub(crate) struct Mover {
    meta: Arc<Group>,
    host: Arc<dyn ControllerHost>,
    pub(crate) progress: MoveProgressTable,
}

impl Mover {
    pub(crate) fn new(meta: Arc<Group>, host: Arc<dyn ControllerHost>) -> Self {
        Self { meta, host, progress: MoveProgressTable::default() }
    }

    /// A failure is left to the controller's next round.
    pub(crate) async fn act(&self, moving: ActiveMove, action: MoveAction) {
        let shard = moving.replica.shard;
        let result = match action {
            MoveAction::Advance => self.advance(moving).await,
            MoveAction::Wait(node, fault) => {
                let report = MoveStepReport::blocked_at(moving.step, fault.describe(node));
                self.record(&moving, &report).await
            }
            MoveAction::Undo(node, fault) => self.undo(&moving).await.inspect(|()| {
                let cause = fault.describe(node);
                self.host.record_event(format!("the move of shard {shard} is undone: {cause}"));
            }),
        };
        if let Err(error) = result {
            tracing::debug!(shard, %error, "move not advanced");
        }
    }

    pub(crate) fn find_move(&self, shard: u32) -> Option<ActiveMove> {
        self.meta.shard().meta(|meta| meta.placement().move_of(shard).cloned())
    }

    /// Takes steps until the move has to wait.
    async fn advance(&self, mut moving: ActiveMove) -> Result<(), PlacementError> {
        loop {
            let report = self.ask_for_step(&moving, moving.aborting).await;
            self.record(&moving, &report).await?;
            match self.find_move(moving.replica.shard) {
                Some(next) if next.id == moving.id && next.step > moving.step => moving = next,
                _ => return Ok(()),
            }
        }
    }

    /// Fails with [`PlacementError::TooLate`] if the old replica has lost its vote.
    pub(crate) async fn undo(&self, moving: &ActiveMove) -> Result<(), PlacementError> {
        if moving.step < MoveStep::Changing || planted_bugs::LATE_MOVE_STAYS.is_planted() {
            return commit(&self.meta, vec![end_move(moving, MoveEnd::Abort)]).await;
        }
        let shard = moving.replica.shard;
        let report = self.ask_for_step(moving, true).await;
        if report.has_ended && !report.is_complete() {
            let source = if report.lacks_both_replicas() { 0 } else { moving.replica.from };
            self.record_reversal(moving, source).await?;
            return match self.find_move(shard) {
                Some(opposite) => self.advance(opposite).await,
                None => Ok(()),
            };
        }
        self.record(moving, &report).await?;
        Err(if report.is_complete() {
            PlacementError::TooLate { shard }
        } else {
            PlacementError::NotYet(format!("the move of shard {shard} cannot be undone yet"))
        })
    }

    /// The meta group aborts no move that has reached its change of voters. So the move is recorded as
    /// done, together with the opposite move, which finds its work done. With `source` 0, that is a removal.
    async fn record_reversal(
        &self,
        moving: &ActiveMove,
        source: NodeId,
    ) -> Result<(), PlacementError> {
        let ReplicaMove { shard, to: target, .. } = moving.replica;
        let move_to = |to| {
            let moves = vec![ReplicaMove { shard, from: target, to }];
            Command::BeginMoves(BeginMoves { placement_version: 0, moves })
        };
        // The removal takes effect only if the source can take no replica, because it has lost its disk.
        let commands = vec![end_move(moving, MoveEnd::Done), move_to(source), move_to(0)];
        commit(&self.meta, commands).await?;
        self.progress.remove(moving);
        Ok(())
    }

    async fn ask_for_step(&self, moving: &ActiveMove, is_undo: bool) -> MoveStepReport {
        let request = MoveStepRequest { replica: moving.replica, allowed: moving.step, is_undo };
        let report = self.host.ask_shard_leader(request).await;
        report.unwrap_or_else(|cause| MoveStepReport::blocked_at(moving.step, cause))
    }

    async fn record(
        &self,
        moving: &ActiveMove,
        report: &MoveStepReport,
    ) -> Result<(), PlacementError> {
        let ReplicaMove { shard, from, .. } = moving.replica;
        // The placement must not keep a source without a vote, unless a readmission gives that back.
        let is_returning = self.meta.shard().meta(|meta| meta.placement().is_returning(from));
        if report.lacks_both_replicas() && !is_returning {
            return self.record_reversal(moving, 0).await;
        }
        if report.has_ended {
            let end = if report.is_complete() { MoveEnd::Done } else { MoveEnd::Aborted };
            commit(&self.meta, vec![end_move(moving, end)]).await?;
            tracing::info!(shard, ?end, "move ended");
            self.progress.remove(moving);
            return Ok(());
        }
        let idle = self.progress.update(moving, report);
        let stalled = stall_reason(moving, report, idle);
        let step = report.step.max(moving.step);
        if step == moving.step && stalled == moving.stalled {
            return Ok(());
        }
        let note = NoteMove { shard, id: moving.id, step, stalled };
        commit(&self.meta, vec![Command::NoteMove(note)]).await
    }
}

fn end_move(moving: &ActiveMove, end: MoveEnd) -> Command {
    Command::EndMove(EndMove { shard: moving.replica.shard, id: moving.id, end })
}
