//! Snapshot files: exports of a shard, for a replica whose missing entries the leader has already
//! purged.
//!
//! openraft's snapshot is the engine's checkpoint, so no file is written when openraft takes a
//! snapshot. The shard is exported to a file only when a follower needs it. The export streams the
//! state as it is at the time of the export, with bodies and checksums, and never holds the whole
//! state in memory. The file may therefore contain later entries than the checkpoint. The file's
//! header names the last entry in the file, and the receiver trusts the header.
//!
//! Snapshot files are temporary at the sender and at the receiver. A file is deleted when its last
//! handle is dropped. Files that remain after a crash are deleted when the node is opened. After a
//! failed transfer, the sender keeps the file, and the receiver keeps the part that it has received
//! ([`PartialSnapshot`]), so that the next transfer can resume.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use switchboard_engine::fs::{FileHandle, Files, OpenMode, free_paced};
use switchboard_engine::{ExportError, Shard};

use super::convert::{decode_stored_membership, to_raft};
use super::types::{SnapshotMeta, TypeConfig};
use crate::limits::{SNAPSHOT_BUFFER_BYTES, SNAPSHOT_FREED_AT_ONCE_BYTES, SNAPSHOT_SYNC_BYTES};
use crate::tasks;

pub(crate) type RaftSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Name of the directory for snapshot files in a node's data directory.
pub(crate) const SNAPSHOT_DIR: &str = "snapshots";
const SUFFIX: &str = ".snapshot";

/// Operators and other programs may keep files of their own in a folder with so common a name.
fn is_snapshot_name(name: &str) -> bool {
    name.strip_suffix(SUFFIX)
        .is_some_and(|number| number.len() >= 8 && number.parse::<u64>().is_ok())
}

/// The directory for snapshot files.
#[derive(Clone)]
pub(crate) struct SnapshotDir {
    files: Arc<dyn Files>,
    dir: PathBuf,
    next_number: Arc<AtomicU64>,
}

impl SnapshotDir {
    /// Creates the directory and deletes files that a crash left in it.
    pub(crate) fn open(files: Arc<dyn Files>, data_dir: &Path) -> io::Result<Self> {
        let dir = data_dir.join(SNAPSHOT_DIR);
        files.create_dir_all(&dir)?;
        for name in files.list(&dir)?.into_iter().filter(|name| is_snapshot_name(name)) {
            files.remove(&dir.join(name))?;
        }
        Ok(Self { files, dir, next_number: Arc::default() })
    }

    /// Exports a shard to a new file, on a thread that may block. `on_created` gets the progress of
    /// the file before the export begins.
    pub(crate) async fn export(
        &self,
        shard: Arc<Shard>,
        on_created: impl FnOnce(Arc<FileProgress>) + Send + 'static,
    ) -> io::Result<SnapshotFile> {
        let dir = self.clone();
        let keep_kind = |error| match error {
            ExportError::Write(error) => error,
            // A damaged replica hands the lead over, so the group must not stop.
            error @ ExportError::Message(_) => io::Error::new(io::ErrorKind::Interrupted, error),
            error => io::Error::other(error),
        };
        let export = move || {
            let partial = dir.create_partial()?;
            on_created(partial.file.progress().clone());
            partial.fill(|writer| shard.export(writer).map_err(keep_kind))
        };
        tasks::run_blocking(export).await.map_err(io::Error::other)?
    }

    /// Creates an empty file. Writing to it blocks.
    pub(crate) fn create_partial(&self) -> io::Result<PartialSnapshot> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let (files, path) = (self.files.clone(), self.dir.join(format!("{number:08}{SUFFIX}")));
        let handle = files.open(&path, OpenMode::CreateNew)?;
        let writer = FileStream::new(handle);
        let progress = writer.progress.clone();
        let file = SnapshotFile(Arc::new(TemporaryFile { files, path, number, progress }));
        Ok(PartialSnapshot { file, writer })
    }
}

/// How far a snapshot file is written, and where it was last read. It may outlive the file.
#[derive(Debug, Default)]
pub(crate) struct FileProgress {
    written_bytes: AtomicU64,
    read_bytes: AtomicU64,
}

impl FileProgress {
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }
}

/// A snapshot file that is still being written. Dropping it deletes the file.
pub struct PartialSnapshot {
    file: SnapshotFile,
    writer: FileStream,
}

impl std::fmt::Debug for PartialSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartialSnapshot").field("file", &self.file).finish_non_exhaustive()
    }
}

impl PartialSnapshot {
    /// Bytes written so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.writer.position
    }

    /// Appends bytes. Blocks.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.write_all(bytes)
    }

    /// Lets `export` write the whole file. Blocks.
    pub(crate) fn fill(
        mut self,
        export: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let mut writer = BufWriter::with_capacity(SNAPSHOT_BUFFER_BYTES, &mut self.writer);
        export(&mut writer)?;
        writer.flush()?;
        drop(writer);
        Ok(self.finish())
    }

    /// Returns the file. Call this only when the file is complete.
    #[must_use]
    pub fn finish(self) -> SnapshotFile {
        self.file
    }
}

/// A complete snapshot file. The file is deleted when its last handle is dropped.
#[derive(Clone, Debug)]
pub struct SnapshotFile(Arc<TemporaryFile>);

impl SnapshotFile {
    /// Reads the file from the start.
    pub fn reader(&self) -> io::Result<impl Read + use<>> {
        self.reader_from(0)
    }

    /// Reads the file from byte `offset`.
    pub fn reader_from(&self, offset: u64) -> io::Result<impl Read + use<>> {
        let handle = self.0.files.open(&self.0.path, OpenMode::Read)?;
        let stream = FileStream { handle, position: offset, progress: self.progress().clone() };
        Ok(BufReader::with_capacity(SNAPSHOT_BUFFER_BYTES, stream))
    }

    /// A number that is unique among the snapshot files since the node was opened.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.0.number
    }

    /// The length of the file.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.progress().written_bytes()
    }

    pub(crate) fn progress(&self) -> &Arc<FileProgress> {
        &self.0.progress
    }

    /// The last log id and membership in the file, from its header.
    pub(crate) fn read_meta(&self) -> io::Result<SnapshotMeta> {
        let header = Shard::read_export_header(&mut self.reader()?).map_err(io::Error::other)?;
        Ok(SnapshotMeta {
            last_log_id: header.at.map(to_raft),
            last_membership: decode_stored_membership(header.membership)
                .map_err(io::Error::other)?,
        })
    }
}

/// Drops handles on a thread that may block, because a slow disk would hold up an event loop.
pub(crate) async fn delete_files(files: impl IntoIterator<Item = SnapshotFile>) {
    let files = Vec::from_iter(files);
    if !files.is_empty() {
        drop(tasks::run_independent(move || drop(files)).await);
    }
}

/// Deletes its file when dropped.
struct TemporaryFile {
    files: Arc<dyn Files>,
    path: PathBuf,
    number: u64,
    progress: Arc<FileProgress>,
}

impl std::fmt::Debug for TemporaryFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // This may run on an event loop. The space of a file is not freed while it has an open handle.
        let is_large = self.progress.written_bytes() > SNAPSHOT_FREED_AT_ONCE_BYTES;
        let handle = is_large.then(|| self.files.open(&self.path, OpenMode::Write));
        if let Err(error) = self.files.remove(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "snapshot file not deleted");
        }
        if let Some(Ok(handle)) = handle {
            // Without a thread, the handle is closed here, which frees the space too.
            let thread = std::thread::Builder::new().name("snapshot-free".into());
            let _ = thread.spawn(move || free_paced(&*handle));
        }
    }
}

/// The data of a snapshot, which openraft passes on without reading it.
pub(crate) enum SnapshotData {
    /// The shard itself. It is exported only when it has to be sent.
    Live { shard: Arc<Shard>, dir: SnapshotDir },
    /// A file that a leader sent.
    File(SnapshotFile),
}

impl SnapshotData {
    /// Returns a file that can be sent or imported. Exports the shard first if the snapshot is
    /// `Live`.
    pub(crate) async fn into_file(self) -> io::Result<SnapshotFile> {
        match self {
            Self::File(file) => Ok(file),
            Self::Live { shard, dir } => dir.export(shard, drop).await,
        }
    }
}

/// Sequential reads and writes on a file handle.
pub(crate) struct FileStream {
    handle: Arc<dyn FileHandle>,
    position: u64,
    progress: Arc<FileProgress>,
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
        self.progress.read_bytes.store(self.position, Ordering::Relaxed);
        Ok(read)
    }
}

impl Write for FileStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.handle.write_at(bytes, self.position)?;
        let end = self.position + bytes.len() as u64;
        if end / SNAPSHOT_SYNC_BYTES > self.position / SNAPSHOT_SYNC_BYTES {
            self.handle.sync_data()?;
        }
        self.position = end;
        self.progress.written_bytes.store(end, Ordering::Relaxed);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::fs::RealFiles;

    use super::*;

    #[test]
    fn a_large_file_loses_its_name_at_once_and_its_space_in_the_background() {
        let data_dir = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::open(Arc::new(RealFiles), data_dir.path()).unwrap();
        let mut partial = dir.create_partial().unwrap();
        partial.write(&vec![0; SNAPSHOT_FREED_AT_ONCE_BYTES as usize + 1]).unwrap();
        let path = partial.file.0.path.clone();
        let observer = std::fs::File::open(&path).unwrap();
        drop(partial);
        assert!(!path.exists());
        while observer.metadata().unwrap().len() > 0 {
            std::thread::yield_now();
        }
    }
}
