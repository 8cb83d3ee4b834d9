//! Notices the files that another program takes from an open store:
//!
//! | lost file | remedy |
//! |---|---|
//! | a segment of the log | none: the log refuses all further writes |
//! | a checkpoint or an id file | a new checkpoint |
//! | a body file | a new checkpoint, if the file is still mapped or no longer needed |
//! | the lock file, the disk id, a spare segment, the mapped tail | a new file |

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use super::{CommitMode, Options, checkpointer::RETRY_PAUSE};
use crate::{
    fs::Files,
    log::{FileError, Log},
    shard::{CheckpointError, MappedTail, Shard},
    storage::owner::MAPPED_TAIL_FILE,
    time::Clock,
};

pub(super) struct FileWatch {
    log: Log,
    shard: Arc<Shard>,
    mode: CommitMode,
    files: Arc<dyn Files>,
    dir: PathBuf,
    clock: Arc<dyn Clock>,
    /// Held during a repair.
    repair_lock: Mutex<()>,
    /// The error of the last automatic repair, and the monotonic time of the next attempt.
    failure: Mutex<Option<(Arc<CheckpointError>, Duration)>>,
}

impl std::fmt::Debug for FileWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileWatch")
    }
}

impl FileWatch {
    pub(super) fn new(
        log: Log,
        shard: Arc<Shard>,
        mode: CommitMode,
        dir: &Path,
        options: &Options,
    ) -> Self {
        Self {
            log,
            shard,
            mode,
            files: options.files.clone(),
            dir: dir.to_owned(),
            clock: options.clock.clone(),
            repair_lock: Mutex::new(()),
            failure: Mutex::new(None),
        }
    }

    /// Like [`Self::repair`], but remembers a failure, and pauses after it.
    pub(super) fn run_round(&self) {
        let now = self.clock.monotonic();
        if self.failure.lock().as_ref().is_some_and(|(_, retry_at)| now < *retry_at) {
            self.log.check_files();
        } else if let Err(error) = self.repair() {
            let retry_at = self.clock.monotonic().saturating_add(RETRY_PAUSE);
            *self.failure.lock() = Some((Arc::new(error), retry_at));
        }
    }

    pub(super) fn last_error(&self) -> Option<Arc<CheckpointError>> {
        self.failure.lock().as_ref().map(|(error, _)| Arc::clone(error))
    }

    /// Writes lost files again. A lost segment is no error here, because each write reports it.
    pub(super) fn repair(&self) -> Result<(), CheckpointError> {
        if self.mode == CommitMode::ReadOnly {
            return Ok(());
        }
        let _guard = self.repair_lock.lock();
        self.log.check_files();
        if self.log.has_failed() {
            return Ok(());
        }
        self.log.replace_lost_files().map_err(to_checkpoint_error)?;
        self.shard.rewrite_lost_files()?;
        if self.lacks_mapped_tail() {
            let create =
                || MappedTail::create(&*self.files, &self.dir).map_err(to_checkpoint_error);
            self.shard.replace_mapped_tail(create)?;
        }
        *self.failure.lock() = None;
        Ok(())
    }

    fn lacks_mapped_tail(&self) -> bool {
        let lacks_tail = |names: Vec<String>| !names.iter().any(|name| name == MAPPED_TAIL_FILE);
        self.mode == CommitMode::Mapped && self.files.list(&self.dir).is_ok_and(lacks_tail)
    }
}

fn to_checkpoint_error(fault: FileError) -> CheckpointError {
    io::Error::new(fault.error.kind(), fault).into()
}
