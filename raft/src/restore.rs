//! Verifies a backup, and restores a backup into new data directories that no node uses yet.
//!
//! ```text
//!  backup ─ group by group ─▶ Shard::restore in DIR ─▶ sync ─▶ remove DIR/restoring
//!           (checksummed)      + a vote for the term of its last entry
//! ```
//! The cluster gets a new id, and all logs continue at a position that comes from the date. In a
//! restore onto one node, that node is the only voter of each group.
//!
//! | module | contents |
//! |---|---|
//! | `contents` | reads and verifies a whole backup |
//! | `directory` | writes the directory of one node |
//! | `cluster` | writes the directories of several nodes |
//! | `store_import` | takes the backup or the directory of an embedded store |

mod cluster;
mod contents;
mod directory;
mod store_import;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::Membership;
use switchboard_engine::internal::backup::{BackupError, BackupReader, Manifest, Part};
use switchboard_engine::internal::fs::{Files, RealFiles};
use switchboard_engine::internal::owner::STORE_GROUP;
use switchboard_engine::{AppendError, LogOpenError, LogOptions};
use switchboard_engine::{
    Clock as _, GroupId, ImportError, ShardOpenError, ShardStats, StoreOpenError, SystemClock,
    WrongDirectory,
    internal::{Position, Restoration},
};

pub use self::cluster::{ClusterLayout, RestoredNode, restore_cluster};
pub use self::contents::{BackupContents, GroupSize};
pub use self::directory::check_empty;
pub(crate) use self::directory::is_restore_unfinished;
use self::directory::{NodeDirectory, create_marker, remove_marker};
pub use self::store_import::{import_store, restore_store_dir};
use crate::NodeId;
use crate::openraft::codec::encode_membership;

/// Why a backup is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The backup cannot be read, or is damaged.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The state of a group cannot be loaded.
    #[error("state of group {group} is invalid: {source}")]
    Group {
        /// The group.
        group: GroupId,
        /// The reason.
        source: Box<ImportError>,
    },
    /// A group's last entry or generation differs from what the backup declares.
    #[error("state of group {group} does not match the backup's description of it")]
    StateMismatch {
        /// The group.
        group: GroupId,
    },
}

/// Why a backup was not restored. No node starts on what was written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The data directory contains files.
    #[error("{} is not empty: restore the backup into a new or empty directory", path.display())]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The directory cannot be created, read or synced.
    #[error("{}: {source}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The error of the file system.
        source: io::Error,
    },
    /// The backup is invalid.
    #[error(transparent)]
    Verify(#[from] VerifyError),
    /// A log cannot be created.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// A group cannot be opened.
    #[error(transparent)]
    Shard(#[from] ShardOpenError),
    /// The log cannot be written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The source of an import is not an embedded store, or its target is not for a node.
    #[error(transparent)]
    WrongDirectory(#[from] WrongDirectory),
    /// The embedded store cannot be read.
    #[error(transparent)]
    Store(Box<StoreOpenError>),
    /// The data of the embedded store cannot be written to the data directory.
    #[error(transparent)]
    Import(Box<ImportError>),
    /// The data directory lies inside the embedded store, which its user will remove.
    #[error("{} lies inside the `Store`: choose a directory beside it", path.display())]
    InsideSource {
        /// The data directory.
        path: PathBuf,
    },
    /// The embedded store was used after an interrupted attempt to found a cluster from it.
    #[error(
        "{} has changed since an unfinished cluster took its data: start all nodes on empty \
         directories", path.display()
    )]
    StoreChanged {
        /// The directory of the store.
        path: PathBuf,
    },
    /// A file system is too small for the directories that it would get.
    #[error(
        "the disk of {} has {} MiB free, and the restore needs {} MiB there", path.display(),
        free_bytes >> 20, needed_bytes.div_ceil(1 << 20)
    )]
    NoSpace {
        /// The first directory on that file system.
        path: PathBuf,
        /// An estimate for all directories on it.
        needed_bytes: u64,
        /// Its free space.
        free_bytes: u64,
    },
    /// The backup of an embedded store cannot be restored onto several nodes.
    #[error(
        "the backup is that of an embedded store, which has one shard: restore it onto one node, \
         and let that node found the cluster"
    )]
    NotCluster,
    /// The meta group of the backup does not take the new nodes, their replicas or their API keys.
    #[error("the new nodes cannot be recorded: {reason}")]
    Layout {
        /// What was refused.
        reason: String,
    },
}

impl RestoreError {
    fn in_directory(path: &Path, source: io::Error) -> Self {
        Self::Directory { path: path.to_owned(), source }
    }
}

/// Where and how to restore a backup.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The data directory to create. It must be missing or empty.
    pub data_dir: PathBuf,
    /// The node that will be started on the data directory.
    pub node_id: NodeId,
    /// The generation of all new positions, above the highest one in the backup. Default: that of
    /// `Position::after_restore`.
    pub generation: Option<u8>,
}

/// A group in a verified backup.
#[derive(Clone, Debug)]
pub struct VerifiedGroup {
    /// The group and its last entry.
    pub part: Part,
    /// Counts of what the group contains.
    pub stats: ShardStats,
}

/// A restored cluster.
#[derive(Clone, Debug)]
pub struct RestoredCluster {
    /// The backup's manifest.
    pub manifest: Manifest,
    /// The id of the new cluster. All zeros for an embedded store, whose cluster is founded later.
    pub cluster_id: [u8; 16],
    /// The generation of all new positions.
    pub generation: u8,
    /// All groups.
    pub groups: Vec<VerifiedGroup>,
}

/// The number of values in each group of a backup.
pub type ValueCounts = BTreeMap<GroupId, u64>;

/// Verifies a backup and restores it into a new data directory. Blocks the calling thread.
///
/// `open` returns a reader at the start of the backup. It is called twice.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(
    mut open: impl FnMut() -> io::Result<Box<dyn Read>>,
    options: &RestoreOptions,
    mut on_progress: impl FnMut(u64),
) -> Result<(RestoredCluster, BackupContents), RestoreError> {
    let dir = &options.data_dir;
    let failed = |source| RestoreError::in_directory(dir, source);
    store_import::check_empty_or_interrupted(options)?;
    let contents = BackupContents::read(&mut open().map_err(failed)?, &mut on_progress)?;
    let start = choose_start(contents.parts(), options.generation, SystemClock.unix_ms())?;
    let mut input = open().map_err(failed)?;
    if let [only] = &contents.groups[..]
        && only.part.group == STORE_GROUP
    {
        let (restored, _) = store_import::restore_backup(&mut input, only.part, options)?;
        return Ok((restored, contents));
    }
    let identity = ClusterIdentity::with_random_id(start).map_err(failed)?;
    // A node may have been started on the directory while the backup was verified.
    check_empty(dir)?;
    create_marker(dir)?;
    let files: Arc<dyn Files> = Arc::new(RealFiles);
    let directory = NodeDirectory::open(options.node_id, files, dir, LogOptions::default())?;
    restore_all_groups(&identity, &mut input, &directory, &mut on_progress)?;
    remove_marker(dir)?;
    Ok((identity.describe_cluster(&contents), contents))
}

/// Like [`restore`], with the disk, the clock and the id of a simulated node.
///
/// # Errors
/// See [`RestoreError`].
#[cfg(feature = "simulation")]
pub fn restore_node(backup: &[u8], node: &crate::NodeOptions) -> Result<(), RestoreError> {
    let contents = BackupContents::read(&mut &backup[..], |_| {})?;
    let start = choose_start(contents.parts(), None, node.clock.unix_ms())?;
    let identity = ClusterIdentity { start, cluster_id: u128::from(start.get()).to_le_bytes() };
    let directory =
        NodeDirectory::open(node.node_id, node.files.clone(), &node.data_dir, node.log.clone())?;
    restore_all_groups(&identity, &mut &backup[..], &directory, &mut |_| {})
}

/// The position after which the logs of all groups continue.
fn choose_start(
    parts: impl IntoIterator<Item = Part>,
    generation: Option<u8>,
    unix_ms: u64,
) -> Result<Position, VerifyError> {
    let ends = parts.into_iter().map(|part| (part.generation, part.at.index, part.group));
    let (found, index, group) = ends.max().unwrap_or_default();
    let last = Position::new(found, index, u16::MAX);
    let dated = last.and_then(|last| Position::after_restore(last, unix_ms));
    let start = match generation {
        Some(asked) if asked > found => dated.and_then(|it| Position::new(asked, it.index(), 0)),
        Some(_) => None,
        None => dated,
    };
    let asked = generation.unwrap_or(found.saturating_add(1));
    start.ok_or(VerifyError::Group {
        group,
        source: ImportError::Generation { found, asked }.into(),
    })
}

/// The values that a restored cluster does not take from the backup.
struct ClusterIdentity {
    start: Position,
    cluster_id: [u8; 16],
}

impl ClusterIdentity {
    fn with_random_id(start: Position) -> io::Result<Self> {
        let mut cluster_id = [0; 16];
        RealFiles.fill_random(&mut cluster_id)?;
        Ok(Self { start, cluster_id })
    }

    /// The `members` that are no `voters` are learners.
    fn to_restoration(&self, voters: &[NodeId], members: &[NodeId]) -> Restoration {
        let voters = BTreeSet::from_iter(voters.iter().copied());
        let membership = Membership::new_with_defaults(vec![voters], members.iter().copied());
        Restoration {
            generation: self.start.generation(),
            membership: encode_membership(&membership),
            cluster_id: self.cluster_id,
        }
    }

    fn describe_cluster(&self, contents: &BackupContents) -> RestoredCluster {
        RestoredCluster {
            manifest: contents.manifest.clone(),
            cluster_id: self.cluster_id,
            generation: self.start.generation(),
            groups: contents.groups.clone(),
        }
    }
}

fn restore_all_groups(
    identity: &ClusterIdentity,
    input: &mut dyn Read,
    directory: &NodeDirectory,
    on_progress: &mut dyn FnMut(u64),
) -> Result<(), RestoreError> {
    let restoration = identity.to_restoration(&[directory.node_id], &[]);
    let mut backup = BackupReader::new(input).map_err(VerifyError::from)?;
    while let Some(mut reader) = backup.next_part().map_err(VerifyError::from)? {
        directory.restore_part(&mut reader, &restoration, identity.start.index())?;
        on_progress(reader.bytes_read());
        reader.finish().map_err(VerifyError::from)?;
    }
    Ok(directory.log.flush()?)
}
