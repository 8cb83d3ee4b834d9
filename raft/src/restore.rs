//! Verifies a backup, and restores a backup into a new data directory that no node uses yet.
//!
//! ```text
//!  backup ─ group by group ─▶ Shard::restore in DIR ─▶ sync ─▶ remove DIR/restoring
//!           (checksummed)      + a vote for the term of its last entry
//! ```
//! Each restored group has one voter, which is the node that will be started on the directory. The
//! cluster gets a new id, and all logs continue at a position that comes from the date. Each group
//! gets a stored vote for the term of its last entry, so that no later entry has a lower term.
//!
//! A marker file is in the directory until everything is durable, and no node starts while it is
//! there. The directory itself is never replaced: it may be a mount point, and keeps its owner.
//!
//! The backup of an embedded store takes the way of [`store_import`].

mod store_import;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirEntry;
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::Membership;
use switchboard_engine::META_GROUP;
use switchboard_engine::backup::{BackupError, BackupReader, Manifest, Part};
use switchboard_engine::fs::{Files, RealFiles};
use switchboard_engine::log::{AppendError, Log, LogOpenError, LogOptions, Record};
use switchboard_engine::owner::{RESTORING_FILE, STORE_GROUP};
use switchboard_engine::{
    Clock as _, GroupId, ImportError, LogId, Position, Restoration, SectionError, Shard,
    ShardOpenError, ShardOptions, ShardStats, StoreOpenError, SystemClock, WrongDirectory,
};

pub use self::store_import::{import_store, restore_store_dir};
use crate::NodeId;
use crate::openraft::codec::{encode_membership, encode_vote};
use crate::openraft::types::RaftVote;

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

/// Reads a whole backup, and checks its structure, its checksums and the state of every group.
///
/// The backup of an embedded store has one group, and zeros for its cluster id and its time.
/// `on_progress` gets the number of bytes read, after each group.
///
/// # Errors
/// See [`VerifyError`]. Damage is reported with its offset.
pub fn verify(
    input: &mut dyn Read,
    on_progress: impl FnMut(u64),
) -> Result<(Manifest, Vec<VerifiedGroup>), VerifyError> {
    verify_with_values(input, on_progress).map(|(manifest, groups, _)| (manifest, groups))
}

/// Like [`verify`], and also counts the values.
///
/// # Errors
/// See [`VerifyError`].
pub fn verify_with_values(
    input: &mut dyn Read,
    mut on_progress: impl FnMut(u64),
) -> Result<(Manifest, Vec<VerifiedGroup>, ValueCounts), VerifyError> {
    let mut magic = Vec::new();
    let peeked = input.take(Shard::EXPORT_MAGIC.len() as u64).read_to_end(&mut magic);
    peeked.map_err(|source| BackupError::from(SectionError::Io { at: 0, source }))?;
    let mut input = magic.chain(input);
    if magic == Shard::EXPORT_MAGIC {
        return store_import::verify_backup(&mut input);
    }
    let mut backup = BackupReader::new(&mut input)?;
    let (mut groups, mut values) = (Vec::new(), ValueCounts::new());
    while let Some(mut reader) = backup.next_part()? {
        let part = reader.part();
        let verified = Shard::verify_export_with_values(part.group, &mut reader);
        if let Some(failure) = reader.take_failure() {
            return Err(failure.into());
        }
        let (header, stats, value_stats) = verified
            .map_err(|source| VerifyError::Group { group: part.group, source: source.into() })?;
        if header.at != Some(part.at) || header.generation != part.generation {
            return Err(VerifyError::StateMismatch { group: part.group });
        }
        on_progress(reader.bytes_read());
        reader.finish()?;
        groups.push(VerifiedGroup { part, stats });
        values.insert(part.group, value_stats.values);
    }
    Ok((backup.manifest().clone(), groups, values))
}

/// Verifies a backup and restores it into a new data directory. Blocks the calling thread.
///
/// `open` returns a reader at the start of the backup. It is called twice.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(
    open: impl FnMut() -> io::Result<Box<dyn Read>>,
    options: &RestoreOptions,
    on_progress: impl FnMut(u64),
) -> Result<RestoredCluster, RestoreError> {
    restore_with_values(open, options, on_progress).map(|(restored, _)| restored)
}

/// Like [`restore`], and also counts the values in the backup.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore_with_values(
    open: impl FnMut() -> io::Result<Box<dyn Read>>,
    options: &RestoreOptions,
    on_progress: impl FnMut(u64),
) -> Result<(RestoredCluster, ValueCounts), RestoreError> {
    restore_with_api_keys(open, options, on_progress, |_| {})
}

/// Like [`restore_with_values`], and calls `on_api_key` with the name of each restored API key.
///
/// # Errors
/// See [`RestoreError`].
#[doc(hidden)]
pub fn restore_with_api_keys(
    mut open: impl FnMut() -> io::Result<Box<dyn Read>>,
    options: &RestoreOptions,
    mut on_progress: impl FnMut(u64),
    mut on_api_key: impl FnMut(&str),
) -> Result<(RestoredCluster, ValueCounts), RestoreError> {
    let dir = &options.data_dir;
    let at = |path: &Path, source| RestoreError::Directory { path: path.to_owned(), source };
    store_import::check_empty_or_interrupted(options)?;
    let (_, groups, values) =
        verify_with_values(&mut open().map_err(|e| at(dir, e))?, &mut on_progress)?;
    let start = choose_start(
        groups.iter().map(|group| group.part),
        options.generation,
        SystemClock.unix_ms(),
    )?;
    let mut input = open().map_err(|error| at(dir, error))?;
    if let [only] = &groups[..]
        && only.part.group == STORE_GROUP
    {
        return store_import::restore_backup(&mut input, only.part, options);
    }
    let mut cluster_id = [0; 16];
    RealFiles.fill_random(&mut cluster_id).map_err(|error| at(dir, error))?;
    let identity = ClusterIdentity { node_id: options.node_id, start, cluster_id };
    // A node may have been started on the directory while the backup was verified.
    check_empty(dir)?;
    create_marker(dir).map_err(|error| at(dir, error))?;
    let files: Arc<dyn Files> = Arc::new(RealFiles);
    let log = Log::open(files.clone(), dir, LogOptions::default())?;
    let manifest = restore_groups(
        &identity,
        &mut input,
        &log,
        &files,
        dir,
        &mut on_progress,
        &mut on_api_key,
    )?;
    remove_marker(dir).map_err(|error| at(dir, error))?;
    Ok((RestoredCluster { manifest, cluster_id, generation: start.generation(), groups }, values))
}

/// Like [`restore`], with the disk, the clock and the id of a simulated node.
///
/// # Errors
/// See [`RestoreError`].
#[cfg(feature = "simulation")]
pub fn restore_node(backup: &[u8], node: &crate::NodeOptions) -> Result<(), RestoreError> {
    let (_, groups) = verify(&mut &backup[..], |_| {})?;
    let start = choose_start(groups.iter().map(|group| group.part), None, node.clock.unix_ms())?;
    let cluster_id = u128::from(start.get()).to_le_bytes();
    let identity = ClusterIdentity { node_id: node.node_id, start, cluster_id };
    let log = Log::open(node.files.clone(), &node.data_dir, node.log.clone())?;
    restore_groups(
        &identity,
        &mut &backup[..],
        &log,
        &node.files,
        &node.data_dir,
        &mut |_| {},
        &mut |_| {},
    )?;
    Ok(())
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

/// Whether a restore into `dir` is running or was interrupted.
pub(crate) fn is_restore_unfinished(dir: &Path) -> bool {
    dir.join(RESTORING_FILE).exists()
}

fn check_empty(dir: &Path) -> Result<(), RestoreError> {
    // A new file system has `lost+found`.
    let is_ignored =
        |entry: io::Result<DirEntry>| entry.is_ok_and(|it| it.file_name() == "lost+found");
    match std::fs::read_dir(dir).map(|mut entries| entries.all(is_ignored)) {
        Ok(false) => Err(RestoreError::NotEmpty { path: dir.to_owned() }),
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(RestoreError::Directory { path: dir.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// Creates the marker durably. A missing directory is created for its owner only.
fn create_marker(dir: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    std::fs::File::create_new(dir.join(RESTORING_FILE))?;
    RealFiles.sync_dir(dir)?;
    RealFiles.sync_dir(&dir.join(".."))
}

fn remove_marker(dir: &Path) -> io::Result<()> {
    RealFiles.sync_dir(dir)?;
    RealFiles.remove(&dir.join(RESTORING_FILE))?;
    RealFiles.sync_dir(dir)
}

/// The values that a restored cluster does not take from the backup.
struct ClusterIdentity {
    node_id: NodeId,
    start: Position,
    cluster_id: [u8; 16],
}

impl ClusterIdentity {
    /// Lets the log start after the checkpoint, as it does after the installation of a snapshot.
    fn begin_log(&self, log: &Log, part: Part) -> Result<(), AppendError> {
        let group = part.group;
        let bytes = encode_vote(&RaftVote::new(part.at.term, self.node_id));
        let upto = LogId::new(part.at.term, self.start.index());
        log.append_wait(vec![Record::Vote { group, bytes }, Record::Purge { group, upto }])
    }

    fn to_restoration(&self) -> Restoration {
        let voters = BTreeSet::from([self.node_id]);
        let membership = Membership::new_with_defaults(vec![voters], []);
        Restoration {
            generation: self.start.generation(),
            membership: encode_membership(&membership),
            cluster_id: self.cluster_id,
        }
    }
}

fn restore_groups(
    identity: &ClusterIdentity,
    input: &mut dyn Read,
    log: &Log,
    files: &Arc<dyn Files>,
    dir: &Path,
    on_progress: &mut dyn FnMut(u64),
    on_api_key: &mut dyn FnMut(&str),
) -> Result<Manifest, RestoreError> {
    let index = identity.start.index();
    let mut backup = BackupReader::new(input).map_err(VerifyError::from)?;
    while let Some(mut reader) = backup.next_part().map_err(VerifyError::from)? {
        let part = reader.part();
        let options = ShardOptions::default();
        let shard = Shard::open(log.clone(), files.clone(), dir, part.group, options)?;
        let restored = shard.restore_at(&mut reader, &identity.to_restoration(), index);
        if let Some(failure) = reader.take_failure() {
            return Err(VerifyError::from(failure).into());
        }
        restored
            .map_err(|source| VerifyError::Group { group: part.group, source: source.into() })?;
        on_progress(reader.bytes_read());
        reader.finish().map_err(VerifyError::from)?;
        identity.begin_log(log, part)?;
        if part.group == META_GROUP {
            shard.meta(|meta| meta.api_keys().for_each(|key| on_api_key(&key.name)));
        }
    }
    let manifest = backup.manifest().clone();
    log.flush()?;
    Ok(manifest)
}
