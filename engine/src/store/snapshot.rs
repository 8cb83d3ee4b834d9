//! Opens a store beside the process that writes it, without a lock (`docs/design/storage.md`).
//!
//! ```text
//!   a write moves      mapped tail ─▶ log ─▶ checkpoint
//!   the reader reads   mapped tail ─▶ log ─▶ checkpoint
//! ```
//! A write leaves a place only after it has reached the next one. So the reader misses none. If the writer
//! takes a file away meanwhile, the reader begins again.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    CommitMode, Options, Store, StoreOpenError,
    open::{hold_existing_dir, load_shard},
};
use crate::{
    fs::{Files, UnlockedFiles},
    limits::SNAPSHOT_ATTEMPTS_MAX,
    log::{FileError, LogOpenError, LogUse, WriterMode},
    shard::MappedTail,
    storage::owner::{DirectoryKind, list_store_folders, open_log},
};

impl Store {
    /// Opens a store that another process may be writing, as of one moment. It has all writes that
    /// had returned before this call, and gets no later ones. Its values still expire.
    ///
    /// It takes no lock and changes no file, so the writer never waits for it. It needs as much memory as
    /// the writer. Writes are refused as after [`Self::open_read_only`].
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
        Self::start(dir, options, CommitMode::ReadOnly, log, &shard)
    }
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
