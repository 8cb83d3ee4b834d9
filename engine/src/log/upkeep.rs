//! What the owner of a log does from time to time: it checks that writes advance and that the files
//! are whole, keeps space free for a checkpoint, and *renews* the log.
//!
//! A purged entry stays in its file until other frames overwrite it, which never happens in an idle
//! log. A renewal removes all that the log has ever held:
//!
//! ```text
//!  begin_renewal ─────────────────────▶ checkpoints and purges ─────▶ finish_renewal
//!  continues in a segment of zeros      retire the older segments     their files are gone
//! ```

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

use super::{
    Log,
    error::{AppendError, FileError, ReadError},
    frame::frame_bytes,
    inspect,
    limits::{BLOCK_BYTES, LAST_SEGMENT_OPEN_DIVISOR},
    options::WriterMode,
    recovery::{DISK_ID_NAME, LOCK_NAME, write_disk_id},
    segment::{file_name, list_sequences},
    segment_pool::NextSegmentStatus,
};
use crate::budget::Urgency;

impl Log {
    /// From now on keeps a file that names the newest segment, so that opening notices if that
    /// segment is missing. Once the file exists, this call is not needed any more.
    pub fn mark_newest_segment(&self) -> Result<(), FileError> {
        let shared = self.shared();
        let newest = shared.index.read().segments.keys().next_back().copied().unwrap_or(0);
        let created = shared.segment_pool.mark.create_if_missing(newest);
        created.map_err(|e| FileError::new("mark the newest segment in", &shared.dir, e))
    }

    /// False for a log that only releases up to 0.3.0 have opened.
    pub(crate) fn has_newest_mark(&self) -> bool {
        self.shared().segment_pool.mark.exists()
    }

    /// For a log that is only read: true if its last writer has closed it.
    pub(crate) fn was_closed_by_writer(&self) -> bool {
        self.shared().segment_pool.mark.is_closed()
    }

    /// Closes the log if another program has removed or shortened one of its segments. Otherwise
    /// the log would go on acknowledging writes that the next start cannot find.
    pub fn check_files(&self) {
        let shared = self.shared();
        let expected: Vec<_> = {
            let index = shared.index.read();
            let files = index.segments.values().map(|segment| &segment.file);
            files.map(|file| (file.sequence, file.handle.clone(), file.bytes)).collect()
        };
        let found = match list_sequences(&*shared.files, &shared.dir) {
            Ok(found) => found,
            Err(fault) if fault.error.kind() == io::ErrorKind::NotFound => Vec::new(),
            // Another error proves nothing about the files. The next call tries again.
            Err(_) => return,
        };
        for (sequence, handle, bytes) in expected {
            let (kind, what) = if found.binary_search(&sequence).is_err() {
                (io::ErrorKind::NotFound, "another program has removed the file")
            } else if handle.size().is_ok_and(|size| size < bytes) {
                (io::ErrorKind::UnexpectedEof, "another program has shortened the file")
            } else {
                continue;
            };
            // The segment may have been retired meanwhile.
            if shared.index.read().segments.contains_key(&sequence) {
                let path = shared.dir.join(file_name(sequence));
                let error = FileError::new("keep", path, io::Error::new(kind, what));
                return shared.poison(error, Vec::new());
            }
        }
    }

    /// True if the log refuses all appends until it is opened again.
    pub(crate) fn has_failed(&self) -> bool {
        self.shared().queue.lock().closed.is_some()
    }

    /// Creates the lock file, the disk id and the prepared segment again, if another program has
    /// removed them.
    pub(crate) fn replace_lost_files(&self) -> Result<(), FileError> {
        let shared = self.shared();
        let ready = shared.segment_pool.ready_sequence();
        let Ok(names) = shared.files.list(&shared.dir) else { return Ok(()) };
        let is_lost = |name: &str| !names.iter().any(|found| found == name);
        if let Some(sequence) = ready
            && is_lost(&file_name(sequence))
            && shared.segment_pool.discard_ready(sequence)
        {
            shared.request_segment(sequence);
        }
        if is_lost(LOCK_NAME) {
            self.lock_again()?;
        }
        if is_lost(DISK_ID_NAME) {
            write_disk_id(&*shared.files, &shared.dir, shared.disk_id)?;
        }
        Ok(())
    }

    /// Creates and locks a new lock file. The lock of a removed file keeps no other process out.
    fn lock_again(&self) -> Result<(), FileError> {
        let shared = self.shared();
        let path = shared.dir.join(LOCK_NAME);
        let mut lock = shared.lock.lock();
        *lock = None;
        let locked = shared.files.lock(&path).map_err(|e| FileError::new("lock", path, e));
        if let Err(fault) = &locked
            && fault.error.kind() == io::ErrorKind::WouldBlock
        {
            // Another process has taken the lock.
            shared.poison(fault.clone(), Vec::new());
        }
        *lock = Some(locked?);
        Ok(())
    }

    /// In a forked child, closes the copy of the directory's lock. The parent keeps the lock.
    pub(crate) fn close_inherited_lock(&self) {
        if let Some(mut lock) = self.shared().lock.try_lock() {
            *lock = None;
        }
    }

    /// Says how many bytes the next checkpoint needs. If that is more than half of
    /// [`LogOptions::reserve_bytes`](super::LogOptions), the reserve grows by the difference.
    pub fn reserve_for_checkpoint(&self, bytes: u64) {
        self.shared().checkpoint_reserve_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Bytes of all segment files except the two that every log has.
    pub(crate) fn surplus_bytes(&self) -> u64 {
        let shared = self.shared();
        let index = shared.index.read();
        let sealed = index.segments.values().rev().skip(1).map(|segment| segment.file.bytes);
        sealed.sum::<u64>() + shared.segment_pool.retired_bytes()
    }

    /// Fails if the log is in the last segment for which the disk has space. The owner keeps the
    /// rest of that segment for removals.
    ///
    /// The start of the segment is open to all entries. So they can move the log into it, and a
    /// compaction can then free the segment before it.
    pub(crate) fn check_spare_room(&self) -> Result<(), AppendError> {
        let shared = self.shared();
        let queue = shared.queue.lock();
        let left = queue.active_bytes_left.saturating_sub(queue.queued_bytes());
        let is_at_start =
            left > queue.active_bytes - queue.active_bytes / LAST_SEGMENT_OPEN_DIVISOR;
        if is_at_start || queue.next_segment == NextSegmentStatus::Ready {
            return Ok(());
        }
        drop(queue);
        let checked = shared.segment_pool.check_space();
        checked.map_err(|(needed_bytes, free_bytes)| AppendError::DiskFull {
            needed_bytes,
            free_bytes,
        })
    }

    /// Whether an append could have to wait until the process has a file descriptor again.
    pub(crate) fn is_short_of_descriptors(&self) -> bool {
        let shared = self.shared();
        if !shared.segment_pool.waits_for_descriptor() {
            return false;
        }
        shared.retry_segment_if_stepped();
        let queue = shared.queue.lock();
        let left = queue.active_bytes_left.saturating_sub(queue.queued_bytes());
        left < queue.active_bytes / 2 && shared.segment_pool.waits_for_descriptor()
    }

    /// Whether an append of `bytes` needs a segment for which the process has no file descriptor. If
    /// the pool has not tried to make that segment yet, this waits for it, as the append would.
    pub(crate) fn lacks_descriptor_for(&self, bytes: usize) -> bool {
        let shared = self.shared();
        let queue = shared.queue.lock();
        // One more block covers the headers of the records, and another a confirming frame.
        let needed = frame_bytes(queue.queued_bytes() + bytes as u64) + 2 * BLOCK_BYTES;
        if needed <= queue.active_bytes_left || queue.next_segment == NextSegmentStatus::Ready {
            return false;
        }
        drop(queue);
        // A client waits here.
        let _hurry = self.budget().hurry();
        self.wait_for_pool();
        shared.segment_pool.waits_for_descriptor()
    }

    /// Continues the log in a segment without old bytes. Each older segment is removed as soon as
    /// its entries are purged. Returns false if that is not possible now, as on a full disk. Blocks
    /// the calling thread.
    #[must_use]
    pub fn begin_renewal(&self) -> bool {
        let _job = self.budget().begin_job(Urgency::Normal, 0);
        let shared = self.shared();
        let pool = &self.shared().segment_pool;
        shared.retry_segment_if_stepped();
        self.wait_for_pool();
        // The log must not give up its last spare segment.
        let has_entries = shared.index.read().oldest_segment().is_some();
        if shared.queue.lock().closed.is_some() || (has_entries && pool.check_space().is_err()) {
            return false;
        }
        let wiped = pool.wipe_ready();
        shared.update_segment_status();
        let Some(sequence) = wiped else { return false };
        pool.set_next_bytes(0);
        let mut writer = self.handle.writer.lock();
        if writer.sequence() < sequence
            && shared.queue.lock().closed.is_none()
            && let Err(error) = writer.start_next_segment(shared)
        {
            shared.poison(error, Vec::new());
        }
        writer.sequence() >= sequence
    }

    /// Waits until the purged segments are removed. Returns whether no file is left from before
    /// [`Self::begin_renewal`].
    #[must_use]
    pub fn finish_renewal(&self) -> bool {
        if self.flush().is_err() {
            return false;
        }
        self.wait_for_pool();
        let oldest = self.shared().index.read().segments.keys().next().copied();
        self.shared().segment_pool.is_renewed(oldest.unwrap_or(0))
    }

    /// Waits until the next segment is prepared and surplus ones are removed, as far as possible.
    pub(crate) fn wait_for_pool(&self) {
        if self.shared().options.writer == WriterMode::Thread {
            self.shared().segment_pool.wait_until_idle();
        }
    }

    /// Reports how far the writes have come. Never waits for the disk, so it also answers
    /// while the disk hangs.
    #[must_use]
    pub fn write_progress(&self) -> WriteProgress {
        let shared = self.shared();
        let queue = shared.queue.lock();
        WriteProgress {
            syncs: shared.counters.frames.load(Ordering::Relaxed),
            sync_time: Duration::from_micros(shared.counters.write_us.load(Ordering::Relaxed)),
            is_busy: !queue.is_empty() || self.handle.writer.is_locked(),
            is_backlogged: queue.queued_bytes() > shared.options.queue_bytes_max as u64 / 2,
        }
    }

    /// Describes damage in a segment that is still in use. A compaction removes such a segment.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        let mut damage = self.shared().damage.lock();
        damage.retain(|path, _| self.has_segment(path));
        damage.values().next().cloned()
    }

    /// Remembers a failed read for [`Self::damage`]. Returns false if the error is of another kind.
    pub fn note_damage(&self, error: &ReadError) -> bool {
        let Some(path) = error.damaged_file() else { return false };
        self.shared().damage.lock().insert(path.to_owned(), error.to_string());
        true
    }

    /// Verifies each segment, for [`Self::damage`]. Calls `pace` with the size of each, and stops if
    /// that returns false. Blocks the calling thread.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<(), FileError> {
        let shared = self.shared();
        let ends = inspect::read_segment_ends(&*shared.files, &shared.dir)?;
        for (sequence, path, bytes) in self.list_segments() {
            let check = || inspect::check_segment(&*shared.files, &shared.dir, sequence, &ends);
            // A frame that is being written looks damaged, but not twice.
            if let Some(fault @ (offset, what)) = check()?.first()
                && check()?.contains(fault)
            {
                let text = format!("{} is corrupt at offset {offset}: {what}", path.display());
                shared.damage.lock().insert(path, text);
            }
            if !pace(bytes) {
                break;
            }
        }
        Ok(())
    }

    fn list_segments(&self) -> Vec<(u64, PathBuf, u64)> {
        let index = self.shared().index.read();
        let files = index.segments.values().map(|segment| &segment.file);
        files.map(|file| (file.sequence, file.path.clone(), file.bytes)).collect()
    }

    fn has_segment(&self, path: &Path) -> bool {
        self.shared().index.read().segments.values().any(|segment| segment.file.path == path)
    }
}

/// How far the writes of a log have come since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteProgress {
    /// Frames that were written and synced.
    pub syncs: u64,
    /// The time that the disk took for them.
    pub sync_time: Duration,
    /// Whether a write is running or waiting.
    pub is_busy: bool,
    /// Whether the waiting writes fill half of the queue.
    pub is_backlogged: bool,
}

impl ReadError {
    /// The file whose bytes are wrong or cannot be read, if that is the cause.
    pub(crate) fn damaged_file(&self) -> Option<&Path> {
        match self {
            Self::Corrupt { file, .. } => Some(file),
            Self::Fault(fault) if fault.action == "read" => Some(&fault.path),
            _ => None,
        }
    }
}
