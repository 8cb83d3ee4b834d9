//! One directory that a salvage reads: that of a stopped node, or a folder of copies that were set aside.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use switchboard_engine::backup::{BackupWriter, Part};
use switchboard_engine::fs::{Files, OpenMode};
use switchboard_engine::log::Log;
use switchboard_engine::owner::open_node_log_read_only;
use switchboard_engine::{GroupId, LogId, META_GROUP, MetaState, Shard};

use super::{SalvageError, set_aside};
use crate::group::new_replica::NewReplicaMark;
use crate::limits::SNAPSHOT_BUFFER_BYTES;
use crate::openraft::snapshot::FileStream;

pub(super) struct SalvageSource {
    files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
    /// `None` for copies that were set aside.
    log: Option<Log>,
    pub(super) cluster_id: Option<[u8; 16]>,
    /// The groups of which the source has a whole copy.
    pub(super) last_entries: BTreeMap<GroupId, LogId>,
}

/// A group that is ready to be written.
pub(super) struct GroupCopy {
    part: Part,
    pub(super) last_write_ms: u64,
    pub(super) meta: Arc<MetaState>,
    /// The number of shards that the cluster had after the group's last split. 0 if unknown.
    pub(super) range_shards: u32,
    /// `None` for a copy that was set aside, which is an export already.
    shard: Option<Shard>,
}

impl SalvageSource {
    pub(super) fn open(files: &Arc<dyn Files>, dir: &Path) -> Result<Self, SalvageError> {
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

    pub(super) fn is_set_aside(&self) -> bool {
        self.log.is_none()
    }

    pub(super) fn load(&self, group: GroupId) -> Result<GroupCopy, SalvageError> {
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

    pub(super) fn write(
        &self,
        copy: &GroupCopy,
        writer: &mut BackupWriter<'_>,
    ) -> Result<(), SalvageError> {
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
