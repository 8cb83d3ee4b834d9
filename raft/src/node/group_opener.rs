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
        groups
            .filter(|id| *id != META_GROUP && self.has_data(*id) && !self.is_unfinished_copy(*id))
            .collect()
    }

    /// Opens a group, and creates its replica if this node has none.
    ///
    /// A crash during the drop of an earlier replica may have left files behind. They are deleted
    /// before the new replica is created. It is marked as new if this node `may_have_voted` in the group.
    pub(crate) async fn open_or_create(
        &self,
        id: GroupId,
        may_have_voted: bool,
    ) -> Result<Arc<Group>, NodeOpenError> {
        if !self.has_data(id) {
            let (files, dir) = (self.options.files.clone(), self.options.data_dir.clone());
            blocking::run_or_panic(move || {
                Shard::remove_files(&files, &dir, id)
                    .and_then(|()| {
                        if may_have_voted {
                            NewReplicaMark::create(&*files, &dir, id)
                        } else {
                            Ok(())
                        }
                    })
                    .map_err(|source| NodeOpenError::NewReplica { group: id, source })
            })
            .await?;
        }
        self.open(id).await
    }

    /// Whether the group is a successor that has not reached its seal. It gets its first vote there.
    pub(crate) fn is_unfinished_copy(&self, id: GroupId) -> bool {
        let state = self.log.group_state(id);
        state.checkpoint.is_some() && state.vote.is_none()
    }

    fn has_data(&self, id: GroupId) -> bool {
        let state = self.log.group_state(id);
        state.vote.is_some() || state.last.is_some() || state.checkpoint.is_some()
    }

    /// Loads a group's state and starts its replica.
    pub(crate) async fn open(&self, id: GroupId) -> Result<Arc<Group>, NodeOpenError> {
        self.start(self.load(id).await?, true).await
    }

    pub(crate) async fn load(&self, id: GroupId) -> Result<Arc<Shard>, NodeOpenError> {
        let (options, log) = (self.options.clone(), self.log.clone());
        let open = move || Shard::open(log, options.files, &options.data_dir, id, options.shard);
        blocking::run_or_panic(open)
            .await
            .map(Arc::new)
            .map_err(|source| NodeOpenError::Shard { group: id, source })
    }

    pub(crate) async fn start(
        &self,
        shard: Arc<Shard>,
        is_restart: bool,
    ) -> Result<Arc<Group>, NodeOpenError> {
        let (id, files, dir) =
            (shard.group(), self.options.files.clone(), self.options.data_dir.clone());
        let new_replica = blocking::run_or_panic(move || NewReplicaMark::open(files, &dir, id))
            .await
            .map_err(|source| NodeOpenError::NewReplica { group: id, source })?;
        let options = &self.options;
        let parts = GroupParts {
            id,
            node_id: options.node_id,
            log: self.log.clone(),
            shard,
            is_restart,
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
        let runtime = options.runtimes.get(id as usize % options.runtimes.len().max(1)).cloned();
        Ok(Group::open(parts, runtime.unwrap_or_else(Handle::current)).await?)
    }
}
