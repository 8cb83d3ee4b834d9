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

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::error::FileError;
use super::frame::buffer::FrameBuffer;
use super::limits::{FILL_BYTES, FULL_RETRY_MS, SPARES_MAX};
use super::segment::{SegmentFile, UNFINISHED_NAME, file_name};
use crate::fs::{FileHandle, Files, OpenMode};
use crate::planted;

#[derive(Default)]
struct PoolState {
    /// Sequence number of the segment to prepare.
    requested: Option<u64>,
    /// The prepared segment.
    ready: Option<SegmentFile>,
    retired: Vec<Arc<SegmentFile>>,
    /// Whether segments were retired since the last [`SegmentPool::run_once`].
    has_new_retired: bool,
    /// Whether the last attempt to prepare a segment found too little space.
    is_disk_full: bool,
    /// A fatal error. Once it is set, no segment is prepared until the log is reopened.
    error: Option<FileError>,
    is_stopped: bool,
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
    segment_bytes: u64,
    /// Bytes that must stay free on the disk after a new segment was made.
    reserved_bytes: u64,
    /// The state that the writer and the pool's thread share. The lock is never held during I/O.
    state: Mutex<PoolState>,
    changed: Condvar,
}

impl SegmentPool {
    pub(super) fn new(
        files: Arc<dyn Files>,
        dir: &Path,
        segment_bytes: u64,
        reserved_bytes: u64,
    ) -> Self {
        let (state, changed) = (Mutex::default(), Condvar::new());
        Self { files, dir: dir.to_path_buf(), segment_bytes, reserved_bytes, state, changed }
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

    /// Takes the requested segment if it is ready.
    pub(super) fn take_next(&self) -> NextSegment {
        let mut state = self.state.lock();
        if let Some(error) = &state.error {
            return NextSegment::Failed(error.clone());
        }
        state.ready.take().map_or(NextSegment::Pending, NextSegment::Ready)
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
        if self.state.lock().retired.iter().any(is_unused) {
            return Ok(());
        }
        let free = self.files.space_free(&self.dir).unwrap_or(0);
        let needed = self.segment_bytes.saturating_add(self.reserved_bytes);
        if free < needed { Err((needed, free)) } else { Ok(()) }
    }

    pub(super) fn retired_count(&self) -> usize {
        self.state.lock().retired.len()
    }

    /// Adds a prepared segment that recovery found.
    pub(super) fn put_ready(&self, file: SegmentFile) {
        let mut state = self.state.lock();
        state.requested = None;
        state.ready = Some(file);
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
            if state.is_disk_full && !state.is_stopped {
                self.changed.wait_for(&mut state, Duration::from_millis(FULL_RETRY_MS));
            }
        }
    }

    /// Prepares the requested segment, and removes surplus retired ones.
    pub(super) fn run_once(&self) {
        let requested = {
            let mut state = self.state.lock();
            state.has_new_retired = false;
            state.requested.filter(|_| state.error.is_none())
        };
        if let Some(sequence) = requested {
            let prepared = self.prepare(sequence, self.reserved_bytes);
            let mut state = self.state.lock();
            state.is_disk_full = false;
            match prepared {
                Ok(file) => {
                    state.requested = None;
                    state.ready = Some(file);
                }
                Err(error) if error.error.kind() == io::ErrorKind::StorageFull => {
                    state.is_disk_full = true;
                }
                Err(error) => state.error = Some(error),
            }
        }
        self.remove_surplus();
    }

    /// Prepares the file of a segment. Reuses a retired file if possible. Fails with
    /// [`io::ErrorKind::StorageFull`] if fewer than `reserved_bytes` would stay free.
    pub(super) fn prepare(
        &self,
        sequence: u64,
        reserved_bytes: u64,
    ) -> Result<SegmentFile, FileError> {
        let path = self.dir.join(file_name(sequence));
        while let Some(unused) = self.take_unused() {
            if unused.bytes != self.segment_bytes {
                self.remove(&unused);
                continue;
            }
            let renamed = self.files.rename(&unused.path, &path);
            renamed.map_err(|e| FileError::new("rename", &unused.path, e))?;
            self.sync_dir()?;
            return Ok(SegmentFile::new(&self.dir, sequence, unused.handle, unused.bytes));
        }
        let free =
            self.files.space_free(&self.dir).map_err(|e| FileError::new("stat", &self.dir, e))?;
        if free < self.segment_bytes.saturating_add(reserved_bytes) {
            return Err(FileError::new("fill", path, io::ErrorKind::StorageFull.into()));
        }
        let unfinished = self.dir.join(UNFINISHED_NAME);
        let handle = self.create_filled(&unfinished).map_err(|e| {
            // An incomplete segment would only occupy space.
            let _ = self.files.remove(&unfinished);
            FileError::new("fill", &unfinished, e)
        })?;
        self.files
            .rename(&unfinished, &path)
            .map_err(|e| FileError::new("rename", &unfinished, e))?;
        self.sync_dir()?;
        Ok(SegmentFile::new(&self.dir, sequence, handle, self.segment_bytes))
    }

    /// Writes a segment of zeros. Later writes then need no change to the file's size or block
    /// allocation. This halves the cost of a sync. Direct writes keep the zeros out of the page
    /// cache.
    fn create_filled(&self, path: &Path) -> io::Result<Arc<dyn FileHandle>> {
        match self.files.remove(path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        let handle = self.files.open(path, OpenMode::CreateNew)?;
        let chunk = usize::try_from(self.segment_bytes).unwrap_or(FILL_BYTES).min(FILL_BYTES);
        let mut zeros = FrameBuffer::default();
        zeros.clear(chunk);
        zeros.resize(chunk);
        let output = match self.files.open(path, OpenMode::WriteDirect) {
            Ok(direct) => direct,
            Err(e) if e.kind() == io::ErrorKind::InvalidInput => handle.clone(),
            Err(e) => return Err(e),
        };
        let mut offset = 0;
        while offset < self.segment_bytes {
            if self.state.lock().is_stopped {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let left = usize::try_from(self.segment_bytes - offset).unwrap_or(chunk).min(chunk);
            output.write_durable(zeros.bytes().get(..left).unwrap_or_default(), offset)?;
            offset += left as u64;
        }
        Ok(handle)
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
        while self.retired_count() > SPARES_MAX {
            let Some(unused) = self.take_unused() else { return };
            self.remove(&unused);
        }
    }

    /// Removes a retired file. If the removal fails or a crash undoes it, the next opening of the
    /// log retires the file again.
    fn remove(&self, file: &SegmentFile) {
        let _ = self.files.remove(&file.path);
    }
}
