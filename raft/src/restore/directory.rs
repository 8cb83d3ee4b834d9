//! Writes the restored groups of one node.
//!
//! A marker file is in the directory until everything is durable, and no node starts while it is
//! there. The directory itself is never replaced: it may be a mount point, and keeps its owner.

use std::fs::DirEntry;
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use switchboard_engine::internal::backup::PartReader;
use switchboard_engine::internal::fs::{Files, RealFiles};
use switchboard_engine::internal::owner::RESTORING_FILE;
use switchboard_engine::{
    GroupId,
    internal::{Restoration, Shard, ShardOptions},
};
use switchboard_engine::{
    LogOptions,
    internal::log::{Log, Record},
};

use super::{RestoreError, VerifyError};
use crate::NodeId;
use crate::openraft::codec::encode_vote;
use crate::openraft::types::RaftVote;

/// The data directory of a node that has not started yet.
pub(super) struct NodeDirectory {
    pub(super) node_id: NodeId,
    pub(super) log: Log,
    pub(super) files: Arc<dyn Files>,
    pub(super) path: PathBuf,
}

impl NodeDirectory {
    pub(super) fn open(
        node_id: NodeId,
        files: Arc<dyn Files>,
        path: &Path,
        options: LogOptions,
    ) -> Result<Self, RestoreError> {
        let log = Log::open(files.clone(), path, options)?;
        Ok(Self { node_id, log, files, path: path.to_owned() })
    }

    pub(super) fn open_shard(&self, group: GroupId) -> Result<Shard, RestoreError> {
        let options = ShardOptions::default();
        Ok(Shard::open(self.log.clone(), self.files.clone(), &self.path, group, options)?)
    }

    /// Writes the checkpoint of a group, at the log index `index`.
    pub(super) fn restore_state(
        &self,
        group: GroupId,
        export: &mut dyn Read,
        restoration: &Restoration,
        index: u64,
    ) -> Result<Shard, RestoreError> {
        let shard = self.open_shard(group)?;
        let restored = shard.restore_at(export, restoration, index);
        restored.map_err(|source| VerifyError::Group { group, source: source.into() })?;
        Ok(shard)
    }

    /// Creates the replica of one part of a backup, and frees its memory again.
    pub(super) fn restore_part(
        &self,
        reader: &mut PartReader<'_, '_>,
        restoration: &Restoration,
        index: u64,
    ) -> Result<(), RestoreError> {
        let group = reader.part().group;
        let restored = self.restore_state(group, reader, restoration, index);
        if let Some(failure) = reader.take_failure() {
            return Err(VerifyError::from(failure).into());
        }
        self.begin_log(&restored?)
    }

    /// Lets the log start after the checkpoint, as it does after the installation of a snapshot. The
    /// vote keeps later entries from having a lower term.
    pub(super) fn begin_log(&self, shard: &Shard) -> Result<(), RestoreError> {
        let group = shard.group();
        let upto = shard.applied().unwrap_or_default();
        let bytes = encode_vote(&RaftVote::new(upto.term, self.node_id));
        let records = vec![Record::Vote { group, bytes }, Record::Purge { group, upto }];
        Ok(self.log.append_wait(records)?)
    }
}

/// Whether a restore into `dir` is running or was interrupted.
pub(crate) fn is_restore_unfinished(files: &dyn Files, dir: &Path) -> bool {
    files.list(dir).is_ok_and(|names| names.iter().any(|name| name == RESTORING_FILE))
}

/// Checks that a directory is missing or empty, as a restore needs it.
///
/// # Errors
/// If it has files, or cannot be read.
#[doc(hidden)]
pub fn check_empty(dir: &Path) -> Result<(), RestoreError> {
    // A new file system has `lost+found`.
    let is_ignored =
        |entry: io::Result<DirEntry>| entry.is_ok_and(|it| it.file_name() == "lost+found");
    match std::fs::read_dir(dir).map(|mut entries| entries.all(is_ignored)) {
        Ok(false) => Err(RestoreError::NotEmpty { path: dir.to_owned() }),
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(RestoreError::in_directory(dir, source))
        }
        Err(_) if dir.is_symlink() => {
            let source = io::Error::other("the target of this link does not exist");
            Err(RestoreError::in_directory(dir, source))
        }
        _ => Ok(()),
    }
}

/// Creates the marker durably. A missing directory is created for its owner only.
pub(super) fn create_marker(dir: &Path) -> Result<(), RestoreError> {
    let create = || {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        std::fs::File::create_new(dir.join(RESTORING_FILE))?;
        RealFiles.sync_dir(dir)?;
        RealFiles.sync_dir(&dir.join(".."))
    };
    create().map_err(|source| RestoreError::in_directory(dir, source))
}

pub(super) fn remove_marker(dir: &Path) -> Result<(), RestoreError> {
    let remove = || {
        RealFiles.sync_dir(dir)?;
        RealFiles.remove(&dir.join(RESTORING_FILE))?;
        RealFiles.sync_dir(dir)
    };
    remove().map_err(|source| RestoreError::in_directory(dir, source))
}
