//! Tracks the progress of moves, and decides when a move counts as stalled. Only the leader of the
//! meta group has this data.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_engine::{ActiveMove, MoveStep, limits::STALLED_BYTES_MAX};
use tokio::time::Instant;

use crate::{limits, move_steps::MoveStepReport};

/// The last report from the leader of each moving shard, with details that are not replicated.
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
    use switchboard_engine::ReplicaMove;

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
