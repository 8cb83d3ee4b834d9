//! Makes an embedded store of a backup.
//!
//! The file `store-restoring` is there from before the first other file until the restored state is
//! durable. While it exists, only another restore accepts the directory.

use std::{
    io::{self, Read, Seek},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;

use super::{
    CommitMode, GROUP, Options, Store, StoreOpenError, StoreRestoreError, open::open_shard,
};
use crate::{
    ExportHeader, ImportError, Position, Restoration, Shard,
    fs::{Files, OpenMode},
    hold_data_dir,
    log::{self, FileError, LogOpenError},
    storage::{
        backup::BackupReader,
        owner::{DirectoryKind, STORE_RESTORING_FILE},
    },
};

impl Store {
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
}

/// Marks the directory, or empties it if an earlier restore has marked it.
fn begin_restore(files: &Arc<dyn Files>, dir: &Path) -> Result<(), StoreOpenError> {
    let accepted = [DirectoryKind::Unused, DirectoryKind::UnfinishedStoreRestore];
    // Locking creates a file, and a refusal must change nothing.
    DirectoryKind::read(&**files, dir)?.require(dir, &accepted)?;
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
