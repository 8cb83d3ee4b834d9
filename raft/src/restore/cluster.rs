//! Restores a backup into the directories of several nodes, which then start as a whole cluster.
//!
//! ```text
//!  check the space ─▶ create the logs, which gives the disk ids ─▶ the meta group, on every node
//!      ─▶ one pass over the backup for each copy of the shards ─▶ remove all markers
//! ```
//! All replicas of a group begin with the same state at the same log index, so none needs a snapshot.
//! The meta group gets its nodes and its placement by the commands that found a cluster. These exist in
//! every format, so the format stays that of the backup.
//!
//! Rejected alternatives:
//! - Write everything again through the API. Old messages would get new seqs, so every device would
//!   show its mailbox twice.
//! - Restore onto one node, and then rebalance. That node needs the memory of the whole cluster.
//! - Run a restore on each node. Each node needs the whole file. All must agree on the cluster's
//!   id, the generation and each other's disks.
//! - Load the backup into a running cluster. It would serve, and pass health checks, while it has
//!   only a part of the data.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use switchboard_engine::LogOptions;
use switchboard_engine::internal::backup::BackupReader;
use switchboard_engine::internal::fs::{Files as _, RealFiles};
use switchboard_engine::{
    Clock as _, CommandStatus, GroupId, LogId, SystemClock,
    internal::{
        AddApiKey, Command, EntryBuilder, EntryPayload, META_GROUP, MetaState, NodeInfo, NodeState,
        Reply, SetNode, SetNodeState, SetPlacement, Shard,
    },
};

use super::contents::BackupContents;
use super::directory::{NodeDirectory, check_empty, create_marker, remove_marker};
use super::{ClusterIdentity, RestoreError, RestoredCluster, VerifyError, choose_start};
use crate::NodeId;
use crate::limits::SEGMENT_BYTES_MIN;

/// A new log has an active segment and prepares the next ones.
const LOG_BYTES: u64 = 3 * SEGMENT_BYTES_MIN;
/// The folders of a replica, the last blocks of its files, and its frames in the log.
const REPLICA_OVERHEAD_BYTES: u64 = 64 << 10;
/// A checkpoint also has the locations of messages and values. They add at most one byte in this many.
const LOCATIONS_DIVISOR: u64 = 4;

/// Writes the cluster's id and its members into a directory, for the transport of that node.
type SaveMembers = fn(&Path, [u8; 16], &[NodeInfo]) -> io::Result<()>;

/// A node of the restored cluster.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct RestoredNode {
    /// The id with which the node will start.
    pub node_id: NodeId,
    /// Where the other nodes reach it.
    pub address: String,
    /// Empty if unknown.
    pub zone: String,
    /// The directory to create. It must be missing or empty.
    pub data_dir: PathBuf,
}

/// The nodes of a restored cluster, and their replicas.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ClusterLayout {
    /// Sorted by id.
    pub nodes: Vec<RestoredNode>,
    /// The other nodes are learners of the meta group.
    pub meta_voters: Vec<NodeId>,
    /// The nodes of each shard, by its group.
    pub replicas: BTreeMap<GroupId, Vec<NodeId>>,
    /// API keys that the cluster gets in addition to those of the backup.
    pub added_api_keys: Vec<AddApiKey>,
}

impl ClusterLayout {
    /// The groups of the shards that a node has a replica of.
    pub fn groups_on(&self, node: NodeId) -> impl Iterator<Item = GroupId> {
        self.replicas.iter().filter(move |(_, nodes)| nodes.contains(&node)).map(|(id, _)| *id)
    }

    fn estimate_disk_bytes(&self, node: NodeId, contents: &BackupContents) -> u64 {
        let groups = || self.groups_on(node).chain([META_GROUP]);
        let file_bytes = contents.sum_sizes(groups()).file_bytes;
        let overhead_bytes = groups().count() as u64 * REPLICA_OVERHEAD_BYTES;
        LOG_BYTES + file_bytes + file_bytes / LOCATIONS_DIVISOR + overhead_bytes
    }
}

/// Writes the directory of each node, with one shard in memory at a time. Blocks the calling thread.
///
/// `open` returns a reader at the start of the backup that has the `contents`.
///
/// # Errors
/// See [`RestoreError`].
#[doc(hidden)]
pub fn restore_cluster(
    open: &mut dyn FnMut() -> io::Result<Box<dyn Read>>,
    contents: &BackupContents,
    layout: &ClusterLayout,
    generation: Option<u8>,
    save_members: SaveMembers,
) -> Result<RestoredCluster, RestoreError> {
    let meta = contents.meta.as_ref().ok_or(RestoreError::NotCluster)?;
    let no_nodes = || RestoreError::Layout { reason: "no node is given".to_owned() };
    let first_dir = &layout.nodes.first().ok_or_else(no_nodes)?.data_dir;
    let failed = |source| RestoreError::in_directory(first_dir, source);
    let start = choose_start(contents.parts(), generation, SystemClock.unix_ms())?;
    let identity = ClusterIdentity::with_random_id(start).map_err(failed)?;

    let directories = create_directories(contents, layout)?;
    let mut members = Vec::new();
    for node in &layout.nodes {
        let disk_id = directories[&node.node_id].log.disk_id();
        members.push(NodeInfo { node_id: node.node_id, address: node.address.clone(), disk_id });
    }
    let commands = list_founding_commands(meta, layout, &members);
    let member_ids = Vec::from_iter(directories.keys().copied());
    let restoration = identity.to_restoration(&layout.meta_voters, &member_ids);
    for directory in directories.values() {
        let export = &mut &contents.meta_export[..];
        let shard = directory.restore_state(META_GROUP, export, &restoration, start.index())?;
        apply_durably(&shard, &commands)?;
        directory.begin_log(&shard)?;
        let saved = save_members(&directory.path, identity.cluster_id, &members);
        saved.map_err(|source| RestoreError::in_directory(&directory.path, source))?;
    }

    let copies = layout.replicas.values().map(Vec::len).max().unwrap_or(0);
    for copy in 0..copies {
        let mut input = open().map_err(failed)?;
        restore_copy(&identity, &mut input, contents, layout, &directories, copy)?;
    }
    for directory in directories.values() {
        directory.log.flush()?;
    }
    drop(directories);
    for node in &layout.nodes {
        remove_marker(&node.data_dir)?;
    }
    Ok(identity.describe_cluster(contents))
}

/// Changes no file unless all directories are empty and have the space.
fn create_directories(
    contents: &BackupContents,
    layout: &ClusterLayout,
) -> Result<BTreeMap<NodeId, NodeDirectory>, RestoreError> {
    let mut needs = Vec::new();
    let mut real_paths = BTreeSet::new();
    for node in &layout.nodes {
        check_empty(&node.data_dir)?;
        if node.data_dir.canonicalize().is_ok_and(|path| !real_paths.insert(path)) {
            let source = io::Error::other("another node has the same directory");
            return Err(RestoreError::in_directory(&node.data_dir, source));
        }
        needs.push((node.data_dir.as_path(), layout.estimate_disk_bytes(node.node_id, contents)));
    }
    check_space(&needs)?;
    // Small segments keep a directory quick to copy. Its node continues with its own size.
    let options = LogOptions { segment_bytes: SEGMENT_BYTES_MIN, ..LogOptions::default() };
    let mut directories = BTreeMap::new();
    for RestoredNode { node_id, data_dir, .. } in &layout.nodes {
        create_marker(data_dir)?;
        let opened = NodeDirectory::open(*node_id, Arc::new(RealFiles), data_dir, options.clone());
        directories.insert(*node_id, opened?);
    }
    Ok(directories)
}

/// `needs` has the bytes for each directory. Directories on one file system share its space.
fn check_space(needs: &[(&Path, u64)]) -> Result<(), RestoreError> {
    let mut by_device = BTreeMap::new();
    for &(dir, bytes) in needs {
        let (device, free_bytes) =
            measure_file_system(dir).map_err(|source| RestoreError::in_directory(dir, source))?;
        let (_, _, needed_bytes) = by_device.entry(device).or_insert((dir, free_bytes, 0_u64));
        *needed_bytes = needed_bytes.saturating_add(bytes);
    }
    for (dir, free_bytes, needed_bytes) in by_device.into_values() {
        if needed_bytes > free_bytes {
            return Err(RestoreError::NoSpace { path: dir.to_owned(), needed_bytes, free_bytes });
        }
    }
    Ok(())
}

/// The device on which `dir` is or would be created, and its free bytes.
fn measure_file_system(dir: &Path) -> io::Result<(u64, u64)> {
    let dir = std::path::absolute(dir)?;
    let existing = dir.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(&dir);
    Ok((existing.metadata()?.dev(), RealFiles.space_free(existing)?))
}

fn list_founding_commands(
    meta: &MetaState,
    layout: &ClusterLayout,
    members: &[NodeInfo],
) -> Vec<Command> {
    let mut commands = Vec::new();
    for NodeInfo { node_id, address, disk_id } in members.iter().cloned() {
        commands.push(Command::SetNode(SetNode { node_id, address, disk_id }));
    }
    for node in layout.nodes.iter().filter(|node| !node.zone.is_empty()) {
        let zone = node.zone.clone();
        let role = SetNodeState { node_id: node.node_id, state: NodeState::Active, zone };
        commands.push(Command::SetNodeState(role));
    }
    for (shard, group) in meta.shard_groups() {
        if let Some(replicas) = layout.replicas.get(&group).cloned() {
            commands.push(Command::SetPlacement(SetPlacement { shard, replicas }));
        }
    }
    commands.extend(layout.added_api_keys.iter().cloned().map(Command::AddApiKey));
    commands
}

/// Applies `commands` as the next entry, in which no time passes, and takes a checkpoint.
fn apply_durably(shard: &Shard, commands: &[Command]) -> Result<(), RestoreError> {
    let refused = |reason: String| RestoreError::Layout { reason };
    let mut entry = EntryBuilder::new(shard.log_time_ms());
    for command in commands {
        entry.push(command).map_err(|error| refused(error.to_string()))?;
    }
    let last = shard.applied().unwrap_or_default();
    let at = LogId::new(last.term, last.index + 1);
    let applied = shard.apply(at, &EntryPayload::Commands(entry.finish()));
    let replies = applied.map_err(|error| refused(error.to_string()))?;
    for (command, reply) in commands.iter().zip(replies) {
        if !matches!(reply, Reply::Done(CommandStatus::Ok)) {
            return Err(refused(format!("{command:?} is answered with {reply:?}")));
        }
    }
    shard.checkpoint().map_err(|error| RestoreError::Import(Box::new(error.into())))?;
    Ok(())
}

/// Gives each shard its replica with the number `copy`.
fn restore_copy(
    identity: &ClusterIdentity,
    input: &mut dyn Read,
    contents: &BackupContents,
    layout: &ClusterLayout,
    directories: &BTreeMap<NodeId, NodeDirectory>,
    copy: usize,
) -> Result<(), RestoreError> {
    let mut backup = BackupReader::new(input).map_err(VerifyError::from)?;
    let is_same_backup = *backup.manifest() == contents.manifest;
    let mut verified_parts = contents.parts();
    while let Some(mut reader) = backup.next_part().map_err(VerifyError::from)? {
        let part = reader.part();
        // If the file was replaced between two passes, the replicas would differ.
        if !is_same_backup || verified_parts.next() != Some(part) {
            return Err(VerifyError::StateMismatch { group: part.group }.into());
        }
        let voters = layout.replicas.get(&part.group).map_or(&[][..], Vec::as_slice);
        match voters.get(copy).and_then(|node| directories.get(node)) {
            Some(directory) => {
                let restoration = identity.to_restoration(voters, &[]);
                directory.restore_part(&mut reader, &restoration, identity.start.index())?;
            }
            // `finish` reports a failure of this read.
            None => drop(io::copy(&mut reader, &mut io::sink())),
        }
        reader.finish().map_err(VerifyError::from)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_on_one_disk_share_its_space() {
        let out = tempfile::tempdir().unwrap();
        let first = out.path().join("new/node-1");
        let second = out.path().join("new/node-2");
        assert!(check_space(&[(&first, 1), (&second, 1)]).is_ok());
        let refused = check_space(&[(&first, 1 << 60), (&second, 1 << 60)]);
        assert!(
            matches!(refused, Err(RestoreError::NoSpace { needed_bytes, .. }) if needed_bytes == 1 << 61)
        );
    }
}
