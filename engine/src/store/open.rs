//! Opens, restores and closes an embedded store.
//!
//! A *restore* makes a store of a backup.
//! The file `store-restoring` is there from before the first other file until the restored state is
//! durable. While it exists, only another restore accepts the directory.
//!
//! A *snapshot* opens a store beside the process that writes it, without a lock.
//!
//! ```text
//!   a write moves      mapped tail ─▶ log ─▶ checkpoint
//!   the reader reads   mapped tail ─▶ log ─▶ checkpoint
//! ```
//! A write leaves a place only after it has reached the next one. So the reader misses none. If the writer
//! takes a file away meanwhile, the reader begins again.
//!
//! Rejected alternatives for a snapshot:
//! - A lock or a mark that keeps the reader's files. A reader that hangs would fill the writer's
//!   disk, and keep erased data.
//! - Ask the writer through a socket. A library would have to listen, and a store that hangs could
//!   not be inspected.
//! - Copy all bodies at the opening. The reader would need memory for all that is on the disk.

use std::{
    io::{self, Read, Seek},
    mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    CommitMode, Durability, GROUP, Options, Store, StoreError, StoreOpenError, StoreRestoreError,
    checkpointer::StoreCheckpointer,
    committer::{Committer, wake_channel},
    embedded_directory::EmbeddedDirectory,
    embedded_expiries::EmbeddedExpiries,
    process::OwnerProcess,
    threads::StoreThreads,
    upkeep::StoreUpkeep,
};
use crate::{
    command::{Command, CommandStatus, Init, Reply, RequireFormat, Rules},
    format::FORMAT_NEWEST,
    fs::{Files, OpenMode, ReadOnlyFiles, UnlockedFiles, lacks_space},
    log::{self, FileError, Log, LogOpenError, LogUse, Position, Record, WriterMode, read_disk_id},
    shard::{
        CheckpointError, ExportHeader, ImportError, MappedTail, Restoration, Shard, ShardOptions,
    },
    storage::{
        backup::BackupReader,
        hold_data_dir,
        owner::{
            DirectoryKind, STORE_RESTORING_FILE, list_store_folders, open_log, read_directory_kind,
        },
    },
};

/// A snapshot of a running store is read at most this often, while the writer keeps replacing its files.
const SNAPSHOT_ATTEMPTS_MAX: u32 = 100;

impl Store {
    /// Opens the store in a directory, or creates a new store if there is none. Only one process
    /// can have a store open, and its forked children cannot use it.
    ///
    /// If the store has changed since its last [compaction](Self::compact), and that was over 12 hours
    /// ago, this call compacts it first.
    ///
    /// A store in a format from before the previous release rises to the format of that release. Older
    /// releases cannot open it after that.
    ///
    /// # Errors
    /// See [`StoreOpenError`]. If a file is damaged, the error names the file and the offset.
    /// Damaged files are not repaired.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<Self, StoreOpenError> {
        Self::open_with(dir, options, Durability::Synced)
    }

    /// Like [`Self::open`], with a choice of durability.
    pub fn open_with(
        dir: impl AsRef<Path>,
        options: Options,
        durability: Durability,
    ) -> Result<Self, StoreOpenError> {
        let (files, dir) = hold_data_dir(&options.files, dir.as_ref())?;
        let mode = match durability {
            Durability::Synced => CommitMode::Synced,
            Durability::Mapped => CommitMode::Mapped,
        };
        Self::open_held(&dir, &Options { files, ..options }, mode)
    }

    /// Opens an existing store without changing any file, also after a crash and on a read-only disk.
    /// Several processes can do that at once, while none has the store open for writing. Beside a
    /// writer, use [`Self::open_snapshot`].
    ///
    /// Writes of values fail with [`ValueError::ReadOnly`](crate::ValueError::ReadOnly), and other
    /// changes are refused as [`CommandStatus::Invalid`].
    pub fn open_read_only(
        dir: impl AsRef<Path>,
        mut options: Options,
    ) -> Result<Self, StoreOpenError> {
        let (files, dir) = hold_existing_dir(&options.files, dir.as_ref())?;
        options.files = Arc::new(ReadOnlyFiles(files));
        options.log.writer = WriterMode::Stepped;
        Self::open_held(&dir, &options, CommitMode::ReadOnly)
    }

    fn open_held(dir: &Path, options: &Options, mode: CommitMode) -> Result<Self, StoreOpenError> {
        let accepted = [DirectoryKind::Unused, DirectoryKind::Store];
        let (log, shard) = open_shard(dir, options, mode, &accepted)?;
        Self::start(dir, options, mode, log, &shard)
    }

    pub(super) fn start(
        dir: &Path,
        options: &Options,
        mode: CommitMode,
        log: Log,
        shard: &Arc<Shard>,
    ) -> Result<Self, StoreOpenError> {
        let owner = OwnerProcess::current();
        let owner =
            owner.map_err(|e| LogOpenError::from(FileError::new("watch forks for", dir, e)))?;
        if mode != CommitMode::ReadOnly {
            log.mark_newest_segment().map_err(LogOpenError::from)?;
        }
        let tail =
            if mode == CommitMode::Mapped { create_tail(&*options.files, dir)? } else { None };
        let mode =
            if mode == CommitMode::Mapped && tail.is_none() { CommitMode::Synced } else { mode };
        let has_threads = options.log.writer == WriterMode::Thread;
        let commits = has_threads.then(wake_channel);
        let checkpointer = StoreCheckpointer::new(log.clone(), shard.clone(), options, mode);
        let clock = options.clock.clone();
        let on_queued = commits.as_ref().map(|(wake, _)| wake.clone());
        let committer =
            Committer::new(log, shard.clone(), mode, owner, clock, checkpointer, on_queued);
        let committer = Arc::new(committer);
        let expiries = Arc::new(EmbeddedExpiries::new(committer.clone(), options.clock.clone()));
        let mut store = Self {
            threads: StoreThreads::default(),
            upkeep: StoreUpkeep::new(shard.clone(), committer.clone(), dir, options).into(),
            shard: shard.clone(),
            for_watches: Arc::new(Mutex::new(Some(committer.clone()))),
            directory: EmbeddedDirectory::new(
                committer.clone(),
                options.clock.clone(),
                expiries.clone(),
            ),
            expiries,
            committer: committer.clone(),
            update_turns: Default::default(),
            pooled_reads: Arc::default(),
            files: options.files.clone(),
            dir: dir.to_owned(),
        };
        let no_thread = |e| LogOpenError::from(FileError::new("start a thread for", dir, e));
        if let Some(tail) = tail {
            let on_open = if has_threads {
                Some(store.threads.start_closing_entries(shard.clone()).map_err(no_thread)?)
            } else {
                None
            };
            shard.start_mapped_writes(tail, on_open);
        }
        if !shard.is_initialized() {
            store.initialize(&*options.files, options.rules)?;
            store.upkeep.mark_as_compacted();
        } else if mode != CommitMode::ReadOnly {
            committer.rise_if_room()?;
            store.upkeep.compact_if_overdue();
        }
        committer.checkpointer.catch_up();
        committer.note_memory_use();
        store.directory.sweep_at_open();
        if let Some(channel) = commits {
            store.threads.start_commits(committer, channel).map_err(no_thread)?;
            store.threads.start_upkeep(store.upkeep.clone()).map_err(no_thread)?;
        }
        Ok(store)
    }

    /// Initializes a new store. One entry has both commands, so no crash leaves it in an old format.
    fn initialize(&self, files: &dyn Files, rules: Rules) -> Result<(), StoreOpenError> {
        let mut dedup_key = [0; 16];
        files.fill_random(&mut dedup_key).map_err(StoreOpenError::Random)?;
        let init = Init { generation: 0, dedup_key, rules };
        let format = RequireFormat::new(FORMAT_NEWEST);
        let commands = vec![Command::Init(init), Command::RequireFormat(format)];
        match self.committer.commit(commands)?.as_slice() {
            [Reply::Done(CommandStatus::Ok), Reply::Done(CommandStatus::Ok)] => Ok(()),
            _ => Err(StoreOpenError::Rules),
        }
    }

    /// Makes all writes durable, and unlocks the directory. Dropping the store does the same, but
    /// cannot report an error.
    ///
    /// # Errors
    /// If a write or a sync has failed, also earlier in the background. With [`Durability::Mapped`],
    /// the last writes may then not survive a power cut. Also if another program has removed or
    /// shortened a file that cannot be written again.
    pub fn close(mut self) -> Result<(), StoreError> {
        self.committer.check_usable()?;
        let repaired = self.stop_writing();
        self.sync()?;
        repaired?;
        Ok(self.shard.check_body_files()?)
    }

    /// In a forked child, keeps the parts of the store from being dropped. They would wait for
    /// threads that the child does not have, and write to the files of the parent.
    fn abandon(&mut self) {
        mem::forget(mem::take(&mut self.threads));
        mem::forget(Arc::clone(&self.upkeep));
        self.committer.log.close_inherited_lock();
    }

    /// Fails if a lost file cannot be written again. A second call does nothing.
    fn stop_writing(&mut self) -> Result<(), CheckpointError> {
        if self.for_watches.lock().take().is_none() {
            return Ok(());
        }
        self.committer.note_memory_use();
        self.directory.close();
        self.expiries.close();
        let repaired = self.upkeep.file_watch.repair();
        self.committer.checkpointer.cancel_unless_overdue();
        self.threads.stop();
        // Calls can still be queued if their futures were dropped.
        self.committer.commit_queued();
        self.shard.end_mapped_writes();
        repaired
    }

    /// Creates a store from a backup, in a directory that has none. New versions, epochs and seqs are
    /// higher than all of the store that was backed up, and of the stores that were restored before.
    /// This assumes correct clocks, and an average of less than 32,000 log entries a second.
    ///
    /// If the restore fails or is interrupted, [`Self::open`] refuses the directory. Call this
    /// function again.
    pub fn restore(
        dir: impl AsRef<Path>,
        options: Options,
        mut backup: impl Read + Seek,
    ) -> Result<Self, StoreRestoreError> {
        let start = backup.stream_position()?;
        if BackupReader::new(&mut backup).is_ok() {
            return Err(StoreRestoreError::ClusterBackup);
        }
        backup.seek(io::SeekFrom::Start(start))?;
        let ExportHeader { generation, at, .. } = Shard::read_export_header(&mut backup)?;
        let last = Position::new(generation, at.map_or(0, |it| it.index), u16::MAX);
        let next = last.and_then(|it| Position::after_restore(it, options.clock.unix_ms()));
        let asked = generation.saturating_add(1);
        let next = next.ok_or(ImportError::Generation { found: generation, asked })?;
        backup.seek(io::SeekFrom::Start(start))?;
        let created = options.files.create_marked_dir(dir.as_ref(), STORE_RESTORING_FILE);
        created.map_err(describe_failure("create", dir.as_ref()))?;
        let held = hold_data_dir(&options.files, dir.as_ref());
        let (files, dir) = held.map_err(StoreOpenError::from)?;
        let options = Options { files, ..options };
        let accepted = [DirectoryKind::UnfinishedStoreRestore];
        let opened = begin_restore(&options.files, &dir)
            .and_then(|()| open_shard(&dir, &options, CommitMode::Synced, &accepted));
        let (log, shard) = opened.map_err(|error| match error.wrong_directory() {
            Some(wrong) if wrong.found == DirectoryKind::Store => {
                StoreRestoreError::NotEmpty(dir.clone())
            }
            _ => error.into(),
        })?;
        let generation = next.generation();
        let restoration = Restoration { generation, membership: Bytes::new(), cluster_id: [0; 16] };
        shard.restore_at(&mut backup, &restoration, next.index())?;
        finish_restore(&*options.files, &dir)?;
        drop((log, shard));
        Ok(Self::open(dir, options)?)
    }

    /// Opens a store that another process may be writing, as of one moment. It has all writes that
    /// had returned before this call, and gets no later ones. Its values still expire.
    ///
    /// It takes no lock and changes no file, so the writer never waits for it. It needs as much memory as
    /// the writer. Writes are refused as after [`Self::open_read_only`].
    ///
    /// Its [`directory`](Self::directory) shows who was connected, without the names of the gateways.
    /// After a crash of the writer, it shows those sessions until the store is opened again.
    ///
    /// Messages and values above 4 KiB are read from the files. If the writer has reused such a file,
    /// the read fails with [`FetchError::SnapshotOutdated`](crate::FetchError::SnapshotOutdated): open
    /// the snapshot again. Drop it soon, because it can keep removed files on the disk.
    ///
    /// ```
    /// use switchboard_engine::{Options, Store};
    ///
    /// let dir = tempfile::tempdir()?;
    /// let store = Store::open(&dir, Options::default())?;
    /// store.put("cart", "tea", None)?;
    /// let snapshot = Store::open_snapshot(&dir, Options::default())?;
    /// store.delete("cart")?;
    /// assert_eq!(snapshot.get("cart")?.as_deref(), Some(&b"tea"[..]));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open_snapshot(
        dir: impl AsRef<Path>,
        mut options: Options,
    ) -> Result<Self, StoreOpenError> {
        let (files, dir) = hold_existing_dir(&options.files, dir.as_ref())?;
        options.log.writer = WriterMode::Stepped;
        let mut attempts = 0;
        loop {
            let names_before = list_replaceable_files(&*files, &dir);
            let unlocked = Arc::new(UnlockedFiles::new(files.clone()));
            options.files = unlocked.clone();
            let error = match Self::try_open_snapshot(&dir, &options) {
                Err(error) if error.wrong_directory().is_none() => error,
                opened => return opened,
            };
            // Only an error that the writer cannot have caused is damage.
            if !unlocked.has_met_reuse() && list_replaceable_files(&*files, &dir) == names_before {
                return Err(error);
            }
            attempts += 1;
            if attempts == SNAPSHOT_ATTEMPTS_MAX {
                return Err(explain_busy_writer(dir));
            }
        }
    }

    fn try_open_snapshot(dir: &Path, options: &Options) -> Result<Self, StoreOpenError> {
        let Options { files, log, .. } = options;
        let mapped_tail = MappedTail::read(&**files, dir)?;
        let accepted = [DirectoryKind::Store];
        let log = open_log::<StoreOpenError>(LogUse::Snapshot, files, dir, log.clone(), &accepted)?;
        let shard = load_shard(files, dir, &log, LogUse::Snapshot, mapped_tail)?;
        let snapshot = Self::start(dir, options, CommitMode::ReadOnly, log, &shard)?;
        if !snapshot.committer.log.was_closed_by_writer() {
            snapshot.committer.listeners.assume_remote_connections();
        }
        Ok(snapshot)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if self.is_forked() {
            return self.abandon();
        }
        let _ = self.stop_writing();
    }
}

/// Like [`hold_data_dir`], but creates nothing.
fn hold_existing_dir(
    files: &Arc<dyn Files>,
    dir: &Path,
) -> Result<(Arc<dyn Files>, PathBuf), LogOpenError> {
    if read_disk_id(&**files, dir)?.is_none() {
        let what = "a store that is opened read-only must exist".to_owned();
        return Err(LogOpenError::Missing { dir: dir.to_owned(), file: dir.join("disk-id"), what });
    }
    hold_data_dir(files, dir)
}

/// Returns `None` if the disk is full. The store then syncs each write.
fn create_tail(files: &dyn Files, dir: &Path) -> Result<Option<MappedTail>, LogOpenError> {
    match MappedTail::create(files, dir) {
        Err(fault) if lacks_space(&fault.error) => Ok(None),
        created => Ok(Some(created?)),
    }
}

fn open_shard(
    dir: &Path,
    options: &Options,
    mode: CommitMode,
    accepted: &[DirectoryKind],
) -> Result<(Log, Arc<Shard>), StoreOpenError> {
    let files = &options.files;
    let log_use = if mode == CommitMode::ReadOnly { LogUse::ReadOnly } else { LogUse::Store };
    let log = open_log::<StoreOpenError>(log_use, files, dir, options.log.clone(), accepted)?;
    let shard = load_shard(files, dir, &log, log_use, MappedTail::read(&**files, dir)?)?;
    Ok((log, shard))
}

/// Appends the entries that only the mapped tail has, and then loads the state.
fn load_shard(
    files: &Arc<dyn Files>,
    dir: &Path,
    log: &Log,
    log_use: LogUse,
    mapped_tail: Option<Vec<u8>>,
) -> Result<Arc<Shard>, StoreOpenError> {
    let writes = log_use.writes();
    let first = log.group_state(GROUP).last.map_or(1, |last| last.index + 1);
    if let Some(bytes) = mapped_tail {
        for (index, payload) in (first..).zip(MappedTail::decode_entries(bytes, dir, log, first)?) {
            log.append_admitted(vec![Shard::build_entry(GROUP, index, payload)])?;
        }
        if writes {
            log.append_wait(Vec::new())?;
            MappedTail::remove(&**files, dir).map_err(LogOpenError::from)?;
        }
    }
    // After a crash, the `Committed` record of the last entry may be missing. Every durable entry is
    // committed, because no other process writes this log.
    let state = log.group_state(GROUP);
    if state.committed < state.last
        && let Some(log_id) = state.last
    {
        log.append_wait(vec![Record::Committed { group: GROUP, log_id }])?;
    }
    let shard_options = ShardOptions { purge_after_checkpoint: true };
    let shard = Shard::open(log.clone(), Arc::clone(files), dir, GROUP, shard_options)?;
    // After a restore, the log has to begin behind the restored state.
    if writes
        && state.last.is_none()
        && let Some(upto) = shard.applied()
    {
        log.append_wait(vec![Record::Purge { group: GROUP, upto }])?;
    }
    Ok(Arc::new(shard))
}

/// Marks the directory, or empties it if an earlier restore has marked it.
fn begin_restore(files: &Arc<dyn Files>, dir: &Path) -> Result<(), StoreOpenError> {
    let accepted = [DirectoryKind::Unused, DirectoryKind::UnfinishedStoreRestore];
    // Locking creates a file, and a refusal must change nothing.
    read_directory_kind(&**files, dir)?.require(dir, &accepted)?;
    let _lock = log::create_and_lock(&**files, dir)?;
    let kind = DirectoryKind::read_locked(&**files, dir)?;
    kind.require(dir, &accepted)?;
    if kind == DirectoryKind::Unused {
        let created = files.open(&dir.join(STORE_RESTORING_FILE), OpenMode::CreateNew);
        created.map_err(describe_failure("begin the restore in", dir))?;
    }
    files.sync_dir(dir).map_err(describe_failure("sync", dir))?;
    // The log goes last, because a directory with a checkpoint and no log is refused.
    Shard::remove_files(files, dir, GROUP).map_err(describe_failure("empty", dir))?;
    Ok(log::remove_log(&**files, dir)?)
}

fn finish_restore(files: &dyn Files, dir: &Path) -> Result<(), StoreOpenError> {
    let removed = files.remove(&dir.join(STORE_RESTORING_FILE)).and_then(|()| files.sync_dir(dir));
    removed.map_err(describe_failure("finish the restore in", dir))
}

fn describe_failure(action: &'static str, dir: &Path) -> impl FnOnce(io::Error) -> StoreOpenError {
    move |error| LogOpenError::from(FileError::new(action, dir, error)).into()
}

/// The writer gives each new file a new name, so the result changes whenever it replaces one.
fn list_replaceable_files(files: &dyn Files, dir: &Path) -> Vec<Vec<String>> {
    list_store_folders(dir).iter().map(|folder| files.list(folder).unwrap_or_default()).collect()
}

fn explain_busy_writer(dir: PathBuf) -> StoreOpenError {
    let reason = format!(
        "the writer has replaced files during each of {SNAPSHOT_ATTEMPTS_MAX} attempts: try again"
    );
    let error = io::Error::new(io::ErrorKind::ResourceBusy, reason);
    LogOpenError::from(FileError::new("open a snapshot of", dir, error)).into()
}
