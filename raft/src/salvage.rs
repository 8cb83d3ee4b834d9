//! Makes a backup from what is left of a cluster: the directories of stopped nodes, and the copies that
//! a node has [set aside](set_aside). It only reads them.
//!
//! Each group comes from the source with its newest entry, but a copy that was set aside goes first.
//! A node gives its whole log, because its commit mark is saved late.

mod set_aside;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufReader, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use switchboard_engine::{
    GroupId, LogId, LogOpenError, WrongDirectory,
    internal::{
        META_GROUP, MetaState, Shard,
        backup::{BackupWriter, Manifest, Part},
        fs::{Files, OpenMode},
        log::Log,
        owner::open_node_log_read_only,
    },
};

use crate::{
    group::new_replica::NewReplicaMark, limits::SNAPSHOT_BUFFER_BYTES,
    openraft::snapshot::FileStream,
};

pub(crate) use self::set_aside::SetAsideCopies;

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

/// One directory that a salvage reads: that of a stopped node, or a folder of copies that were set aside.
struct SalvageSource {
    files: Arc<dyn Files>,
    dir: PathBuf,
    /// `None` for copies that were set aside.
    log: Option<Log>,
    cluster_id: Option<[u8; 16]>,
    /// The groups of which the source has a whole copy.
    last_entries: BTreeMap<GroupId, LogId>,
}

/// A group that is ready to be written.
struct GroupCopy {
    part: Part,
    last_write_ms: u64,
    meta: Arc<MetaState>,
    /// The number of shards that the cluster had after the group's last split. 0 if unknown.
    range_shards: u32,
    /// `None` for a copy that was set aside, which is an export already.
    shard: Option<Shard>,
}

impl SalvageSource {
    fn open(files: &Arc<dyn Files>, dir: &Path) -> Result<Self, SalvageError> {
        let names = files.list(dir).unwrap_or_default();
        let mut copies = Vec::from_iter(names.iter().filter_map(|it| set_aside::parse_name(it)));
        // Of several copies of the meta group, the map keeps the last.
        copies.sort_unstable();
        let mut seen = BTreeSet::new();
        let mut groups = copies.iter().map(|(group, _)| *group);
        if let Some(group) = groups.find(|group| *group != META_GROUP && !seen.insert(*group)) {
            return Err(SalvageError::SeveralCopies { group, path: dir.to_owned() });
        }
        let mut source = Self {
            files: files.clone(),
            dir: dir.to_owned(),
            log: None,
            cluster_id: None,
            last_entries: copies.into_iter().collect(),
        };
        if source.last_entries.is_empty() {
            source.open_node()?;
        }
        if !source.last_entries.contains_key(&META_GROUP) {
            return Err(SalvageError::NoCluster);
        }
        let meta = source.load(META_GROUP)?.meta;
        source.cluster_id = meta.cluster().map(|cluster| cluster.cluster_id);
        source.forget_replicas_that_moved_away(&meta);
        Ok(source)
    }

    fn open_node(&mut self) -> Result<(), SalvageError> {
        let log = open_node_log_read_only::<SalvageError>(&self.files, &self.dir)?;
        for group in log.groups() {
            let mark = NewReplicaMark::open(self.files.clone(), &self.dir, group);
            let is_new = mark.map_err(|error| self.to_error(group, error))?.is_set();
            let state = log.group_state(group);
            if !is_new && let Some(last) = state.last.max(state.checkpoint) {
                self.last_entries.insert(group, last);
            }
        }
        self.log = Some(log);
        Ok(())
    }

    /// Such a replica stays on the disk for a while, and misses all later writes.
    fn forget_replicas_that_moved_away(&mut self, meta: &MetaState) {
        let Some(log) = &self.log else { return };
        let Some(node) = meta.nodes().find(|node| node.disk_id == log.disk_id()) else { return };
        for (shard, group) in meta.shard_groups() {
            if !meta.placement().may_have_replica(shard, node.node_id) {
                self.last_entries.remove(&group);
            }
        }
    }

    fn is_set_aside(&self) -> bool {
        self.log.is_none()
    }

    fn load(&self, group: GroupId) -> Result<GroupCopy, SalvageError> {
        let loaded = match &self.log {
            Some(log) => self.load_replica(log, group),
            None => self.load_export(group),
        };
        loaded.map_err(|error| self.to_error(group, error))
    }

    fn load_replica(&self, log: &Log, group: GroupId) -> io::Result<GroupCopy> {
        let shard = Shard::open_with_whole_log(log.clone(), self.files.clone(), &self.dir, group);
        let shard = shard.map_err(io::Error::other)?;
        let at = shard.applied().unwrap_or_default();
        Ok(GroupCopy {
            part: Part { group, at, generation: shard.last_position().generation() },
            last_write_ms: shard.calendar().to_unix_ms(shard.log_time_ms()),
            meta: Arc::new(shard.meta(MetaState::clone)),
            range_shards: shard.range().shards(),
            shard: Some(shard),
        })
    }

    fn load_export(&self, group: GroupId) -> io::Result<GroupCopy> {
        let described = Shard::describe_export(group, &mut self.open_export(group)?);
        let (header, last_write_ms, meta) = described.map_err(io::Error::other)?;
        let part = Part { group, at: header.at.unwrap_or_default(), generation: header.generation };
        Ok(GroupCopy { part, last_write_ms, meta, range_shards: 0, shard: None })
    }

    fn open_export(&self, group: GroupId) -> io::Result<impl Read + use<>> {
        let name = set_aside::format_name(group, self.last_entries[&group]);
        let handle = self.files.open(&self.dir.join(name), OpenMode::Read)?;
        Ok(BufReader::with_capacity(SNAPSHOT_BUFFER_BYTES, FileStream::new(handle)))
    }

    fn write(&self, copy: &GroupCopy, writer: &mut BackupWriter<'_>) -> Result<(), SalvageError> {
        let group = copy.part.group;
        writer.begin_part(&copy.part)?;
        let mut out = PartOutput(writer);
        let written = match &copy.shard {
            Some(shard) => shard.export(&mut out).map_err(io::Error::other),
            None => {
                self.open_export(group).and_then(|mut it| io::copy(&mut it, &mut out)).map(drop)
            }
        };
        written.map_err(|error| self.to_error(group, error))?;
        Ok(writer.end_part()?)
    }

    fn to_error(&self, group: GroupId, source: io::Error) -> SalvageError {
        SalvageError::Group { group, path: self.dir.clone(), source }
    }
}

struct PartOutput<'a, 'b>(&'a mut BackupWriter<'b>);

impl Write for PartOutput<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_part(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
