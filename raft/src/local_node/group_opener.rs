//! Opens the groups of a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use switchboard_engine::{
    GroupId,
    internal::{META_GROUP, Shard},
};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::{GroupTable, LocalNode};
use crate::error::NodeOpenError;
use crate::group::Group;
use crate::group::new_replica::NewReplicaMark;
use crate::group::start::GroupParts;
use crate::openraft::snapshot::SnapshotDir;
use crate::propose::queue::QueueBounds;
use crate::time::clocks::ClusterClocks;
use crate::{planted_bugs, tasks};

/// Opens groups, and holds the resources that all groups of a node share.
pub(crate) struct GroupOpener {
    local: Arc<LocalNode>,
    snapshots: SnapshotDir,
    clocks: Arc<ClusterClocks>,
    role_changes: watch::Sender<()>,
    allows_elections: AtomicBool,
}

impl GroupOpener {
    pub(crate) fn new(local: Arc<LocalNode>, snapshots: SnapshotDir) -> Self {
        let clocks = Arc::new(ClusterClocks::new(local.options().clock.clone()));
        let (role_changes, allows_elections) = Default::default();
        Self { local, snapshots, clocks, role_changes, allows_elections }
    }

    pub(crate) fn snapshots(&self) -> &SnapshotDir {
        &self.snapshots
    }

    pub(crate) fn clocks(&self) -> &Arc<ClusterClocks> {
        &self.clocks
    }

    /// Returns a receiver that is notified when the role, the leader or the members of a replica
    /// change.
    pub(crate) fn watch_roles(&self) -> watch::Receiver<()> {
        self.role_changes.subscribe()
    }

    /// Returns a group of `groups`, and creates a replica of it if this node has none.
    pub(crate) async fn ensure(
        &self,
        groups: &GroupTable,
        id: GroupId,
    ) -> Result<Arc<Group>, NodeOpenError> {
        if let Some(group) = groups.get(id) {
            return Ok(group);
        }
        let writer = groups.lock().await;
        if let Some(group) = groups.get(id) {
            return Ok(group);
        }
        let group = self.open_or_create(id, true).await?;
        writer.insert(group.clone());
        Ok(group)
    }

    /// The groups with data in the log, without the meta group.
    pub(crate) fn stored_groups(&self) -> Vec<GroupId> {
        let groups = self.local.log().groups().into_iter();
        groups
            .filter(|id| *id != META_GROUP && self.has_data(*id) && !self.is_unfinished_copy(*id))
            .collect()
    }

    /// Opens a group, and creates its replica if this node has none.
    ///
    /// A crash during the drop of an earlier replica may have left files behind. They are deleted
    /// before the new replica is created. It is marked as new if this node `may_have_voted` in the
    /// group.
    pub(crate) fn open_or_create(
        &self,
        id: GroupId,
        may_have_voted: bool,
    ) -> BoxFuture<'_, Result<Arc<Group>, NodeOpenError>> {
        let may_have_voted = may_have_voted && !planted_bugs::LOST_DISK_VOTES.is_planted();
        Box::pin(async move {
            if !self.has_data(id) {
                let files = self.local.options().files.clone();
                let dir = self.local.options().data_dir.clone();
                tasks::run_or_panic(move || {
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
        })
    }

    /// Whether the group is a successor that has not reached its seal. A successor stores its first
    /// vote at the seal.
    pub(crate) fn is_unfinished_copy(&self, id: GroupId) -> bool {
        let state = self.local.log().group_state(id);
        state.checkpoint.is_some() && state.vote.is_none()
    }

    fn has_data(&self, id: GroupId) -> bool {
        let state = self.local.log().group_state(id);
        state.vote.is_some() || state.last.is_some() || state.checkpoint.is_some()
    }

    /// Loads a group's state and starts its replica.
    pub(crate) async fn open(&self, id: GroupId) -> Result<Arc<Group>, NodeOpenError> {
        self.start(self.load(id).await?, true).await
    }

    /// Loads a group's state from its checkpoint and the log.
    pub(crate) fn load(&self, id: GroupId) -> BoxFuture<'_, Result<Arc<Shard>, NodeOpenError>> {
        Box::pin(async move {
            let options = self.local.options().clone();
            let log = self.local.log().clone();
            let open =
                move || Shard::open(log, options.files, &options.data_dir, id, options.shard);
            tasks::run_or_panic(open)
                .await
                .map(Arc::new)
                .map_err(|source| NodeOpenError::Shard { group: id, source })
        })
    }

    /// Starts the replica of a loaded state. `is_restart` is true if the replica may have run
    /// before.
    pub(crate) fn start(
        &self,
        shard: Arc<Shard>,
        is_restart: bool,
    ) -> BoxFuture<'_, Result<Arc<Group>, NodeOpenError>> {
        Box::pin(async move {
            let id = shard.group();
            let files = self.local.options().files.clone();
            let dir = self.local.options().data_dir.clone();
            let new_replica = tasks::run_or_panic(move || NewReplicaMark::open(files, &dir, id))
                .await
                .map_err(|source| NodeOpenError::NewReplica { group: id, source })?;
            let options = self.local.options();
            let parts = GroupParts {
                id,
                node_id: options.node_id,
                log: self.local.log().clone(),
                shard,
                is_restart,
                tasks: options.tasks.clone(),
                is_on_event_loop: options.writes_on_runtimes,
                new_replica,
                disk_history: self.local.disk_history().clone(),
                clocks: self.clocks.clone(),
                transport: options.transport.clone(),
                snapshots: self.snapshots.clone(),
                queue_bounds: QueueBounds {
                    commands_max: options.waiting_items_max,
                    bytes_max: options.waiting_bytes_max,
                },
                timing: options.timing(),
                hash_interval: options.hash_interval,
                role_changes: self.role_changes.clone(),
            };
            let runtime =
                options.runtimes.get(id as usize % options.runtimes.len().max(1)).cloned();
            let group = parts.start(runtime.unwrap_or_else(Handle::current)).await?;
            if self.allows_elections.load(Ordering::Acquire) {
                group.allow_elections();
            }
            Ok(group)
        })
    }

    /// Lets the groups that were opened with the node become candidates, and all later ones.
    pub(crate) fn allow_elections(&self, groups: &GroupTable) {
        self.allows_elections.store(true, Ordering::Release);
        for group in groups.all().iter() {
            group.allow_elections();
        }
    }
}
