//! The append log. Each node has one log, which all groups share, so that one sync makes the
//! records of all groups durable.
//!
//! ```text
//!  callers ──append──▶ index (readable at once) and queue
//!                                                     │ one writer: one frame, one sync for all
//!                                                     ▼
//!  segments  [header│frame│frame│…] [header│frame│… │zeros]   next: from the segment pool
//!              sealed: read by map    active: read by pread
//! ```
//!
//! The log stores the entries, votes and progress of many Raft groups in order. An append is
//! readable when the call returns and durable when its callback runs. Data that is read from a
//! segment is checked with a CRC. The log does not apply entries and does not implement Raft. It
//! removes entries only when a caller appends a [`Record`] of kind `Truncate`, `Purge` or `Drop`.
//!
//! Invariants:
//! - Records become durable in the order of their appends, across all groups.
//! - A frame is written only after the previous one is synced.
//! - A segment is reused only when the removal of its entries is durable, and when no reader or
//!   memory map refers to the segment.
//! - After a failed write or sync, the log writes nothing until it is opened again.
//! - The entries of a group have consecutive indexes. A read that starts after a purge never
//!   returns purged entries.
//! - Callers must maintain `purged ≤ checkpoint ≤ applied ≤ committed`, and flush the log before
//!   they write a checkpoint.
//!
//! | to see | start at |
//! |---|---|
//! | the path of an append | `append`, `group_commit`, `writer` |
//! | how a log is opened, and where a torn last frame is cut off | `recovery` |
//! | how purged entries leave the disk | `upkeep`, `segment_pool` |
//! | how a stalled disk and damaged segments are noticed | `upkeep` |
//! | the format on disk | `frame`, `record`, `segment_header`, and `docs/file-format.md` |

mod append;
mod append_queue;
mod deferred_write;
mod durable_groups;
mod error;
#[cfg(test)]
mod format_tests;
mod frame;
pub mod gather;
mod group_commit;
mod group_state;
mod id;
mod index;
pub mod inspect;
pub mod limits;
mod newest_mark;
mod options;
mod position;
mod read;
mod record;
mod recovery;
mod segment;
mod segment_fill;
mod segment_header;
mod segment_output;
mod segment_pool;
mod shared;
mod signal;
mod stats;
mod upkeep;
mod writer;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;

pub use append_queue::AppendCallback;
pub use deferred_write::DeferredWrite;
pub use error::{AppendError, FileError, LogOpenError, ReadError};
pub use frame::LogPlace;
pub use group_state::GroupState;
pub use id::{EntryPayload, GroupId, LogId, META_GROUP, group_of_shard};
pub use options::{LogOptions, WriteMethod, WriterMode};
pub use position::Position;
pub use read::PinnedEntry;
pub use record::Record;
pub use stats::{LogStats, OldestSegment, Space, SpaceLevel};
pub use upkeep::WriteProgress;
pub use writer::LogStep;

pub(crate) use options::LogUse;
pub(crate) use recovery::{
    GroupStates, create_and_lock, missing_disk_id, read_disk_id, read_group_states, remove_log,
};

use self::append_queue::QueuedAppend;
use self::index::GroupIndex;
use self::segment_pool::NextSegmentStatus;
use self::shared::LogShared;
use self::writer::FrameWriter;
use crate::budget::BackgroundBudget;
use crate::fs::{FileLock, Files};

/// A handle to an open log. Clones share the log.
///
/// Dropping the last handle writes the queued records, ends the threads and unlocks the directory.
/// A log in [`WriterMode::Stepped`] does not write the queued records.
///
/// ```
/// use std::sync::Arc;
/// use bytes::Bytes;
/// use switchboard_engine::internal::fs::RealFiles;
/// use switchboard_engine::{LogOptions, internal::log::{Log, Record}};
/// use switchboard_engine::{LogId, internal::EntryPayload};
///
/// # let dir = tempfile::tempdir()?;
/// let options = LogOptions { segment_bytes: 64 * 1024, ..LogOptions::default() };
/// let log = Log::open(Arc::new(RealFiles), dir.path(), options)?;
/// let payload = EntryPayload::Commands(Bytes::from_static(b"hello"));
/// let entry = Record::Entry { group: 1, log_id: LogId::new(1, 0), payload: payload.clone() };
/// log.append_wait(vec![entry])?; // durable from here on
/// assert_eq!(log.read(1, 0..1, 1024)?, [(LogId::new(1, 0), payload)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Log {
    handle: Arc<LogHandle>,
}

struct LogHandle {
    shared: Arc<LogShared>,
    /// Locked while a frame is written and its callbacks run.
    writer: Arc<Mutex<FrameWriter>>,
    threads: Mutex<Option<LogThreads>>,
}

struct LogThreads {
    writer: JoinHandle<()>,
    segment_pool: JoinHandle<()>,
}

impl Log {
    /// Opens the log in a directory and locks it. Creates the directory if it is missing.
    pub fn open(
        files: Arc<dyn Files>,
        dir: &Path,
        options: LogOptions,
    ) -> Result<Self, LogOpenError> {
        Self::open_for(LogUse::Node, files, dir, options, &|_| Ok(()))
    }

    /// `check` sees the groups before any file is changed, and may refuse the directory.
    pub(crate) fn open_for<E: From<LogOpenError>>(
        log_use: LogUse,
        files: Arc<dyn Files>,
        dir: &Path,
        options: LogOptions,
        check: &dyn Fn(&GroupStates) -> Result<(), E>,
    ) -> Result<Self, E> {
        let (shared, writer) = recovery::open(files, dir, options, log_use, check)?;
        let writer = Arc::new(Mutex::new(writer));
        let threads = Mutex::new(None);
        let handle = LogHandle { shared, writer, threads };
        if handle.shared.options.writer == WriterMode::Thread {
            *handle.threads.lock() = Some(LogThreads::start(&handle).map_err(LogOpenError::from)?);
        }
        Ok(Self { handle: Arc::new(handle) })
    }

    /// Whether no process has the log in `dir` open. The check briefly locks the directory, so a
    /// concurrent [`Log::open`] may fail.
    #[must_use]
    pub fn is_closed(files: &dyn Files, dir: &Path) -> bool {
        recovery::is_unlocked(files, dir)
    }

    /// Keeps writers out of `dir` until the lock is dropped. Creates no file, so a directory without
    /// a lock file stays unlocked.
    pub fn lock_for_reading(files: &dyn Files, dir: &Path) -> Result<FileLock, LogOpenError> {
        recovery::lock_for_reading(files, dir)
    }

    fn shared(&self) -> &LogShared {
        &self.handle.shared
    }

    /// The budget of all background work in the log's directory.
    #[must_use]
    pub fn budget(&self) -> &Arc<BackgroundBudget> {
        &self.shared().budget
    }

    /// The threads for clients' reads from the files in the log's directory.
    #[must_use]
    pub fn read_pool(&self) -> &Arc<crate::fs::read_pool::ReadPool> {
        &self.shared().read_pool
    }

    /// The disk id, which was assigned when the log was created.
    #[must_use]
    pub fn disk_id(&self) -> [u8; 16] {
        self.shared().disk_id
    }

    /// How far the log is durable. The number grows with each frame, also across restarts. It is
    /// lower than before only if durable data was lost.
    #[must_use]
    pub fn durable_position(&self) -> u64 {
        let written = &self.shared().counters.durable_position;
        written.load(std::sync::atomic::Ordering::Relaxed).max(self.position_at_open())
    }

    /// The [`Self::durable_position`] that recovery found, before anything was written.
    #[must_use]
    pub fn position_at_open(&self) -> u64 {
        self.shared().position_at_open
    }

    /// All groups that ever had a record, ascending, including dropped ones.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.shared().index.read().groups().map(|(id, _)| id).collect()
    }

    /// The state of a group.
    #[must_use]
    pub fn group_state(&self, group: GroupId) -> GroupState {
        let index = self.shared().index.read();
        index.group(group).map(|group| group.state.clone()).unwrap_or_default()
    }

    /// Appends records in the given order, after all earlier appends, and returns at once.
    ///
    /// The entries are readable when the call returns. `callback` is called when all records are
    /// durable, in the order of the appends. It runs on the thread that wrote the records, so it
    /// must not block. If a record is refused, no record of the call is appended, and `callback` is
    /// called before this function returns. If all records are [`Record::Committed`], `callback` is
    /// also called at once, before they are durable.
    ///
    /// The records of one call are written in one frame, so they become durable together. If they
    /// exceed the maximum size of a frame (8 MiB, or half a segment), they are written in several
    /// frames.
    pub fn append(&self, records: Vec<Record>, callback: AppendCallback) {
        match append::append(self.shared(), records, callback) {
            Some((callback, result)) => callback(result),
            None => {
                self.shared().queue_changed.notify_all();
            }
        }
    }

    /// Like [`Self::append`], but has no callback, and returns a refusal at once. If the write fails,
    /// later calls get its error.
    pub(crate) fn append_in_background(&self, records: Vec<Record>) -> Result<(), AppendError> {
        self.append_without_callback(records, append::check_room)
    }

    /// If the log has room for an entry of about `wanted` bytes, returns how many it may have. The
    /// caller can then [append it](Self::append_admitted) later, before any other entry.
    pub(crate) fn admit_entry(&self, wanted: usize) -> Option<usize> {
        let shared = self.shared();
        let queue = shared.queue.lock();
        let bytes = wanted.min(limits::payload_bytes_max(shared.options.segment_bytes) / 4);
        let has_room = append::check_room(shared, &queue, bytes as u64, true).is_ok();
        (has_room && queue.closed.is_none()).then_some(bytes)
    }

    /// Like [`Self::append_in_background`], for records that callers already rely on. A full disk
    /// does not refuse them.
    pub(crate) fn append_admitted(&self, records: Vec<Record>) -> Result<(), AppendError> {
        self.append_without_callback(records, |_, _, _, _| Ok(()))
    }

    fn append_without_callback(
        &self,
        records: Vec<Record>,
        check_room: append::RoomCheck,
    ) -> Result<(), AppendError> {
        let finished = append::append_checked(self.shared(), records, Box::new(drop), check_room);
        self.shared().queue_changed.notify_all();
        match finished {
            Some((_, result)) => result,
            None => Ok(()),
        }
    }

    /// Keeps the cache of recent entries within its part of the machine's memory, from the next write on.
    /// Otherwise the cache could fill a small machine, and writes would stay refused after a drain.
    pub fn fit_cache_to(&self, machine_bytes: Option<u64>) {
        let bytes = machine_bytes.map_or(u64::MAX, |bytes| bytes / limits::RECENT_MEMORY_DIVISOR);
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.shared().affordable_recent_bytes.store(bytes, std::sync::atomic::Ordering::Relaxed);
    }

    /// From now on, the newest entries stay in memory. A node's log always does that.
    pub(crate) fn keep_recent_entries(&self) {
        self.shared().keeps_recent.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Appends records and waits until they are durable. If no other thread is writing, this thread
    /// writes them together with all queued records.
    pub fn append_wait(&self, records: Vec<Record>) -> Result<(), AppendError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let callback = Box::new(move |result| drop(sender.send(result)));
        match append::append(self.shared(), records, callback) {
            Some((_, result)) => result,
            None => group_commit::wait_for_append(self.shared(), &self.handle.writer, &receiver),
        }
    }

    /// Waits until all earlier appends are durable. If there is space, the log then writes an extra
    /// frame that marks them as durable, so that recovery can distinguish later damage from an
    /// interrupted write.
    pub fn flush(&self) -> Result<(), AppendError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let callback: AppendCallback = Box::new(move |result| drop(sender.send(result)));
        let mut queue = self.shared().queue.lock();
        if let Some(closed) = &queue.closed {
            return Err(closed.clone());
        }
        let callback = Some(callback);
        queue.push(QueuedAppend { records: Vec::new(), callback, is_flush: true });
        drop(queue);
        group_commit::wait_for_append(self.shared(), &self.handle.writer, &receiver)
    }

    /// In `WriterMode::Stepped`, writes one frame of queued records. Otherwise does nothing.
    pub fn step(&self) -> LogStep {
        match self.shared().options.writer {
            WriterMode::Stepped => {
                if self.shared().queue.lock().next_segment != NextSegmentStatus::Ready {
                    self.shared().retry_segment_if_stepped();
                }
                self.handle.writer.lock().step(self.shared())
            }
            WriterMode::Thread => LogStep::Idle,
        }
    }

    /// In `WriterMode::Stepped`, writes an extra frame to confirm that the last frame is durable. A
    /// log with a writer thread does that automatically after its idle timeout,
    /// [`LogOptions::silence`], and ignores this call.
    pub fn step_silence(&self) {
        if self.shared().options.writer == WriterMode::Thread {
            return;
        }
        if let Err(error) = self.handle.writer.lock().confirm_last_frame(self.shared()) {
            self.shared().poison(error, Vec::new());
        }
    }

    /// Returns the log id at `index`. It is known for stored entries and for the last purged entry.
    #[must_use]
    pub fn log_id_at(&self, group: GroupId, index: u64) -> Option<LogId> {
        self.shared().index.read().group(group)?.log_id_at(index)
    }

    /// Reads the entries of a group in a range of indexes. Stops before their payloads exceed
    /// `bytes_max`, but returns at least one entry. Indexes without an entry are skipped.
    pub fn read(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<(LogId, EntryPayload)>, ReadError> {
        let entries = self.pin_entries(group, range, bytes_max)?;
        entries.iter().map(|entry| Ok((entry.log_id(), entry.payload()?))).collect()
    }

    /// Pins the entries that [`Self::read`] would return, without reading them.
    pub fn pin_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<PinnedEntry>, ReadError> {
        read::pin_entries(self.shared(), group, range, bytes_max)
    }

    /// Pins an entry, so that its payload stays readable even if it is purged.
    pub fn pin_entry(&self, group: GroupId, index: u64) -> Result<PinnedEntry, ReadError> {
        read::pin_entry(self.shared(), group, index)
    }

    /// Bytes that the entries of a group take on disk. An entry also counts for the padding and the
    /// other records between itself and the entry before it, of whichever group.
    #[must_use]
    pub fn retained_bytes(&self, group: GroupId) -> u64 {
        self.shared().index.read().group(group).map_or(0, GroupIndex::retained_bytes)
    }

    /// Like [`Self::retained_bytes`], for the entries after `index`. It visits each of them.
    #[must_use]
    pub fn count_bytes_after(&self, group: GroupId, index: u64) -> u64 {
        self.shared().index.read().group(group).map_or(0, |it| it.count_bytes_after(index))
    }

    /// The memory of the cached payloads, and of the index of a group.
    pub(crate) fn memory_bytes(&self, group: GroupId) -> u64 {
        let index = self.shared().index.read();
        (index.cached_bytes() + index.group(group).map_or(0, GroupIndex::index_bytes)) as u64
    }

    /// Free space on the disk. This makes a system call that takes about a microsecond.
    #[must_use]
    pub fn space(&self) -> Space {
        stats::measure_space(self.shared())
    }

    /// Metrics of the log.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        stats::collect_stats(self.shared())
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Log({})", self.shared().dir.display())
    }
}

impl LogThreads {
    fn start(handle: &LogHandle) -> Result<Self, FileError> {
        let shared = handle.shared.clone();
        let segment_pool =
            spawn(&handle.shared, "log-segments", move || run_segment_thread(&shared))?;
        let shared = handle.shared.clone();
        let writer = handle.writer.clone();
        let writer = spawn(&handle.shared, "log-writer", move || {
            group_commit::run_writer_thread(&shared, &writer);
        });
        match writer {
            Ok(writer) => Ok(Self { writer, segment_pool }),
            Err(error) => {
                handle.shared.segment_pool.stop();
                let _ = segment_pool.join();
                Err(error)
            }
        }
    }
}

/// Closes the log after a panic. Otherwise the writer would wait forever for its next segment.
fn run_segment_thread(shared: &LogShared) {
    let run = || shared.segment_pool.run_until_stopped(|| shared.update_segment_status());
    if std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err() {
        shared.segment_pool.stop();
        let error = std::io::Error::other("the thread panicked");
        shared.poison(FileError::new("prepare a segment in", &shared.dir, error), Vec::new());
    }
}

fn spawn(
    shared: &LogShared,
    name: &str,
    run: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, FileError> {
    let thread = thread::Builder::new().name(name.to_owned());
    thread.spawn(run).map_err(|e| FileError::new("start a thread for", &shared.dir, e))
}

impl Drop for LogHandle {
    fn drop(&mut self) {
        let Some(threads) = self.threads.lock().take() else { return };
        self.shared.queue.lock().is_stopping = true;
        self.shared.queue_changed.notify_all();
        // A callback on the writer's thread may drop the last handle; a thread cannot join itself.
        if threads.writer.thread().id() != thread::current().id() {
            let _ = threads.writer.join();
        }
        self.shared.segment_pool.stop();
        let _ = threads.segment_pool.join();
        let has_failed = matches!(self.shared.queue.lock().closed, Some(AppendError::Poisoned(_)));
        if !has_failed && let Some(writer) = self.writer.try_lock() {
            let _ = self.shared.segment_pool.mark.update(writer.closing_mark());
        }
    }
}
