//! Opens the groups of a node.

use std::sync::Arc;

use switchboard_engine::log::Log;
use switchboard_engine::{GroupId, META_GROUP, Shard};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::options::NodeOptions;
use crate::blocking;
use crate::error::NodeOpenError;
use crate::group::new_replica::NewReplicaMark;
use crate::group::{Group, GroupParts};
use crate::openraft::snapshot::SnapshotDir;
use crate::propose::admission::DiskAdmission;
use crate::propose::queue_usage::QueueBounds;
use crate::time::clocks::ClusterClocks;

/// Opens groups, and holds the resources that all groups of a node share.
pub(crate) struct GroupOpener {
    pub(crate) options: NodeOptions,
    pub(crate) log: Log,
    pub(crate) snapshots: SnapshotDir,
    pub(crate) admission: Arc<DiskAdmission>,
    pub(crate) clocks: Arc<ClusterClocks>,
    pub(crate) role_changes: watch::Sender<()>,
}

impl GroupOpener {
    /// The groups with data in the log, without the meta group.
    pub(crate) fn stored_groups(&self) -> Vec<GroupId> {
        let groups = self.log.groups().into_iter();
        groups.filter(|id| *id != META_GROUP && self.has_data(*id)).collect()
    }

    /// Opens a group, and creates its replica if this node has none.
    ///
    /// A crash during the drop of an earlier replica may have left files behind. They are deleted
    /// before the new replica is created and marked as new.
    pub(crate) async fn open_or_create(&self, id: GroupId) -> Result<Arc<Group>, NodeOpenError> {
        if !self.has_data(id) {
            let (files, dir) = (self.options.files.clone(), self.options.data_dir.clone());
            blocking::run_or_panic(move || {
                Shard::remove_files(&files, &dir, id)
                    .and_then(|()| NewReplicaMark::create(&*files, &dir, id))
                    .map_err(|source| NodeOpenError::NewReplica { group: id, source })
            })
            .await?;
        }
        self.open(id).await
    }

    fn has_data(&self, id: GroupId) -> bool {
        let state = self.log.group_state(id);
        state.vote.is_some() || state.last.is_some() || state.checkpoint.is_some()
    }

    /// Loads a group's state and starts its replica.
    pub(crate) async fn open(&self, id: GroupId) -> Result<Arc<Group>, NodeOpenError> {
        let (options, log) = (self.options.clone(), self.log.clone());
        let (shard, new_replica) = blocking::run_or_panic(move || {
            let new_replica = NewReplicaMark::open(options.files.clone(), &options.data_dir, id)
                .map_err(|source| NodeOpenError::NewReplica { group: id, source })?;
            let shard = Shard::open(log, options.files, &options.data_dir, id, options.shard)
                .map_err(|source| NodeOpenError::Shard { group: id, source })?;
            Ok::<_, NodeOpenError>((shard, new_replica))
        })
        .await?;
        let options = &self.options;
        let parts = GroupParts {
            id,
            node_id: options.node_id,
            log: self.log.clone(),
            shard: Arc::new(shard),
            new_replica,
            clocks: self.clocks.clone(),
            transport: options.transport.clone(),
            snapshots: self.snapshots.clone(),
            queue_bounds: QueueBounds {
                commands_max: options.waiting_items_max,
                bytes_max: options.waiting_bytes_max,
            },
            admission: self.admission.clone(),
            role_changes: self.role_changes.clone(),
        };
        let runtime = options.runtimes.iter().cycle().nth(id as usize).cloned();
        Ok(Group::open(parts, runtime.unwrap_or_else(Handle::current)).await?)
    }
}
