//! Prepares the next segment and reuses retired ones, on a thread of its own.
//!
//! A new file is created as `spare.tmp`, filled with zeros and synced. A retired file is reused
//! with its old content. In both cases, the file is then renamed to the next sequence number, and
//! the directory is synced. The file becomes part of the log when the writer adds a segment header.
//! If a crash comes before the header is written, recovery finds either a file without a valid
//! header after the newest segment, or the retired file under its old name.
//!
//! The pool reuses a retired segment only when no read, pinned entry or map refers to the file. The
//! writer retires segments oldest first, so the sequence numbers of the remaining segments have no
//! gap.
//!
//! A lack of space or of file descriptors is temporary, so the pool tries again.
//! Any other error is final.

use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::error::FileError;
use super::limits::{
    AMPLE_SEGMENTS, AMPLE_SPARES_MAX, FULL_RETRY_MS, PACED_FILL_PARTS, PACED_FILL_PAUSE,
    PACED_WIPE_ACTIVE_PERCENT_MAX, SPARES_MAX,
};
use super::newest_mark::{NewestMark, NewestMarkFile};
use super::segment::{SegmentFile, UNFINISHED_NAME, file_name};
use super::segment_fill::{FillPace, fill_with_zeros};
use super::signal::ChangeSignal;
use crate::budget::{BackgroundBudget, Urgency, is_job_yielding, pause_if_due};
use crate::fs::{Files, OpenMode, lacks_descriptors, lacks_space};
use crate::planted;

#[derive(Default)]
struct PoolState {
    /// Sequence number of the segment to prepare.
    requested: Option<u64>,
    /// The prepared segment.
    ready: Option<SegmentFile>,
    /// The requested segment, if only the sync of its name is missing.
    renamed: Option<RenamedFile>,
    retired: Vec<Arc<SegmentFile>>,
    /// The first segment of the last renewal. The bytes of older segments must leave the disk.
    renewed_from: u64,
    /// Whether [`SegmentPool::run_once`] is running.
    is_running: bool,
    /// Whether [`SegmentPool::wipe_ready`] has taken the prepared segment.
    is_wiping: bool,
    /// Whether a thread waits in [`SegmentPool::wait_until_idle`].
    is_awaited: bool,
    /// Whether segments were retired since the last [`SegmentPool::run_once`].
    has_new_retired: bool,
    /// Whether the last attempt to prepare a segment found too little space.
    is_disk_full: bool,
    /// A fatal error. Once it is set, no segment is prepared until the log is reopened.
    error: Option<FileError>,
    is_stopped: bool,
}

struct RenamedFile {
    file: SegmentFile,
    /// The segment whose bytes the file still has.
    previous: Option<u64>,
}

impl PoolState {
    fn has_work(&self) -> bool {
        self.has_new_retired || (self.requested.is_some() && self.error.is_none())
    }
}

pub(super) enum NextSegment {
    Ready(SegmentFile),
    /// The segment is being prepared, or the disk has no space for it.
    Pending,
    Failed(FileError),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum NextSegmentStatus {
    Ready,
    #[default]
    Pending,
    DiskFull,
}

pub(super) struct SegmentPool {
    files: Arc<dyn Files>,
    dir: PathBuf,
    /// The sizes that segments may have.
    pub(super) sizes: RangeInclusive<u64>,
    /// The size of the next new segment.
    next_bytes: AtomicU64,
    /// Above 0 if the writer waits with a long frame. The next segment then has at least this size,
    /// even beyond `sizes`.
    next_bytes_min: AtomicU64,
    /// Bytes that must stay free on the disk after a new segment was made.
    reserved_bytes: u64,
    pub(super) mark: NewestMarkFile,
    pub(super) budget: Arc<BackgroundBudget>,
    /// Whether the last attempt to prepare a segment found no file descriptor.
    lacks_descriptors: AtomicBool,
    /// How many further parts of a new segment are filled slowly.
    paced_parts: AtomicU8,
    /// How full the active segment was after its last frame.
    active_percent: AtomicU64,
    /// The state that the writer and the pool's thread share. The lock is never held during I/O.
    state: Mutex<PoolState>,
    changed: ChangeSignal,
}

impl SegmentPool {
    pub(super) fn new(
        files: Arc<dyn Files>,
        dir: &Path,
        sizes: RangeInclusive<u64>,
        reserved_bytes: u64,
        mark: Option<NewestMark>,
        budget: Arc<BackgroundBudget>,
    ) -> Self {
        Self {
            mark: NewestMarkFile::new(files.clone(), dir, mark),
            files,
            dir: dir.to_path_buf(),
            next_bytes: (*sizes.start()).into(),
            next_bytes_min: AtomicU64::new(0),
            sizes,
            reserved_bytes,
            budget,
            lacks_descriptors: AtomicBool::new(false),
            paced_parts: AtomicU8::new(0),
            active_percent: AtomicU64::new(0),
            state: Mutex::default(),
            changed: ChangeSignal::default(),
        }
    }

    fn next_bytes(&self) -> u64 {
        self.next_bytes.load(Ordering::Relaxed)
    }

    /// Sets the size of later segments, as far as [`Self::sizes`] allows.
    pub(super) fn set_next_bytes(&self, bytes: u64) {
        let bytes = bytes.clamp(*self.sizes.start(), *self.sizes.end());
        self.next_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Call this before [`Self::request`].
    pub(super) fn set_next_bytes_min(&self, bytes: u64) {
        self.next_bytes_min.store(bytes, Ordering::Relaxed);
    }

    /// The writer calls this after each frame. It tells the pool that the log is in use, and how full the
    /// active segment is.
    pub(super) fn note_frame(&self, active_percent: u64) {
        self.active_percent.store(active_percent, Ordering::Relaxed);
        self.paced_parts.store(PACED_FILL_PARTS, Ordering::Relaxed);
    }

    /// Asks the pool to prepare the file for segment `sequence`.
    pub(super) fn request(&self, sequence: u64) {
        self.state.lock().requested = Some(sequence);
        self.changed.notify_all();
    }

    /// Hands segments that are no longer needed to the pool, for reuse or removal.
    pub(super) fn retire(&self, files: impl IntoIterator<Item = Arc<SegmentFile>>) {
        let mut state = self.state.lock();
        let len_before = state.retired.len();
        state.retired.extend(files);
        state.has_new_retired |= state.retired.len() > len_before;
        drop(state);
        self.changed.notify_all();
    }

    /// Takes the requested segment if it is ready. Otherwise the writer waits for it, so the pool
    /// fills it at full speed from now on.
    pub(super) fn take_next(&self) -> NextSegment {
        let mut state = self.state.lock();
        if let Some(error) = &state.error {
            return NextSegment::Failed(error.clone());
        }
        if let Some(file) = state.ready.take() {
            self.active_percent.store(0, Ordering::Relaxed);
            NextSegment::Ready(file)
        } else {
            self.active_percent.store(100, Ordering::Relaxed);
            NextSegment::Pending
        }
    }

    pub(super) fn next_status(&self) -> NextSegmentStatus {
        let state = self.state.lock();
        match state.ready {
            Some(_) => NextSegmentStatus::Ready,
            None if state.is_disk_full => NextSegmentStatus::DiskFull,
            None => NextSegmentStatus::Pending,
        }
    }

    /// Checks that the next segment can be prepared: either a retired segment is unreferenced, or
    /// the disk has enough space. The error is `(needed_bytes, free_bytes)`.
    pub(super) fn check_space(&self) -> Result<(), (u64, u64)> {
        let is_unused = |file: &Arc<SegmentFile>| Arc::strong_count(file) == 1;
        let state = self.state.lock();
        if state.is_wiping || state.renamed.is_some() || state.retired.iter().any(is_unused) {
            return Ok(());
        }
        drop(state);
        let free = self.files.space_free(&self.dir).unwrap_or(0);
        let needed = self.next_bytes().saturating_add(self.reserved_bytes);
        if free < needed { Err((needed, free)) } else { Ok(()) }
    }

    pub(super) fn retired_count(&self) -> usize {
        self.state.lock().retired.len()
    }

    pub(super) fn retired_bytes(&self) -> u64 {
        self.state.lock().retired.iter().map(|file| file.bytes).sum()
    }

    fn lacks_descriptors(&self) -> bool {
        self.lacks_descriptors.load(Ordering::Relaxed)
    }

    /// True if the next segment has to wait for a free file descriptor.
    pub(super) fn waits_for_descriptor(&self) -> bool {
        // An attempt on a full disk ends before it opens a file, so it has not tried to get one.
        let is_disk_full = self.state.lock().is_disk_full;
        self.lacks_descriptors()
            || (is_disk_full && self.files.list(&self.dir).is_err_and(|it| lacks_descriptors(&it)))
    }

    /// Overwrites the prepared segment with zeros, and makes it the first of a renewal. Returns its
    /// sequence number, or `None` if there is no such segment or the writing fails.
    pub(super) fn wipe_ready(&self) -> Option<u64> {
        let file = {
            let mut state = self.state.lock();
            let file = state.ready.take()?;
            state.is_wiping = true;
            file
        };
        // After a failure the file is still a usable segment: recovery ignores old frames.
        let wiped = self.fill(&file).ok().map(|()| file.sequence);
        let mut state = self.state.lock();
        if let Some(sequence) = wiped {
            state.renewed_from = sequence;
        }
        state.is_wiping = false;
        state.ready = Some(file);
        wiped
    }

    /// Whether no file is left from before the last renewal. `oldest` is the log's oldest segment.
    pub(super) fn is_renewed(&self, oldest: u64) -> bool {
        let state = self.state.lock();
        let retired = state.retired.iter().map(|file| file.sequence);
        let renamed = state.renamed.as_ref().and_then(|renamed| renamed.previous);
        retired.chain(renamed).chain([oldest]).all(|sequence| sequence >= state.renewed_from)
    }

    /// Waits until the pool's thread has done all that it can do now.
    pub(super) fn wait_until_idle(&self) {
        let mut state = self.state.lock();
        state.is_awaited = true;
        self.changed.wait_while(&mut state, |state| {
            let is_blocked = state.is_disk_full || self.lacks_descriptors();
            let has_work = state.has_new_retired || (state.has_work() && !is_blocked);
            !state.is_stopped && (state.is_running || has_work)
        });
        state.is_awaited = false;
    }

    /// Adds a prepared segment that recovery found.
    pub(super) fn put_ready(&self, file: SegmentFile) {
        let mut state = self.state.lock();
        state.requested = None;
        state.ready = Some(file);
    }

    /// The sequence number of the prepared segment.
    pub(super) fn ready_sequence(&self) -> Option<u64> {
        self.state.lock().ready.as_ref().map(|file| file.sequence)
    }

    /// Gives up the prepared segment `sequence`. Returns false if the writer has taken it.
    pub(super) fn discard_ready(&self, sequence: u64) -> bool {
        self.state.lock().ready.take_if(|file| file.sequence == sequence).is_some()
    }

    pub(super) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.changed.notify_all();
    }

    /// The loop of the pool's thread. It calls `on_change` after each [`Self::run_once`], and ends
    /// after a call of [`SegmentPool::stop`].
    pub(super) fn run_until_stopped(&self, mut on_change: impl FnMut()) {
        loop {
            {
                let mut state = self.state.lock();
                // Retired segments that are still in use do not wake the thread. The next run
                // checks them again.
                while !state.is_stopped && !state.has_work() {
                    self.changed.wait(&mut state);
                }
                if state.is_stopped {
                    return;
                }
            }
            self.run_once();
            on_change();
            let mut state = self.state.lock();
            if (state.is_disk_full || self.lacks_descriptors()) && !state.is_stopped {
                self.changed.wait_for(&mut state, Duration::from_millis(FULL_RETRY_MS));
            }
        }
    }

    /// Prepares the requested segment, and removes surplus retired ones.
    pub(super) fn run_once(&self) {
        let requested = {
            let mut state = self.state.lock();
            state.has_new_retired = false;
            state.is_running = true;
            if state.error.is_none() { state.requested } else { None }
        };
        if let Some(sequence) = requested {
            // The writer asks for a segment when the one before it has its header.
            let _ = self.mark.update(NewestMark::open_at(sequence.saturating_sub(1)));
            let prepared = self.prepare(sequence, self.reserved_bytes);
            let mut state = self.state.lock();
            let has_no_descriptor = prepared.as_ref().is_err_and(|error| lacks_descriptors(error));
            self.lacks_descriptors.store(has_no_descriptor, Ordering::Relaxed);
            state.is_disk_full = false;
            match prepared {
                Ok(file) => {
                    state.requested = None;
                    state.ready = Some(file);
                }
                Err(error) if lacks_space(&error.error) => {
                    state.is_disk_full = true;
                }
                Err(_) if has_no_descriptor => {}
                Err(error) => state.error = Some(error),
            }
        }
        self.remove_surplus();
        self.state.lock().is_running = false;
        self.changed.notify_all();
    }

    /// Prepares the file of a segment. Reuses a retired file if possible. Fails with
    /// [`io::ErrorKind::StorageFull`] if fewer than `reserved_bytes` would stay free.
    pub(super) fn prepare(
        &self,
        sequence: u64,
        reserved_bytes: u64,
    ) -> Result<SegmentFile, FileError> {
        let renamed = self.state.lock().renamed.take();
        let renamed = match renamed {
            Some(renamed) => renamed,
            None => self.rename_or_create(sequence, reserved_bytes)?,
        };
        if let Err(error) = self.sync_dir() {
            self.state.lock().renamed = Some(renamed);
            return Err(error);
        }
        let RenamedFile { file, previous } = renamed;
        // The bytes from before a renewal must leave the disk. They are wiped only after the new name
        // is durable, because recovery would take a wiped file with the old name for a damaged segment.
        if previous.is_some_and(|previous| previous < self.state.lock().renewed_from) {
            self.fill(&file).inspect_err(|_| self.remove(&file))?;
        }
        Ok(file)
    }

    fn rename_or_create(&self, sequence: u64, reserved: u64) -> Result<RenamedFile, FileError> {
        let path = self.dir.join(file_name(sequence));
        let rename = |old: SegmentFile, previous| -> Result<RenamedFile, FileError> {
            let renamed = self.files.rename(&old.path, &path);
            renamed.map_err(|e| FileError::new("rename", &old.path, e))?;
            let file = SegmentFile::new(&self.dir, sequence, old.handle, old.bytes);
            Ok(RenamedFile { file, previous })
        };
        let bytes_min = self.next_bytes_min.load(Ordering::Relaxed);
        let bytes = self.next_bytes().max(bytes_min);
        // A long frame blocks the queue, and with it the purges that would free space.
        let reserved = if bytes_min > 0 { 0 } else { reserved };
        let has_room = || -> Result<bool, FileError> {
            let free = self.files.space_free(&self.dir);
            let free = free.map_err(|e| FileError::new("stat", &self.dir, e))?;
            Ok(free >= bytes.saturating_add(reserved))
        };
        while let Some(unused) = self.take_unused() {
            let is_usable = self.sizes.contains(&unused.bytes) && unused.bytes >= bytes_min;
            if unused.bytes == bytes || (is_usable && !has_room()?) {
                let previous = Some(unused.sequence);
                match rename(unused, previous) {
                    // Another program has removed the file, which held nothing.
                    Err(fault) if fault.error.kind() == io::ErrorKind::NotFound => continue,
                    renamed => return renamed,
                }
            }
            self.remove(&unused);
        }
        if !has_room()? {
            return Err(FileError::new("fill", &path, io::ErrorKind::StorageFull.into()));
        }
        rename(self.create_filled(sequence, bytes)?, None)
    }

    fn create_filled(&self, sequence: u64, bytes: u64) -> Result<SegmentFile, FileError> {
        let path = self.dir.join(UNFINISHED_NAME);
        let created = match self.files.remove(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => self.files.open(&path, OpenMode::CreateNew),
        };
        let handle = created.map_err(|e| FileError::new("create", &path, e))?;
        let file = SegmentFile { sequence, path, handle, bytes };
        // An incomplete segment would only occupy space.
        self.fill(&file).inspect_err(|_| self.remove(&file))?;
        Ok(file)
    }

    fn fill(&self, file: &SegmentFile) -> Result<(), FileError> {
        let is_stopped = || self.state.lock().is_stopped;
        let filled = fill_with_zeros(&*self.files, file, is_stopped, |it| self.take_turn(it));
        filled.map_err(|e| FileError::new("fill", &file.path, e))
    }

    /// Decides how fast to write the next zeros into a new segment.
    /// Sleeps first if that pace needs a pause.
    fn take_turn(&self, filled_percent: u64) -> FillPace {
        let take_part = |parts: u8| parts.checked_sub(1);
        let is_log_idle =
            self.paced_parts.try_update(Ordering::Relaxed, Ordering::Relaxed, take_part).is_err();
        let has_clients = self.budget.should_yield(Urgency::Normal);
        if is_log_idle && !has_clients {
            return FillPace::Full;
        }
        let active_percent = self.active_percent.load(Ordering::Relaxed);
        // A compaction wipes a segment as a job of the budget, while the active segment has room.
        if active_percent < PACED_WIPE_ACTIVE_PERCENT_MAX && is_job_yielding() {
            pause_if_due();
            return FillPace::Steady;
        }
        let pace = FillPace::for_progress(filled_percent, active_percent);
        let mut state = self.state.lock();
        let is_awaited = state.is_wiping || state.is_awaited;
        if pace == FillPace::Slow && (has_clients || !is_awaited) {
            self.changed.wait_for(&mut state, PACED_FILL_PAUSE);
        }
        pace
    }

    fn sync_dir(&self) -> Result<(), FileError> {
        self.files.sync_dir(&self.dir).map_err(|e| FileError::new("sync", &self.dir, e))
    }

    /// Takes the oldest retired segment that has no other reference.
    fn take_unused(&self) -> Option<SegmentFile> {
        let mut state = self.state.lock();
        for position in 0..state.retired.len() {
            match Arc::try_unwrap(state.retired.remove(position)) {
                Ok(file) => return Some(file),
                Err(used) if planted::HELD_SEGMENT_REUSED.is_planted() => {
                    let SegmentFile { sequence, handle, bytes, .. } = &*used;
                    return Some(SegmentFile::new(&self.dir, *sequence, handle.clone(), *bytes));
                }
                Err(used) => state.retired.insert(position, used),
            }
        }
        None
    }

    fn remove_surplus(&self) {
        let outdated: Vec<_> = {
            let state = &mut *self.state.lock();
            // Until the next segment is prepared, a retired file may be the only space for it.
            let below = if state.ready.is_some() { state.renewed_from } else { 0 };
            state.retired.extract_if(.., |file| file.sequence < below).collect()
        };
        for file in outdated {
            match Arc::try_unwrap(file) {
                Ok(unused) => self.remove_and_free(unused),
                // A reader keeps a removed file readable.
                Err(used) => self.remove(&used),
            }
        }
        let is_ample = |free| free >= AMPLE_SEGMENTS * self.sizes.end() + self.reserved_bytes;
        let has_ample_space = self.files.space_free(&self.dir).is_ok_and(is_ample);
        let spares_max = if has_ample_space { AMPLE_SPARES_MAX } else { SPARES_MAX };
        while self.retired_count() > spares_max {
            let Some(unused) = self.take_unused() else { return };
            self.remove_and_free(unused);
        }
    }

    fn remove_and_free(&self, unused: SegmentFile) {
        self.remove(&unused);
        if self.budget.frees_in_pieces(&unused.handle) && self.sync_dir().is_ok() {
            self.budget.free_later(unused.handle);
        }
    }

    /// Removes a retired file. If the removal fails or a crash undoes it, the next opening of the
    /// log retires the file again.
    fn remove(&self, file: &SegmentFile) {
        let _ = self.files.remove(&file.path);
    }
}
