//! Watches whether the log's writes advance. All times are those of the monitor's ticks.

use std::time::Duration;

use switchboard_engine::log::WriteProgress;

use crate::limits::{DISK_SLOW_AFTER, DISK_SLOW_MEMORY, DISK_STALLED_AFTER};
use crate::planted_bugs;

#[derive(Default)]
pub(super) struct DiskWatch {
    syncs: u64,
    /// When the log was last seen idle, or had finished a sync.
    advanced_at: Duration,
    slow_at: Option<Duration>,
    stalled_at: Option<Duration>,
}

impl DiskWatch {
    pub(super) fn observe(&mut self, progress: WriteProgress, now: Duration) {
        let has_synced = std::mem::replace(&mut self.syncs, progress.syncs) != progress.syncs;
        if has_synced || !progress.is_busy || planted_bugs::STALL_GOES_UNSEEN.is_planted() {
            self.advanced_at = now;
        }
        if now - self.advanced_at >= DISK_SLOW_AFTER {
            self.slow_at = Some(now);
        }
        if self.is_stalled(now) {
            self.stalled_at = Some(now);
        }
    }

    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        now - self.advanced_at >= DISK_STALLED_AFTER
    }

    /// Stays true between the syncs of a disk that stalls in each, so that its alarm does not flap.
    pub(super) fn has_stalled_recently(&self, now: Duration) -> bool {
        self.stalled_at.is_some_and(|at| now - at < DISK_SLOW_MEMORY)
    }

    /// Whether a sync has recently taken long. Peers learn this before their own disks count as
    /// stalled, so none steps back for a disk that is as slow as its own.
    pub(super) fn is_slow(&self, now: Duration) -> bool {
        self.slow_at.is_some_and(|at| now - at < DISK_SLOW_MEMORY)
    }
}
