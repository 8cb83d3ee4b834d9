//! Who owns a data directory: an embedded store or a node.
//!
//! Both use the same files, and each would destroy the data of the other. The log tells them apart:
//! a replica stores a vote before it accepts a command, and an embedded store never votes. That
//! holds for every release, and no copy of a directory can lose it.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use thiserror::Error;

use super::checkpoint;
use crate::{
    fs::{Files, ReadOnlyFiles},
    log::{
        self, FileError, GroupId, GroupStates, Log, LogOpenError, LogOptions, LogUse, WriterMode,
        group_of_shard,
    },
};

/// The only group of an embedded store.
pub const STORE_GROUP: GroupId = group_of_shard(0);
/// An empty file that exists while a backup is restored into the directory of a node.
pub const RESTORING_FILE: &str = "restoring";
/// An empty file that exists while a backup is restored into the directory of an embedded store.
pub(crate) const STORE_RESTORING_FILE: &str = "store-restoring";
/// A file that exists while a node has the only copy of a shard that it took from an embedded store.
pub const IMPORT_FILE: &str = "store-import";
/// The folder in which a node marks its new replicas, beginning at its first start.
pub const NEW_REPLICAS_DIR: &str = "newcomers";
/// The file in which a node keeps the members of its cluster.
const MEMBERS_FILE: &str = "peers.json";
pub(crate) const MAPPED_TAIL_FILE: &str = "mapped.tail";

/// What a data directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DirectoryKind {
    /// The directory is missing, or has no data of Switchboard.
    Unused,
    /// An embedded [`Store`](crate::Store).
    Store,
    /// A node that has not founded or joined a cluster yet.
    NewNode,
    /// A node of a cluster: a `ReplicatedStore`, `switchboard store` or `switchboard dev`.
    Node,
    /// The restore of a node is running or was interrupted.
    UnfinishedRestore,
    /// A [`Store::restore`](crate::Store::restore) is running, has failed or was interrupted.
    UnfinishedStoreRestore,
}

/// A directory holds something else than the call needs. Nothing in it was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{} {}", .dir.display(), .found.explain())]
#[non_exhaustive]
pub struct WrongDirectory {
    /// The directory.
    pub dir: PathBuf,
    /// What the directory holds.
    pub found: DirectoryKind,
}

impl DirectoryKind {
    /// Like [`read_directory_kind`], for a caller that has locked the directory.
    pub(crate) fn read_locked(files: &dyn Files, dir: &Path) -> Result<Self, LogOpenError> {
        // A repeated restore first removes the old files, so the log may be incomplete.
        if list_if_present(files, dir)?.iter().any(|name| name == STORE_RESTORING_FILE) {
            return Ok(Self::UnfinishedStoreRestore);
        }
        Self::from_log(files, dir, &log::read_group_states(files, dir)?)
    }

    /// Checks that this kind, which was found in `dir`, is one of `accepted`.
    pub fn require(self, dir: &Path, accepted: &[Self]) -> Result<(), WrongDirectory> {
        if accepted.contains(&self) {
            return Ok(());
        }
        Err(WrongDirectory { dir: dir.to_owned(), found: self })
    }

    fn from_log(files: &dyn Files, dir: &Path, groups: &GroupStates) -> Result<Self, LogOpenError> {
        let names = list_if_present(files, dir)?;
        let has_file = |wanted: &str| names.iter().any(|name| name == wanted);
        let shard = groups.get(&STORE_GROUP).cloned().unwrap_or_default();
        // Entry 0 is the first membership of a Raft group, which precedes its first vote.
        let has_commands = shard.last.is_some_and(|last| last.index > 0);
        let is_checkpoint = |name: &String| name.ends_with(checkpoint::SUFFIX);

        Ok(if has_file(RESTORING_FILE) {
            Self::UnfinishedRestore
        } else if has_file(STORE_RESTORING_FILE) {
            Self::UnfinishedStoreRestore
        } else if has_commands && shard.vote.is_none() {
            // A node of release 0.4.0 may have left its own files beside those of the store.
            Self::Store
        } else if has_file(MEMBERS_FILE) || groups.keys().any(|group| *group != STORE_GROUP) {
            Self::Node
        } else if shard.vote.is_some() || has_file(IMPORT_FILE) {
            Self::NewNode
        } else if has_file(MAPPED_TAIL_FILE)
            || list_if_present(files, &dir.join("checkpoints"))?.iter().any(is_checkpoint)
        {
            // The store was killed before its first entry reached the log.
            Self::Store
        } else if list_if_present(files, &dir.join(NEW_REPLICAS_DIR))?.is_empty() {
            Self::Unused
        } else {
            Self::NewNode
        })
    }

    fn explain(self) -> &'static str {
        match self {
            Self::Unused => "holds no store: check the path, and that its disk is mounted",
            Self::Store => {
                "belongs to an embedded store: open it with `Store::open`. To take its data into a \
                 cluster, give the node another directory, and pass this one to \
                 `ClusterOptions::grow_from` or `switchboard backup restore`"
            }
            Self::NewNode | Self::Node => {
                "belongs to a node of a cluster: open it with `ReplicatedStore::start` or \
                 `switchboard store`"
            }
            Self::UnfinishedRestore => {
                "holds the unfinished restore of a node: wait for it, or empty the directory and \
                 repeat `switchboard backup restore`"
            }
            Self::UnfinishedStoreRestore => {
                "holds the unfinished restore of an embedded store: call `Store::restore` again"
            }
        }
    }
}

/// Finds out what a directory holds. Reads its whole log, and changes nothing.
///
/// # Errors
/// If the log is damaged, or open for writing.
pub fn read_directory_kind(files: &dyn Files, dir: &Path) -> Result<DirectoryKind, LogOpenError> {
    let _lock = Log::lock_for_reading(files, dir)?;
    DirectoryKind::read_locked(files, dir)
}

/// Opens the log of a node, if its directory is of an `accepted` kind.
pub fn open_node_log<E: From<LogOpenError> + From<WrongDirectory>>(
    files: &Arc<dyn Files>,
    dir: &Path,
    options: LogOptions,
    accepted: &[DirectoryKind],
) -> Result<Log, E> {
    open_log(LogUse::Node, files, dir, options, accepted)
}

/// Opens the log of a stopped node without changing any file.
pub fn open_node_log_read_only<E: From<LogOpenError> + From<WrongDirectory>>(
    files: &Arc<dyn Files>,
    dir: &Path,
) -> Result<Log, E> {
    read_directory_kind(&**files, dir)?.require(dir, &[DirectoryKind::Node])?;
    let files: Arc<dyn Files> = Arc::new(ReadOnlyFiles(Arc::clone(files)));
    let options = LogOptions { writer: WriterMode::Stepped, ..LogOptions::default() };
    open_log(LogUse::ReadOnly, &files, dir, options, &[DirectoryKind::Node])
}

/// Checks the kind while the directory is locked, and before the first write.
pub(crate) fn open_log<E: From<LogOpenError> + From<WrongDirectory>>(
    log_use: LogUse,
    files: &Arc<dyn Files>,
    dir: &Path,
    options: LogOptions,
    accepted: &[DirectoryKind],
) -> Result<Log, E> {
    Log::open_for(log_use, Arc::clone(files), dir, options, &|groups| {
        Ok(DirectoryKind::from_log(&**files, dir, groups)?.require(dir, accepted)?)
    })
}

/// The directory of an embedded store, and all its folders that have files.
pub(crate) fn list_store_folders(dir: &Path) -> [PathBuf; 4] {
    let group = STORE_GROUP.to_string();
    [
        dir.to_owned(),
        dir.join("checkpoints"),
        dir.join("bodies").join(&group),
        dir.join("ids").join(group),
    ]
}

fn list_if_present(files: &dyn Files, dir: &Path) -> Result<Vec<String>, FileError> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match files.list(dir) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
        names => names.map_err(|error| FileError::new("list", dir, error)),
    }
}
