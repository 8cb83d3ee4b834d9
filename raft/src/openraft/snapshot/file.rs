//! Snapshots in temporary files, and their progress, for the status and for noticing a stall.

use std::{
    io::{self, Read, Write},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use switchboard_engine::internal::{
    budget::BackgroundBudget,
    fs::{FileHandle, Files, OpenMode, write_paced},
};

/// Deletes its file when dropped.
pub(super) struct TemporaryFile {
    pub(super) files: Arc<dyn Files>,
    pub(super) path: PathBuf,
    pub(super) budget: Arc<BackgroundBudget>,
    pub(super) progress: Arc<FileProgress>,
}

impl TemporaryFile {
    pub(super) fn reader_from(&self, position: u64) -> io::Result<FileStream> {
        let handle = self.files.open(&self.path, OpenMode::Read)?;
        Ok(FileStream { handle, position, progress: self.progress.clone() })
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        let held = self.budget.hold_file(&*self.files, &self.path);
        if let Err(error) = self.files.remove(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "snapshot file not deleted");
        }
        if let Some(file) = held {
            self.budget.free_later(file);
        }
    }
}

/// Sequential reads and writes on a file handle.
pub(crate) struct FileStream {
    handle: Arc<dyn FileHandle>,
    position: u64,
    pub(super) progress: Arc<FileProgress>,
}

impl FileStream {
    pub(crate) fn new(handle: Arc<dyn FileHandle>) -> Self {
        Self { handle, position: 0, progress: Arc::default() }
    }
}

impl Read for FileStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.handle.read_at(bytes, self.position)?;
        self.position += read as u64;
        self.progress.note_read(self.position);
        Ok(read)
    }
}

impl Write for FileStream {
    /// Syncs in pieces, although a snapshot need not be durable. Otherwise the system would write
    /// gigabytes at once, and the log's syncs would wait for them.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write_paced(&*self.handle, bytes, self.position)?;
        self.position += bytes.len() as u64;
        self.progress.note_written(self.position);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// How far a snapshot is written, and where it was last read. It may outlive the snapshot.
#[derive(Debug, Default)]
pub(crate) struct FileProgress {
    written_bytes: AtomicU64,
    read_bytes: AtomicU64,
    /// An estimate of the size while a stream is exported, and otherwise 0.
    expected_bytes: AtomicU64,
}

impl FileProgress {
    pub(super) fn expecting(bytes: u64) -> Self {
        Self { expected_bytes: bytes.max(1).into(), ..Self::default() }
    }

    /// The size in bytes. An unfinished stream gives an estimate, which is above its bytes so far.
    pub(crate) fn size(&self) -> u64 {
        match self.expected_bytes.load(Relaxed) {
            0 => self.written_bytes.load(Relaxed),
            expected => expected.max(self.written_bytes.load(Relaxed) + 1),
        }
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Relaxed)
    }

    pub(super) fn note_written(&self, end: u64) {
        self.written_bytes.store(end, Relaxed);
    }

    pub(super) fn note_read(&self, end: u64) {
        self.read_bytes.store(end, Relaxed);
    }

    pub(super) fn note_complete(&self) {
        self.expected_bytes.store(0, Relaxed);
    }
}
