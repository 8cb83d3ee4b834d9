//! Keeps the record of a move in step with its shard, and decides when a move counts as stalled.
//!
//! ```text
//!  a recorded move ─▶ ask the shard's leader for the next step ─▶ record it ─▶ … ─▶ record the end
//! ```
//! A change of voters is recorded before it is made. The group itself shows which steps are done, so a new
//! leader of the meta group can continue.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_engine::{
    CommandStatus,
    internal::{
        ActiveMove, BeginMoves, Command, EndMove, MoveEnd, MoveStep, NoteMove, ReplicaMove, Reply,
        limits::STALLED_BYTES_MAX,
    },
};
use switchboard_raft::{Group, NodeId};
use tokio::time::Instant;

use crate::{
    decision::MoveAction,
    error::PlacementError,
    host::ControllerHost,
    limits,
    move_steps::{MoveStepReport, MoveStepRequest},
    planted_bugs,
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

/// Commits commands together. Fails unless the first of them has taken effect.
pub(crate) async fn commit(meta: &Group, commands: Vec<Command>) -> Result<(), PlacementError> {
    let not_yet =
        |cause: String| PlacementError::NotYet(format!("placement not recorded: {cause}"));
    let pending = meta.propose(commands).map_err(|error| not_yet(error.to_string()))?;
    let replies = pending.await.map_err(|error| not_yet(error.to_string()))?;
    match replies.first() {
        Some(Reply::Done(CommandStatus::Ok)) => Ok(()),
        _ => Err(not_yet("it has changed meanwhile".to_owned())),
    }
}

/// The last report from the leader of each moving shard, with details that are not replicated.
/// Only the leader of the meta group has this data.
#[derive(Default)]
pub(crate) struct MoveProgressTable {
    /// By shard and move id. The lock is held to access one entry or to remove all.
    progress: Mutex<BTreeMap<(u32, u64), TrackedMove>>,
    /// Shards whose move has a running task. The lock is held to insert or remove one.
    running: Mutex<BTreeSet<u32>>,
}

#[derive(Clone)]
struct TrackedMove {
    report: MoveStepReport,
    progressed_at: Instant,
}

impl MoveProgressTable {
    /// Records that a task carries out the move of a shard. Returns false if the move already has a
    /// task.
    pub(crate) fn start_task(&self, shard: u32) -> bool {
        self.running.lock().insert(shard)
    }

    pub(crate) fn end_task(&self, shard: u32) {
        self.running.lock().remove(&shard);
    }

    /// Records a report and returns how long ago the move last progressed.
    pub(crate) fn update(&self, moving: &ActiveMove, report: &MoveStepReport) -> Duration {
        let mut progress = self.progress.lock();
        let now = Instant::now();
        let entry = progress
            .entry((moving.replica.shard, moving.id))
            .or_insert_with(|| TrackedMove { report: report.clone(), progressed_at: now });
        if has_progressed(&entry.report, report) {
            entry.progressed_at = now;
        }
        entry.report = report.clone();
        entry.progressed_at.elapsed()
    }

    /// The last report for a move.
    pub(crate) fn get(&self, moving: &ActiveMove) -> Option<MoveStepReport> {
        let progress = self.progress.lock();
        progress.get(&(moving.replica.shard, moving.id)).map(|entry| entry.report.clone())
    }

    pub(crate) fn remove(&self, moving: &ActiveMove) {
        self.progress.lock().remove(&(moving.replica.shard, moving.id));
    }

    pub(crate) fn clear(&self) {
        self.progress.lock().clear();
    }
}

/// Whether a move advanced between two reports. Ignores the leader's last log index, which grows
/// even when the move is stuck.
fn has_progressed(before: &MoveStepReport, after: &MoveStepReport) -> bool {
    (before.step, before.matched_index, before.snapshot_bytes)
        != (after.step, after.matched_index, after.snapshot_bytes)
}

/// Returns why a move is stalled, or an empty string if it is not. `idle` is the time since its
/// last progress.
pub(crate) fn stall_reason(moving: &ActiveMove, report: &MoveStepReport, idle: Duration) -> String {
    let is_blocked = !report.blocked.is_empty();
    let limit = if is_blocked { limits::MOVE_BLOCKED_AFTER } else { limits::MOVE_STALLED_AFTER };
    if idle < limit {
        // A recorded reason stays until the move progresses.
        let stays = !moving.stalled.is_empty() && idle > limits::MOVE_CHECK_INTERVAL;
        return if stays { moving.stalled.clone() } else { String::new() };
    }
    let mut reason = if is_blocked {
        report.blocked.clone()
    } else {
        let seconds = limits::MOVE_STALLED_AFTER.as_secs();
        // The new replica receives data only in `CatchingUp`. An aborting move also reports
        // that step, so it is excluded.
        if report.step == MoveStep::CatchingUp && !moving.aborting {
            format!("node {} has received nothing for {seconds} s", moving.replica.to)
        } else {
            format!("the move has made no progress for {seconds} s")
        }
    };
    reason.truncate(reason.floor_char_boundary(STALLED_BYTES_MAX));
    reason
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::ReplicaMove;

    use super::*;

    fn active_move(to: u64, stalled: &str) -> ActiveMove {
        ActiveMove {
            id: 1,
            replica: ReplicaMove { shard: 0, from: 1, to },
            step: MoveStep::CatchingUp,
            aborting: false,
            begun_at_ms: 0,
            stepped_at_ms: 0,
            stalled: stalled.to_owned(),
        }
    }

    fn report(step: MoveStep, blocked: &str) -> MoveStepReport {
        MoveStepReport::blocked_at(step, blocked.to_owned())
    }

    #[test]
    fn a_move_is_stalled_when_it_has_not_progressed_for_long() {
        let report = |blocked: &str| report(MoveStep::CatchingUp, blocked);
        let begun = active_move(2, "");
        let short = Duration::from_millis(250);
        assert_eq!(stall_reason(&begun, &report("node 2 does not answer"), short), "");
        let blocked = stall_reason(&begun, &report("x"), limits::MOVE_BLOCKED_AFTER);
        assert_eq!(blocked, "x");
        assert_eq!(stall_reason(&begun, &report(""), limits::MOVE_BLOCKED_AFTER), "");
        let idle = stall_reason(&begun, &report(""), limits::MOVE_STALLED_AFTER);
        assert_eq!(idle, "node 2 has received nothing for 10 s");
        // A recorded reason stays until the move progresses.
        let stalled = active_move(2, "x");
        assert_eq!(stall_reason(&stalled, &report(""), short), "x");
        assert_eq!(stall_reason(&stalled, &report(""), Duration::ZERO), "");
        let long = report(&"é".repeat(999));
        let long = stall_reason(&begun, &long, limits::MOVE_STALLED_AFTER);
        assert!(long.len() <= STALLED_BYTES_MAX);
    }

    #[test]
    fn only_a_replica_that_should_receive_data_is_reported_as_receiving_nothing() {
        let removal = (active_move(0, ""), MoveStep::Removing);
        let abort = ActiveMove { aborting: true, ..active_move(2, "") };
        for (moving, step) in [removal, (abort, MoveStep::CatchingUp)] {
            let reason = stall_reason(&moving, &report(step, ""), limits::MOVE_STALLED_AFTER);
            assert_eq!(reason, "the move has made no progress for 10 s");
        }
    }
}
