//! The state that callers, the writer and the segment pool's thread share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::append_queue::{AppendQueue, QueuedAppend};
use super::error::{AppendError, FileError};
use super::index::LogIndex;
use super::limits::FULL_RETRY_MS;
use super::options::{LogOptions, WriterMode};
use super::segment_pool::SegmentPool;
use super::signal::ChangeSignal;
use crate::budget::BackgroundBudget;
use crate::fs::read_pool::ReadPool;
use crate::fs::{FileLock, Files, lacks_space};

pub(super) struct LogShared {
    pub(super) files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
    pub(super) options: LogOptions,
    pub(super) disk_id: [u8; 16],
    /// An append locks the index first and then the queue, so that index and queue see the records
    /// in the same order.
    pub(super) index: RwLock<LogIndex>,
    /// Never locked during I/O.
    pub(super) queue: Mutex<AppendQueue>,
    /// Wakes the writer's thread after a change of the queue.
    pub(super) queue_changed: ChangeSignal,
    pub(super) segment_pool: SegmentPool,
    pub(super) budget: Arc<BackgroundBudget>,
    pub(super) read_pool: Arc<ReadPool>,
    /// Size of the newest segment file, if recovery found it truncated.
    pub(super) truncated_bytes: Option<u64>,
    /// See [`Log::reserve_for_checkpoint`](super::Log::reserve_for_checkpoint).
    pub(super) checkpoint_reserve_bytes: AtomicU64,
    /// Whether writes of frames bypass the page cache.
    pub(super) writes_direct: bool,
    /// See [`Self::write_when_possible`]. An embedded store tells its caller instead.
    pub(super) waits_for_space: bool,
    /// Whether written entries stay in memory. False while none of them is likely to be read.
    pub(super) keeps_recent: AtomicBool,
    /// See [`Log::fit_cache_to`](super::Log::fit_cache_to).
    pub(super) affordable_recent_bytes: AtomicUsize,
    pub(super) counters: LogCounters,
    /// What is wrong with each damaged segment. It is locked before the index.
    pub(super) damage: Mutex<BTreeMap<PathBuf, String>>,
    /// Where recovery found the end of the log, as a [`position`].
    pub(super) position_at_open: u64,
    /// The directory lock. It is kept here so that it is held until the writer's thread ends, even
    /// if a callback drops the last `Log` handle. The mutex is held only to replace the lock.
    pub(super) lock: Mutex<Option<FileLock>>,
}

#[derive(Default)]
pub(super) struct LogCounters {
    pub(super) frames: AtomicU64,
    pub(super) records: AtomicU64,
    pub(super) frame_bytes: AtomicU64,
    pub(super) segments_opened: AtomicU64,
    /// The [`position`] of the end of the last frame that was synced since the log was opened.
    pub(super) durable_position: AtomicU64,
    /// How long recent writes took. A slow one raises this at once, and each frame lowers it by an
    /// eighth.
    pub(super) recent_write_us: AtomicU64,
    /// How long the writes of all `frames` took.
    pub(super) write_us: AtomicU64,
}

/// A place in the log as one number, which grows along the log. Offsets have at most 32 bits.
pub(super) fn position(segment: u64, offset: u64) -> u64 {
    segment.saturating_mul(1 << 32).saturating_add(offset)
}

impl LogCounters {
    pub(super) fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }

    pub(super) fn note_write(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self::add(&self.write_us, us);
        let before = self.recent_write_us.load(Ordering::Relaxed);
        self.recent_write_us.store(us.max(before - before / 8), Ordering::Relaxed);
    }
}

impl LogShared {
    /// Calls `write`, which must write and sync a whole frame.
    ///
    /// A file system that copies on write needs free space even inside a prepared segment. A node then
    /// waits for space, as it waits for a hung disk.
    #[expect(clippy::disallowed_methods, reason = "the write blocks its thread anyway")]
    pub(super) fn write_when_possible<T>(
        &self,
        mut write: impl FnMut() -> Result<T, FileError>,
    ) -> Result<T, FileError> {
        loop {
            let written = write();
            let is_disk_full = written.as_ref().is_err_and(|fault| lacks_space(&fault.error));
            if !is_disk_full || !self.waits_for_space || self.queue.lock().is_stopping {
                return written;
            }
            std::thread::sleep(Duration::from_millis(FULL_RETRY_MS));
        }
    }

    /// Closes the log after a failed write or sync. `in_flight` contains the appends that the
    /// writer has already taken from the queue.
    pub(super) fn poison(&self, error: FileError, in_flight: Vec<QueuedAppend>) {
        self.close(&AppendError::Poisoned(error), in_flight);
    }

    /// Fails the appends in flight and in the queue, and all later appends.
    pub(super) fn close(&self, reason: &AppendError, in_flight: Vec<QueuedAppend>) {
        let queued = self.queue.lock().close(reason.clone());
        for append in in_flight.into_iter().chain(queued) {
            append.complete(Err(reason.clone()));
        }
        self.queue_changed.notify_all();
    }

    /// Requests a segment from the pool. In `WriterMode::Stepped`, prepares it on the calling
    /// thread.
    pub(super) fn request_segment(&self, sequence: u64) {
        self.segment_pool.request(sequence);
        self.retry_segment_if_stepped();
    }

    /// Runs the segment pool once in `WriterMode::Stepped`, where the pool has no thread.
    pub(super) fn run_pool_if_stepped(&self) {
        if self.options.writer == WriterMode::Stepped {
            self.segment_pool.run_once();
        }
    }

    /// In `WriterMode::Stepped`, tries again to prepare the next segment, as the pool's thread would.
    pub(super) fn retry_segment_if_stepped(&self) {
        self.run_pool_if_stepped();
        self.update_segment_status();
    }

    /// Copies the pool's status of the next segment into `AppendQueue::next_segment`.
    pub(super) fn update_segment_status(&self) {
        // Lock the queue before reading the status. If an older status overwrote a newer one, the
        // writer would wait for a segment that is already prepared.
        let mut queue = self.queue.lock();
        queue.next_segment = self.segment_pool.next_status();
        drop(queue);
        self.queue_changed.notify_all();
    }

    /// Whether the last handle was dropped and every append is written.
    pub(super) fn is_finished(&self) -> bool {
        let queue = self.queue.lock();
        queue.is_stopping && queue.is_empty()
    }
}
