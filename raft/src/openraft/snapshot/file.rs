//! Snapshots in temporary files.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use switchboard_engine::budget::BackgroundBudget;
use switchboard_engine::fs::{FileHandle, Files, OpenMode, write_paced};

use super::progress::FileProgress;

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
