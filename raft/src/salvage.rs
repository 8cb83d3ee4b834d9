//! Makes a backup from what is left of a cluster: the directories of stopped nodes, and the copies that
//! a node has [set aside](set_aside). It only reads them.
//!
//! Each group comes from the source with its newest entry, but a copy that was set aside goes first.
//! A node gives its whole log, because its commit mark is saved late.

mod set_aside;
mod source;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use switchboard_engine::backup::{BackupWriter, Manifest};
use switchboard_engine::fs::Files;
use switchboard_engine::log::LogOpenError;
use switchboard_engine::{GroupId, META_GROUP, WrongDirectory};

pub(crate) use self::set_aside::SetAsideCopies;
use self::source::SalvageSource;

/// Why no backup was made from stopped nodes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    /// The log of a node is damaged, or the node is running.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// A directory does not belong to a node.
    #[error(transparent)]
    WrongDirectory(#[from] WrongDirectory),
    /// The state of a group cannot be read, or the backup cannot be written.
    #[error("cannot copy group {group} from {}: {source}", path.display())]
    Group {
        /// The group.
        group: GroupId,
        /// The directory or file that has it.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The backup cannot be written.
    #[error(transparent)]
    Write(#[from] io::Error),
    /// No source has the state of a cluster.
    #[error("no directory belongs to a cluster")]
    NoCluster,
    /// The sources are from different clusters.
    #[error("{} belongs to another cluster than the other directories", path.display())]
    OtherCluster {
        /// The source that differs.
        path: PathBuf,
    },
    /// No source has a whole replica of these shards.
    #[error(
        "no whole copy of the shards {shards:?} was found: also name the directory of a stopped node \
         that has them"
    )]
    MissingShards {
        /// The shards.
        shards: Vec<u32>,
    },
    /// A shard was set aside more than once, and each copy has writes that the others lack.
    #[error(
        "{} has several copies of group {group}: make one backup from each, with the other files \
         `{group}-*` moved away",
        path.display()
    )]
    SeveralCopies {
        /// The group.
        group: GroupId,
        /// The folder.
        path: PathBuf,
    },
    /// The groups overlap or leave a gap.
    #[error("shards were being split or moved to another cell: restore an earlier backup")]
    HandOverUnderWay,
}

/// A backup that [`salvage`] has written.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SalvagedBackup {
    /// The manifest.
    pub manifest: Manifest,
    /// For each shard, the Unix time of its last entry in milliseconds.
    pub last_writes_ms: BTreeMap<u32, u64>,
}

/// Writes a backup from the data directories of stopped nodes, or from their folders `set-aside`. Blocks
/// the calling thread.
///
/// # Errors
/// See [`SalvageError`].
pub fn salvage(
    files: &Arc<dyn Files>,
    dirs: &[PathBuf],
    out: &mut dyn Write,
) -> Result<SalvagedBackup, SalvageError> {
    let sources = dirs.iter().map(|dir| SalvageSource::open(files, dir));
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    let meta_source = choose_source(&sources, META_GROUP).ok_or(SalvageError::NoCluster)?;
    let meta_copy = meta_source.load(META_GROUP)?;
    let meta = &meta_copy.meta;
    let cluster = meta.cluster().ok_or(SalvageError::NoCluster)?;
    if let Some(other) = sources.iter().find(|it| it.cluster_id != Some(cluster.cluster_id)) {
        return Err(SalvageError::OtherCluster { path: other.dir.clone() });
    }
    if meta.split().is_some() || meta.has_hand_over() {
        return Err(SalvageError::HandOverUnderWay);
    }

    let mut found = Vec::new();
    let mut missing = Vec::new();
    for (shard, group) in meta.shard_groups().filter(|(shard, _)| meta.serves(*shard)) {
        match choose_source(&sources, group) {
            Some(source) => found.push((shard, group, source)),
            None => missing.push(shard),
        }
    }
    if !missing.is_empty() {
        return Err(SalvageError::MissingShards { shards: missing });
    }

    let manifest = Manifest {
        cluster_id: cluster.cluster_id,
        shards: cluster.shards,
        created_at_ms: meta_copy.last_write_ms,
        made_by: format!("switchboard {}, from stopped nodes", env!("CARGO_PKG_VERSION")),
    };
    let groups = found.iter().map(|(_, group, _)| *group).chain([META_GROUP]);
    let cell_groups = if meta.cells().is_some() { groups.collect() } else { Vec::new() };
    let mut writer = BackupWriter::with_groups(out, &manifest, &cell_groups)?;
    let mut last_writes_ms = BTreeMap::new();
    for (shard, group, source) in found {
        let copy = source.load(group)?;
        // The meta state may be older than a split that this group has been through.
        if copy.range_shards > cluster.shards {
            return Err(SalvageError::HandOverUnderWay);
        }
        source.write(&copy, &mut writer)?;
        last_writes_ms.insert(shard, copy.last_write_ms);
    }
    meta_source.write(&meta_copy, &mut writer)?;
    writer.finish()?;
    Ok(SalvagedBackup { manifest, last_writes_ms })
}

fn choose_source(sources: &[SalvageSource], group: GroupId) -> Option<&SalvageSource> {
    let with_group = sources.iter().filter(|source| source.last_entries.contains_key(&group));
    with_group.max_by_key(|source| (source.is_set_aside(), source.last_entries[&group]))
}
