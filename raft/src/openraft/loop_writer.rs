//! Writes a group's entries on its own event loop, while that loop has little else to do.
//!
//! The write waits for the end of the loop's turn. By then, a leader has sent the entry to its
//! followers, and the other groups of the loop have added their entries to the same write.

use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_engine::log::{AppendCallback, Log, Record};
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::limits::{BUSY_LOOP_PAUSE, IDLE_TURN_MAX};
use crate::overlap::Overlap;

pub(crate) struct LoopWriter {
    /// Until this time, the log's own thread writes. The lock is held for one access.
    busy_until: Mutex<Instant>,
    overlap: Arc<Overlap>,
    _in_use: TaskTrackerToken,
}

impl LoopWriter {
    pub(crate) fn new(overlap: Arc<Overlap>, in_use: TaskTrackerToken) -> Self {
        Self { busy_until: Mutex::new(Instant::now()), overlap, _in_use: in_use }
    }

    pub(crate) fn append(self: &Arc<Self>, log: &Log, records: Vec<Record>, done: AppendCallback) {
        let appended_at = Instant::now();
        if self.overlap.is_active() || appended_at < *self.busy_until.lock() {
            return log.append(records, done);
        }
        let Some(write) = log.append_deferred(records, done) else { return };
        let this = self.clone();
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            let now = Instant::now();
            if now - appended_at <= IDLE_TURN_MAX {
                write.write();
            } else {
                drop(write);
                *this.busy_until.lock() = now + BUSY_LOOP_PAUSE;
            }
        });
    }
}
