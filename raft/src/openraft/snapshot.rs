//! Snapshots: exports of a shard, for a replica whose missing entries the leader has already purged.
//!
//! openraft's snapshot is the engine's checkpoint, so nothing is exported when openraft takes a
//! snapshot, but only when a follower needs it. The export has the state of that moment, which may be
//! later than the checkpoint. Its header names its last entry, and the receiver trusts the header.
//!
//! ```text
//!  export ─▶ pipe ─▶ network ─┬─▶ pipe ─▶ import      an empty replica: the data is written once
//!                             └─▶ file ─▶ import      any other: its state is in memory once
//! ```
//!
//! The import deletes what it has read of the file. So either way, the receiver needs [room](room) for
//! the snapshot only once.
//!
//! The export goes into a file for another cell, and for a transport that takes no streams. A file is
//! deleted with its last handle, or when the node is opened. After a failed transfer, both sides keep
//! what they have, so that the next transfer can resume.

mod file;
mod pipe;
mod room;
mod streams;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use switchboard_engine::internal::budget::{BackgroundBudget, Urgency};
use switchboard_engine::internal::fs::{Files, RetryRule};
use switchboard_engine::{
    ExportError, GroupId, LogId,
    internal::{ExportHeader, Shard},
};
use tokio_util::task::TaskTracker;

pub(crate) use self::file::FileProgress;
pub(crate) use self::file::FileStream;
use self::file::{PieceFolder, PieceWriter, TemporaryFile};
use self::pipe::SnapshotPipe;
pub(crate) use self::room::SnapshotRoom;
pub use self::room::{SnapshotObstacle, SnapshotProblem, SnapshotReservation};
use self::streams::{PipeOwner, StreamedImport};
use super::convert::{decode_stored_membership, to_raft};
use super::types::{SnapshotMeta, TypeConfig};
use crate::limits::SNAPSHOT_BUFFER_BYTES;
use crate::tasks;

pub(crate) type RaftSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Name of the directory for snapshot files in a node's data directory.
pub(crate) const SNAPSHOT_DIR: &str = "snapshots";

/// Creates the snapshots of a node, and owns the directory for their files.
#[derive(Clone)]
pub(crate) struct SnapshotDir {
    folder: Arc<PieceFolder>,
    room: Arc<SnapshotRoom>,
    next_number: Arc<AtomicU64>,
    threads: TaskTracker,
    /// The newest streamed import of each group. The lock is held to replace one.
    imports: Arc<Mutex<BTreeMap<GroupId, Weak<SnapshotPipe>>>>,
    /// The groups that are installing a snapshot. The lock is held for one access.
    installing: Arc<Mutex<BTreeSet<GroupId>>>,
}

/// Keeps further snapshots of a group out until it is dropped.
pub(crate) struct SnapshotInstallation<'a> {
    dir: &'a SnapshotDir,
    group: GroupId,
}

impl Drop for SnapshotInstallation<'_> {
    fn drop(&mut self) {
        self.dir.installing.lock().remove(&self.group);
    }
}

impl SnapshotDir {
    /// Creates the directory and deletes files that a crash left in it.
    pub(crate) fn open(
        files: Arc<dyn Files>,
        data_dir: &Path,
        budget: Arc<BackgroundBudget>,
    ) -> io::Result<Self> {
        Ok(Self {
            folder: Arc::new(PieceFolder::open(files, data_dir.join(SNAPSHOT_DIR), budget)?),
            room: Arc::default(),
            next_number: Arc::default(),
            threads: TaskTracker::new(),
            imports: Arc::default(),
            installing: Arc::default(),
        })
    }

    pub(crate) fn room(&self) -> &Arc<SnapshotRoom> {
        &self.room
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

    /// Begins an export that advances as it is read. Errors have the kind `Interrupted`.
    pub(crate) async fn stream(
        &self,
        shard: Arc<Shard>,
        urgency: Urgency,
    ) -> io::Result<SnapshotFile> {
        // Nodes may share their cores or their storage, so an idle receiver pauses if its sender does.
        let receiver_urgency =
            if self.folder.budget.should_yield(urgency) { Urgency::Low } else { urgency };
        let dir = self.clone();
        let start = move || {
            let pipe = streams::start_export(&dir.threads, shard, urgency)?;
            let snapshot = SnapshotFile::new(
                dir.take_number(),
                SnapshotSource::Export(pipe),
                receiver_urgency,
            );
            snapshot.read_meta().map(|_| snapshot)
        };
        let started = tasks::run_or_panic(start).await;
        started.map_err(|error| io::Error::new(io::ErrorKind::Interrupted, error))
    }

    /// Creates an empty file. Writing to it blocks.
    pub(crate) fn create_partial(&self) -> io::Result<PartialSnapshot> {
        self.create_file(SnapshotSource::File, Urgency::Normal)
    }

    fn create_file(
        &self,
        to_source: fn(Arc<TemporaryFile>) -> SnapshotSource,
        urgency: Urgency,
    ) -> io::Result<PartialSnapshot> {
        let (file, writer) = TemporaryFile::create(self.folder.clone())?;
        let file = SnapshotFile::new(self.take_number(), to_source(file), urgency);
        Ok(PartialSnapshot { file, sink: SnapshotSink::File(writer) })
    }

    pub(crate) fn begin_installation(&self, group: GroupId) -> SnapshotInstallation<'_> {
        self.installing.lock().insert(group);
        SnapshotInstallation { dir: self, group }
    }

    /// Begins to receive a snapshot of `shard`. Writing to it blocks.
    pub(crate) fn receive(
        &self,
        shard: &Arc<Shard>,
        urgency: Urgency,
    ) -> io::Result<PartialSnapshot> {
        // An installation that waits for room has left the shard empty. A streamed import would lock
        // it out of the shard, and then wait behind it in openraft.
        if self.installing.lock().contains(&shard.group()) {
            let reason = "an earlier snapshot is being installed, or waits for room on the disk";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, reason));
        }
        // A former leader that hangs would otherwise keep the shard from importing.
        if let Some(earlier) = self.imports.lock().get(&shard.group()).and_then(Weak::upgrade) {
            earlier.fail("a newer snapshot is arriving");
        }
        if shard.applied().is_some() {
            return self.create_file(SnapshotSource::ReceivedFile, urgency);
        }
        let import = StreamedImport::start(&self.threads, Arc::clone(shard), urgency)?;
        let pipe = Arc::clone(&import.pipe.0);
        self.imports.lock().insert(shard.group(), Arc::downgrade(&pipe));
        let file = SnapshotFile::new(self.take_number(), SnapshotSource::Import(import), urgency);
        Ok(PartialSnapshot { file, sink: SnapshotSink::Pipe(pipe) })
    }

    fn take_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits for the threads of streams, which keep the data directory locked. Close all shards first.
    pub(crate) async fn wait_for_streams(&self) {
        self.threads.close();
        self.threads.wait().await;
    }
}

enum SnapshotSink {
    File(PieceWriter),
    Pipe(Arc<SnapshotPipe>),
}

impl Write for SnapshotSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.write(bytes),
            Self::Pipe(pipe) => (&**pipe).write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A snapshot file that is still being written. Dropping it deletes the file.
pub struct PartialSnapshot {
    file: SnapshotFile,
    sink: SnapshotSink,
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
        self.file.size()
    }

    /// Appends bytes. Blocks.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sink.write_all(bytes)
    }

    /// Lets `export` write the whole file. Blocks.
    pub(crate) fn fill(
        mut self,
        export: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let mut writer = BufWriter::with_capacity(SNAPSHOT_BUFFER_BYTES, &mut self.sink);
        export(&mut writer)?;
        writer.flush()?;
        drop(writer);
        Ok(self.finish())
    }

    /// Returns the file. Call this only when the file is complete.
    #[must_use]
    pub fn finish(self) -> SnapshotFile {
        if let SnapshotSink::Pipe(pipe) = &self.sink {
            pipe.complete();
        }
        self.file
    }

    /// Like [`Self::finish`], but also blocks until the received snapshot is synced or loaded.
    #[doc(hidden)]
    pub fn finish_loading(self) -> io::Result<SnapshotFile> {
        // Some disks report a lack of space only at a sync, and drop the bytes. The import would miss
        // them after it has freed the replica's state.
        if let SnapshotSink::File(writer) = &self.sink {
            writer.sync()?;
        }
        let file = self.finish();
        file.read_meta().map(|_| file)
    }
}

/// A complete snapshot file. The file is deleted when its last handle is dropped.
#[derive(Clone)]
pub struct SnapshotFile(Arc<SnapshotContent>);

struct SnapshotContent {
    number: u64,
    source: SnapshotSource,
    urgency: Urgency,
    /// It is read once, because a stream drops its first bytes.
    header: OnceLock<ExportHeader>,
}

enum SnapshotSource {
    File(Arc<TemporaryFile>),
    /// Its import consumes it.
    ReceivedFile(Arc<TemporaryFile>),
    Export(PipeOwner),
    Import(StreamedImport),
}

impl std::fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SnapshotFile({})", self.0.number)
    }
}

impl SnapshotFile {
    fn new(number: u64, source: SnapshotSource, urgency: Urgency) -> Self {
        Self(Arc::new(SnapshotContent { number, source, urgency, header: OnceLock::new() }))
    }

    /// Reads the file from the start.
    pub fn reader(&self) -> io::Result<impl Read + use<>> {
        self.reader_from(0)
    }

    /// Reads the file from byte `offset`.
    pub fn reader_from(&self, offset: u64) -> io::Result<impl Read + use<>> {
        let stream: Box<dyn Read + Send + Sync> = match &self.0.source {
            SnapshotSource::File(file) | SnapshotSource::ReceivedFile(file) => {
                Box::new(file.reader_from(offset))
            }
            SnapshotSource::Export(pipe) => Box::new(pipe.0.reader_from(offset)),
            SnapshotSource::Import(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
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
        self.progress().size()
    }

    pub(crate) fn progress(&self) -> &Arc<FileProgress> {
        match &self.0.source {
            SnapshotSource::File(file) | SnapshotSource::ReceivedFile(file) => &file.progress,
            SnapshotSource::Export(pipe) => &pipe.0.progress,
            SnapshotSource::Import(import) => &import.pipe.0.progress,
        }
    }

    /// The urgency of the receiver's work.
    #[doc(hidden)]
    #[must_use]
    pub fn urgency(&self) -> Urgency {
        self.0.urgency
    }

    /// False if a stream has failed, so that the shard must be exported again.
    pub(crate) fn can_resume(&self) -> bool {
        !matches!(&self.0.source, SnapshotSource::Export(pipe) if pipe.0.check().is_err())
    }

    /// True if the snapshot has taken its disk space on this node while it arrived.
    pub(crate) fn is_received(&self) -> bool {
        matches!(self.0.source, SnapshotSource::ReceivedFile(_) | SnapshotSource::Import(_))
    }

    /// Replaces the state of `shard`. Blocks.
    ///
    /// A received file can be read only once. So its import asks `should_retry` after each failure, and
    /// its error is final. With any other snapshot, the whole call can be repeated.
    pub(crate) fn install(&self, shard: &Shard, should_retry: RetryRule<'_>) -> io::Result<()> {
        let _job = shard.begin_job(self.0.urgency);
        match &self.0.source {
            SnapshotSource::Import(import) => import.adopt(),
            SnapshotSource::ReceivedFile(file) => {
                let pieces = file.drain(should_retry);
                let mut input = BufReader::with_capacity(SNAPSHOT_BUFFER_BYTES, pieces);
                let imported = shard.import_in_place(&mut input, should_retry);
                imported.map_err(|error| io::Error::other(error.to_string()))
            }
            SnapshotSource::File(_) | SnapshotSource::Export(_) => {
                shard.import_in_place(&mut self.reader()?, &|_| false).map_err(io::Error::other)
            }
        }
    }

    /// The last entry in the snapshot, if its header has been read.
    pub(crate) fn known_last_entry(&self) -> Option<LogId> {
        self.0.header.get()?.at
    }

    fn read_header(&self) -> io::Result<&ExportHeader> {
        if let Some(header) = self.0.header.get() {
            return Ok(header);
        }
        let header = match &self.0.source {
            SnapshotSource::Import(import) => import.wait_for_header()?,
            _ => Shard::read_export_header(&mut self.reader()?).map_err(io::Error::other)?,
        };
        Ok(self.0.header.get_or_init(|| header))
    }

    /// The last log id and membership in the file, from its header.
    pub(crate) fn read_meta(&self) -> io::Result<SnapshotMeta> {
        let header = self.read_header()?.clone();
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
