//! Imports an embedded store into the directory of a new node.
//!
//! ```text
//!  Store, read-only ─▶ export ─▶ shard 0 of the node ─▶ the node founds a cluster of one shard
//!         or its backup ──┘                             ─▶ the other nodes get a snapshot
//! ```
//! Unlike a restored cluster, the directory has no meta group. So the node founds its cluster like any
//! new node, alone or with peers. Until then the shard is only a copy, and another import replaces it.

use std::io::{self, Read};
use std::path::Path;

use switchboard_engine::internal::log::{Log, Record};
use switchboard_engine::internal::owner::{STORE_GROUP, open_node_log};
use switchboard_engine::internal::{
    backup::{Manifest, Part},
    owner::read_directory_kind,
};
use switchboard_engine::{
    DirectoryKind, ImportError, Options, Store,
    internal::{ExportHeader, Shard},
};

use super::directory::{NodeDirectory, check_empty};
use super::{
    ClusterIdentity, RestoreError, RestoreOptions, RestoredCluster, ValueCounts, VerifiedGroup,
    VerifyError, choose_start,
};
use crate::local_node::{ImportMark, NodeOptions};
use crate::openraft::snapshot::SnapshotDir;

/// The id of a cluster that is not founded yet.
const NO_CLUSTER: [u8; 16] = [0; 16];
/// What an empty directory can have while its log is created, which ends with the disk id.
const FILES_BEFORE_DISK_ID: [&str; 5] =
    ["lost+found", "lock", "spare.tmp", "0000000000000001.log", "disk-id.tmp"];

/// Copies the closed [`Store`] in `source` into the directory of `node`, unless that belongs to a cluster
/// already. Changes nothing in `source`, and is safe to repeat. Blocks the calling thread.
///
/// # Errors
/// See [`RestoreError`].
pub fn import_store(source: &Path, node: &NodeOptions) -> Result<(), RestoreError> {
    use DirectoryKind::{NewNode, Node, Unused};
    let target = read_directory_kind(&*node.files, &node.data_dir)?;
    target.require(&node.data_dir, &[Unused, NewNode, Node])?;
    let imported = ImportMark::read(node)?.import_id();
    if target == Node && imported.is_none() {
        return Ok(());
    }
    if imported.is_some() && read_directory_kind(&*node.files, source)? == Unused {
        return Ok(());
    }
    let store = open_store(source, node)?;
    if target != Node {
        return copy_store(store, node, None).map(drop);
    }
    // The founding was interrupted, and other nodes may have the shard already.
    if imported == Some(store.state_hash().1) {
        return Ok(());
    }
    Err(RestoreError::StoreChanged { path: source.to_owned() })
}

/// Like [`restore`](crate::restore()), from the directory of a closed [`Store`].
///
/// # Errors
/// See [`RestoreError`].
pub fn restore_store_dir(
    source: &Path,
    options: &RestoreOptions,
) -> Result<(RestoredCluster, ValueCounts), RestoreError> {
    check_empty_or_interrupted(options)?;
    let node = node_options(options);
    copy_store(open_store(source, &node)?, &node, options.generation)
}

/// Restores a verified backup whose only group is `part`.
pub(super) fn restore_backup(
    input: &mut dyn Read,
    part: Part,
    options: &RestoreOptions,
) -> Result<(RestoredCluster, ValueCounts), RestoreError> {
    let node = node_options(options);
    let log = begin_import(&node)?;
    let import_id = u128::from_be_bytes(log.disk_id());
    finish_import(&node, &log, input, part, options.generation, import_id)
}

/// Accepts an empty directory, and what an interrupted import has left.
pub(super) fn check_empty_or_interrupted(options: &RestoreOptions) -> Result<(), RestoreError> {
    let Err(refusal) = check_empty(&options.data_dir) else { return Ok(()) };
    let node = node_options(options);
    let is_interrupted = match read_directory_kind(&*node.files, &node.data_dir) {
        // The log is created before the mark.
        Ok(DirectoryKind::Unused) => has_only_new_log(&node),
        Ok(DirectoryKind::NewNode) => ImportMark::read(&node)? == ImportMark::Unfinished,
        _ => false,
    };
    if is_interrupted { Ok(()) } else { Err(refusal) }
}

/// Other programs have a file named `lock` too.
fn has_only_new_log(node: &NodeOptions) -> bool {
    let Ok(names) = node.files.list(&node.data_dir) else { return false };
    let has_file = |wanted: &str| names.iter().any(|name| name == wanted);
    let is_known = |name: &String| FILES_BEFORE_DISK_ID.contains(&name.as_str());
    has_file("disk-id") || names.iter().all(is_known)
}

fn node_options(options: &RestoreOptions) -> NodeOptions {
    NodeOptions::new(&options.data_dir, options.node_id, "")
}

fn open_store(source: &Path, node: &NodeOptions) -> Result<Store, RestoreError> {
    read_directory_kind(&*node.files, source)?.require(source, &[DirectoryKind::Store])?;
    if lies_inside(&node.data_dir, source) {
        return Err(RestoreError::InsideSource { path: node.data_dir.clone() });
    }
    let options =
        Options { clock: node.clock.clone(), files: node.files.clone(), ..Options::default() };
    Store::open_read_only(source, options).map_err(|error| RestoreError::Store(error.into()))
}

/// Follows links. `dir` need not exist.
fn lies_inside(dir: &Path, outer: &Path) -> bool {
    let Ok(dir) = std::path::absolute(dir) else { return false };
    let Ok(outer) = outer.canonicalize() else { return false };
    let existing = dir.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    existing.is_some_and(|existing| existing.starts_with(outer))
}

fn copy_store(
    store: Store,
    node: &NodeOptions,
    generation: Option<u8>,
) -> Result<(RestoredCluster, ValueCounts), RestoreError> {
    let failed = |source| RestoreError::Directory { path: node.data_dir.clone(), source };
    let (_, import_id) = store.state_hash();
    let log = begin_import(node)?;
    // The export goes through a file, so that the state is in memory only once.
    let snapshots = SnapshotDir::open(node.files.clone(), &node.data_dir, log.budget().clone())
        .map_err(failed)?;
    let export = snapshots.create_partial().map_err(failed)?;
    let export = export.fill(|out| store.back_up(out).map_err(io::Error::other));
    let export = export.map_err(failed)?;
    drop(store);
    let header = Shard::read_export_header(&mut export.reader().map_err(failed)?);
    let part = describe_part(&header.map_err(invalid_state)?);
    finish_import(node, &log, &mut export.reader().map_err(failed)?, part, generation, import_id)
}

/// Removes an earlier import. The log stays, because a founder may have noted its disk id.
fn begin_import(node: &NodeOptions) -> Result<Log, RestoreError> {
    let NodeOptions { files, data_dir, .. } = node;
    let accepted = [DirectoryKind::Unused, DirectoryKind::NewNode];
    let log = open_node_log::<RestoreError>(files, data_dir, node.log.clone(), &accepted)?;
    ImportMark::Unfinished.write(node)?;
    log.append_wait(vec![Record::Drop { group: STORE_GROUP }])?;
    Shard::remove_files(files, data_dir, STORE_GROUP)
        .map_err(|source| RestoreError::Directory { path: data_dir.clone(), source })?;
    Ok(log)
}

fn finish_import(
    node: &NodeOptions,
    log: &Log,
    export: &mut dyn Read,
    part: Part,
    generation: Option<u8>,
    import_id: u128,
) -> Result<(RestoredCluster, ValueCounts), RestoreError> {
    let start = choose_start([part], generation, node.clock.unix_ms())?;
    let identity = ClusterIdentity { start, cluster_id: NO_CLUSTER };
    let directory = NodeDirectory {
        node_id: node.node_id,
        log: log.clone(),
        files: node.files.clone(),
        path: node.data_dir.clone(),
    };
    let shard = directory.open_shard(part.group)?;
    shard
        .restore_at(export, &identity.to_restoration(&[node.node_id], &[]), start.index())
        .map_err(|error| RestoreError::Import(error.into()))?;
    directory.begin_log(&shard)?;
    log.flush()?;
    ImportMark::Imported { node_id: node.node_id, import_id }.write(node)?;
    let restored = RestoredCluster {
        manifest: describe_backup(),
        cluster_id: NO_CLUSTER,
        generation: start.generation(),
        groups: vec![VerifiedGroup { part, stats: shard.stats() }],
    };
    Ok((restored, [(STORE_GROUP, shard.value_stats().values)].into()))
}

pub(super) fn describe_backup() -> Manifest {
    let made_by = "an embedded store".to_owned();
    Manifest { cluster_id: NO_CLUSTER, shards: 1, created_at_ms: 0, made_by }
}

pub(super) fn describe_part(header: &ExportHeader) -> Part {
    Part { group: STORE_GROUP, at: header.at.unwrap_or_default(), generation: header.generation }
}

fn invalid_state(source: ImportError) -> VerifyError {
    VerifyError::Group { group: STORE_GROUP, source: source.into() }
}
