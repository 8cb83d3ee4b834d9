//! Decides when an embedded store takes a checkpoint, and watches the free space of its disk.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::Mutex;

use super::{CommitMode, GROUP, Options};
use crate::{
    budget::Urgency,
    log::{AppendError, Log, Space, SpaceLevel},
    shard::{CheckpointError, Shard},
    time::Clock,
};

/// When disk space is low, the checkpoint threshold is `checkpoint_bytes` divided by this number.
const LOW_SPACE_DIVISOR: u64 = 8;
/// From this log size on, a synced store also writes its checkpoints in the background.
const BACKGROUND_LOG_BYTES_MIN: u64 = 16 << 20;
/// Closing a store cancels only checkpoints of this size or more. A smaller one takes a fraction of a
/// second.
const CANCELLED_BYTES_MIN: u64 = 64 << 20;
/// Pause after a failed checkpoint. The cause may be temporary.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// A writer that outruns a checkpoint makes at most this many pauses at a time, so a stalled
/// checkpoint stops no writes.
const WRITER_PAUSES_MAX: usize = 10;
const WRITER_PAUSE: Duration = Duration::from_millis(1);

pub(super) struct StoreCheckpointer {
    log: Log,
    checkpoint_bytes: u64,
    runs_in_background: bool,
    thread: Mutex<Option<JoinHandle<()>>>,
    job: Arc<CheckpointJob>,
}

struct CheckpointJob {
    shard: Arc<Shard>,
    clock: Arc<dyn Clock>,
    is_running: AtomicBool,
    /// The error of the last automatic checkpoint, and the monotonic time of the next attempt.
    failure: Mutex<Option<(Arc<CheckpointError>, Duration)>>,
}

impl CheckpointJob {
    fn run(&self) {
        // A panic counts as a failed checkpoint, so it is reported, and another one follows.
        let result = catch_unwind(AssertUnwindSafe(|| self.shard.checkpoint()));
        let panicked = |_| Err(io::Error::other("the checkpoint panicked").into());
        self.note_result(result.unwrap_or_else(panicked).err());
        self.is_running.store(false, Ordering::Release);
    }

    fn note_result(&self, error: Option<CheckpointError>) {
        let retry_at = self.clock.monotonic().saturating_add(RETRY_PAUSE);
        *self.failure.lock() = error.map(|error| (Arc::new(error), retry_at));
    }

    fn is_paused(&self) -> bool {
        self.failure.lock().as_ref().is_some_and(|(_, until)| self.clock.monotonic() < *until)
    }
}

impl StoreCheckpointer {
    pub(super) fn new(log: Log, shard: Arc<Shard>, options: &Options, mode: CommitMode) -> Self {
        let clock = Arc::clone(&options.clock);
        let is_running = AtomicBool::new(false);
        Self {
            log,
            // In a read-only store, no checkpoint is ever due.
            checkpoint_bytes: if mode == CommitMode::ReadOnly {
                u64::MAX
            } else {
                options.checkpoint_bytes
            },
            runs_in_background: mode == CommitMode::Mapped,
            thread: Mutex::new(None),
            job: Arc::new(CheckpointJob { shard, clock, is_running, failure: Mutex::new(None) }),
        }
    }

    /// Takes a checkpoint if the log is long enough and no other checkpoint is running.
    ///
    /// A failure is not returned, because the caller's commands are committed. The log keeps its
    /// entries, and the checkpoint is retried after a pause. Waiting for more log growth would not
    /// work, because the log may stop growing while space is low.
    pub(super) fn checkpoint_if_due(&self) {
        self.update_reserve();
        let log_bytes = self.log.retained_bytes(GROUP);
        let is_due = log_bytes >= self.checkpoint_bytes / LOW_SPACE_DIVISOR
            && !self.job.is_paused()
            && (log_bytes >= self.due_bytes() || self.check_reserve().is_err());
        if !is_due || self.job.is_running.swap(true, Ordering::AcqRel) {
            return;
        }
        // If disk space is low, a synced store writes the checkpoint on the caller's thread, so that
        // the space is free before the next write.
        let is_long = log_bytes >= BACKGROUND_LOG_BYTES_MIN && self.check_reserve().is_ok();
        if (self.runs_in_background || is_long) && self.start_thread() {
            return;
        }
        // A caller waits for this checkpoint.
        let _job = self.job.shard.begin_job(Urgency::High);
        self.job.run();
        self.update_reserve();
    }

    /// Pauses a writer that outruns a checkpoint, because the checkpoint keeps each changed user and
    /// value in memory until it has written it.
    #[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
    pub(super) fn pause_if_outrun(&self) {
        for _ in 0..WRITER_PAUSES_MAX {
            if !self.job.shard.is_checkpoint_outrun() {
                return;
            }
            let _hurry = self.log.budget().hurry();
            thread::sleep(WRITER_PAUSE);
        }
    }

    fn due_bytes(&self) -> u64 {
        self.checkpoint_bytes.max(self.job.shard.checkpoint_file_bytes())
    }

    /// Keeps a large checkpoint from delaying the end of the store. An overdue one is finished, so that
    /// the log of a program that only runs briefly does not grow without end.
    pub(super) fn cancel_unless_overdue(&self) {
        if self.may_postpone() {
            self.job.shard.cancel_checkpoints();
        }
    }

    /// Takes the checkpoint that earlier processes have left undone, on the calling thread. A
    /// process that exits without closing the store ends a checkpoint in the background.
    pub(super) fn catch_up(&self) {
        if self.log.retained_bytes(GROUP) >= self.due_bytes() && !self.may_postpone() {
            let _job = self.job.shard.begin_job(Urgency::High);
            self.job.run();
            // The purged segments must be gone before this process exits too.
            self.log.wait_for_pool();
        }
    }

    /// True if a checkpoint is large, and the log is shorter than twice the length at which it is due.
    fn may_postpone(&self) -> bool {
        let is_large = self.job.shard.live_bytes() >= CANCELLED_BYTES_MIN;
        is_large && self.log.retained_bytes(GROUP) / 2 < self.due_bytes()
    }

    pub(super) fn update_reserve(&self) {
        self.log.reserve_for_checkpoint(self.job.shard.checkpoint_reserve_bytes());
    }

    fn start_thread(&self) -> bool {
        let job = Arc::clone(&self.job);
        let mut thread = self.thread.lock();
        if let Some(previous) = thread.take() {
            let _ = previous.join();
        }
        *thread = thread::Builder::new().name("checkpoint".into()).spawn(move || job.run()).ok();
        thread.is_some()
    }

    /// Takes a checkpoint, whether one is due or not.
    pub(super) fn checkpoint(&self) -> Result<(), CheckpointError> {
        self.job.shard.checkpoint()?;
        *self.job.failure.lock() = None;
        Ok(())
    }

    /// Notes how the checkpoints of an automatic compaction have ended.
    pub(super) fn note_result(&self, error: Option<CheckpointError>) {
        self.job.note_result(error);
    }

    pub(super) fn last_error(&self) -> Option<Arc<CheckpointError>> {
        self.job.failure.lock().as_ref().map(|(error, _)| Arc::clone(error))
    }

    /// Fails if free disk space is below the reserve. Before failing, tries to free space by taking
    /// a checkpoint, if one is due. That must happen here, because a refused call commits nothing.
    pub(super) fn check_space(&self) -> Result<(), AppendError> {
        if self.check_reserve().is_ok() {
            return Ok(());
        }
        self.checkpoint_if_due();
        self.check_reserve()
    }

    /// Fails if less than the reserve is free. The reserve is for commands that free space.
    fn check_reserve(&self) -> Result<(), AppendError> {
        let Space { free_bytes, level, reserve_bytes } = self.log.space();
        match level {
            SpaceLevel::Ample => Ok(()),
            _ => Err(AppendError::DiskFull { needed_bytes: reserve_bytes, free_bytes }),
        }
    }
}

impl Drop for StoreCheckpointer {
    fn drop(&mut self) {
        let _hurry = self.log.budget().hurry();
        // The thread keeps the directory locked.
        if let Some(thread) = self.thread.get_mut().take() {
            let _ = thread.join();
        }
    }
}
