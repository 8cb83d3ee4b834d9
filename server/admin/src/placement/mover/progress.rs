//! Tracks the progress of moves, and decides when a move counts as stalled. Only the leader of the
//! meta group has this data.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_api::v1::{self, AdvanceMoveResponse};
use switchboard_engine::{ActiveMove, limits::STALLED_BYTES_MAX};
use tokio::time::Instant;

use crate::limits;

/// The last response from the leader of each moving shard, with details that are not replicated.
#[derive(Default)]
pub(crate) struct MoveProgressTable {
    /// By shard and move id. The lock is held to access one entry or to remove all.
    progress: Mutex<BTreeMap<(u32, u64), TrackedMove>>,
    /// Shards whose move has a running task. The lock is held to insert or remove one.
    running: Mutex<BTreeSet<u32>>,
}

#[derive(Clone)]
struct TrackedMove {
    response: AdvanceMoveResponse,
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

    /// Records a response and returns how long ago the move last progressed.
    pub(crate) fn update(&self, moving: &ActiveMove, response: &AdvanceMoveResponse) -> Duration {
        let mut progress = self.progress.lock();
        let now = Instant::now();
        let entry = progress
            .entry((moving.replica.shard, moving.id))
            .or_insert_with(|| TrackedMove { response: response.clone(), progressed_at: now });
        if has_progressed(&entry.response, response) {
            entry.progressed_at = now;
        }
        entry.response = response.clone();
        entry.progressed_at.elapsed()
    }

    /// The last response for a move.
    pub(crate) fn get(&self, moving: &ActiveMove) -> Option<AdvanceMoveResponse> {
        let progress = self.progress.lock();
        progress.get(&(moving.replica.shard, moving.id)).map(|entry| entry.response.clone())
    }

    pub(crate) fn remove(&self, moving: &ActiveMove) {
        self.progress.lock().remove(&(moving.replica.shard, moving.id));
    }

    pub(super) fn clear(&self) {
        self.progress.lock().clear();
    }
}

/// Whether a move advanced between two responses. Ignores the leader's last log index, which grows
/// even when the move is stuck.
fn has_progressed(before: &AdvanceMoveResponse, after: &AdvanceMoveResponse) -> bool {
    (before.step, before.matched_index, before.snapshot_bytes, before.done)
        != (after.step, after.matched_index, after.snapshot_bytes, after.done)
}

/// Returns why a move is stalled, or an empty string if it is not. `idle` is the time since its
/// last progress.
pub(crate) fn stall_reason(
    moving: &ActiveMove,
    response: &AdvanceMoveResponse,
    idle: Duration,
) -> String {
    let is_blocked = !response.blocked.is_empty();
    let limit = if is_blocked { limits::MOVE_BLOCKED_AFTER } else { limits::MOVE_STALLED_AFTER };
    if idle < limit {
        // A recorded reason stays until the move progresses.
        let stays = !moving.stalled.is_empty() && idle > limits::MOVE_CHECK_INTERVAL;
        return if stays { moving.stalled.clone() } else { String::new() };
    }
    let mut reason = if is_blocked {
        response.blocked.clone()
    } else {
        let seconds = limits::MOVE_STALLED_AFTER.as_secs();
        // The new replica receives data only in `MoveCatchingUp`. An aborting move also reports
        // that step, so it is excluded.
        if response.step() == v1::MoveStep::MoveCatchingUp && !moving.aborting {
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
    use switchboard_engine::{MoveStep, ReplicaMove};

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

    fn response(step: v1::MoveStep, blocked: &str) -> AdvanceMoveResponse {
        AdvanceMoveResponse { step: step.into(), blocked: blocked.to_owned(), ..Default::default() }
    }

    #[test]
    fn a_move_is_stalled_when_it_has_not_progressed_for_long() {
        let response = |blocked: &str| response(v1::MoveStep::MoveCatchingUp, blocked);
        let (begun, short) = (active_move(2, ""), Duration::from_millis(250));
        assert_eq!(stall_reason(&begun, &response("node 2 does not answer"), short), "");
        let blocked = stall_reason(&begun, &response("x"), limits::MOVE_BLOCKED_AFTER);
        assert_eq!(blocked, "x");
        assert_eq!(stall_reason(&begun, &response(""), limits::MOVE_BLOCKED_AFTER), "");
        let idle = stall_reason(&begun, &response(""), limits::MOVE_STALLED_AFTER);
        assert_eq!(idle, "node 2 has received nothing for 10 s");
        // A recorded reason stays until the move progresses.
        let stalled = active_move(2, "x");
        assert_eq!(stall_reason(&stalled, &response(""), short), "x");
        assert_eq!(stall_reason(&stalled, &response(""), Duration::ZERO), "");
        let long = response(&"é".repeat(999));
        let long = stall_reason(&begun, &long, limits::MOVE_STALLED_AFTER);
        assert!(long.len() <= STALLED_BYTES_MAX);
    }

    #[test]
    fn only_a_replica_that_should_receive_data_is_reported_as_receiving_nothing() {
        let removal = (active_move(0, ""), v1::MoveStep::MoveRemoving);
        let abort = ActiveMove { aborting: true, ..active_move(2, "") };
        for (moving, step) in [removal, (abort, v1::MoveStep::MoveCatchingUp)] {
            let reason = stall_reason(&moving, &response(step, ""), limits::MOVE_STALLED_AFTER);
            assert_eq!(reason, "the move has made no progress for 10 s");
        }
    }
}
