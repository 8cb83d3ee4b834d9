//! A node: one log, and a replica of the meta group and of some or all shards.
//!
//! ```text
//!            ┌ meta group 0  ┐
//!  Log ◀─────┤ shard group 1 ├──── background tasks, one of each kind
//!  (one)     └ …           N ┘
//! ```
//! The groups share the log, the disk, the clocks and the transport. Otherwise they are
//! independent. See [`startup`](crate::startup) for how a node starts.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use switchboard_engine::log::Log;
use switchboard_engine::{Formats, GroupId, HandOverPhase, META_GROUP, MetaState, NodeInfo};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::group_opener::GroupOpener;
use self::options::NodeOptions;
use crate::NodeId;
use crate::blocking;
use crate::error::{NodeFailure, NodeOpenError};
use crate::group::Group;
use crate::openraft::snapshot::{PartialSnapshot, SnapshotFile};
use crate::openraft::transport::HandOverProgress;
use crate::shard_of::shard_of;

pub(crate) mod group_opener;
pub(crate) mod options;

/// A running node. Clones are handles of the same node.
#[derive(Clone)]
pub struct Node {
    inner: Arc<NodeInner>,
}

/// A handle that does not keep the node alive, for its background tasks.
#[derive(Clone)]
pub(crate) struct WeakNode(Weak<NodeInner>);

struct NodeInner {
    opener: GroupOpener,
    meta: Arc<Group>,
    /// The lock is held only to look up, add or remove a group.
    groups: RwLock<GroupTable>,
    /// Held while a group is opened or dropped.
    open_lock: tokio::sync::Mutex<()>,
    /// What the task that copies shards reports, and for which successor.
    copy_progress: Mutex<(GroupId, HandOverProgress)>,
    /// Notified when a copy has become a replica.
    takeovers: Arc<tokio::sync::Notify>,
    cell_work: CellWork,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    stop: CancellationToken,
    failure: watch::Sender<Option<NodeFailure>>,
}

/// What a node remembers of its work with other cells. None of it has to survive a restart.
#[derive(Default)]
pub(crate) struct CellWork {
    /// Held from reading the map of cells until its change is applied.
    pub(crate) map_lock: tokio::sync::Mutex<()>,
    /// For each cell by name, which of its addresses to try first.
    pub(crate) contacts: Mutex<BTreeMap<String, usize>>,
    /// The successor of a departing shard, whether the shard was unsealed, and its snapshot. Locked while
    /// the snapshot is made.
    pub(crate) export: tokio::sync::Mutex<Option<(GroupId, bool, SnapshotFile)>>,
}

/// The groups of a node, without the meta group.
#[derive(Default)]
struct GroupTable {
    by_id: BTreeMap<GroupId, Arc<Group>>,
    /// The groups of all shards, in order. Empty unless this node has a replica of every shard.
    all_shards: Arc<[Arc<Group>]>,
    /// The groups of all shards, in order, with `None` where this node has no replica.
    by_shard: Arc<[Option<Arc<Group>>]>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("options", self.options()).finish_non_exhaustive()
    }
}

impl WeakNode {
    /// The node, unless it was dropped.
    pub(crate) fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(|inner| Node { inner })
    }
}

impl Node {
    pub(crate) fn new(
        opener: GroupOpener,
        meta: Arc<Group>,
        groups: BTreeMap<GroupId, Arc<Group>>,
    ) -> Self {
        let groups = GroupTable { by_id: groups, ..GroupTable::default() };
        let node = Self {
            inner: Arc::new(NodeInner {
                opener,
                meta,
                groups: RwLock::new(groups),
                open_lock: tokio::sync::Mutex::default(),
                tasks: Mutex::default(),
                copy_progress: Mutex::default(),
                takeovers: Arc::default(),
                cell_work: CellWork::default(),
                stop: CancellationToken::new(),
                failure: watch::Sender::new(None),
            }),
        };
        node.update_shard_table();
        node
    }

    /// The id of this node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.options().node_id
    }

    /// The options that the node was opened with.
    #[must_use]
    pub fn options(&self) -> &NodeOptions {
        &self.inner.opener.options
    }

    /// The data formats that this node reads.
    #[must_use]
    pub fn formats(&self) -> Formats {
        self.options().formats
    }

    /// The random id of the node's disk, which is created with the data directory.
    #[must_use]
    pub fn disk_id(&self) -> [u8; 16] {
        self.log().disk_id()
    }

    /// The log that all groups share.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.inner.opener.log
    }

    /// The meta group, which every node replicates.
    #[must_use]
    pub fn meta(&self) -> &Arc<Group> {
        &self.inner.meta
    }

    /// Returns the `NodeInfo` that the meta group should store for this node.
    #[must_use]
    pub fn node_info(&self) -> NodeInfo {
        let address = self.options().address.clone();
        NodeInfo { node_id: self.node_id(), address, disk_id: self.disk_id() }
    }

    /// The nodes that are recorded in the meta group.
    #[must_use]
    pub fn known_nodes(&self) -> Vec<NodeInfo> {
        self.meta().shard().meta(|meta| meta.nodes().cloned().collect())
    }

    /// The number of shards in the cluster, or `None` before the cluster is bootstrapped.
    #[must_use]
    pub fn shard_count(&self) -> Option<u32> {
        let shards = self.meta().shard().meta(|meta| meta.shards());
        (shards > 0).then_some(shards)
    }

    /// The groups of all shards, in order.
    ///
    /// Empty before the cluster is bootstrapped, and on a node without a replica of every shard.
    /// See [`Self::shard_table`].
    #[must_use]
    pub fn shards(&self) -> Arc<[Arc<Group>]> {
        self.inner.groups.read().all_shards.clone()
    }

    /// The groups of all shards, in order, with `None` where this node has no replica.
    ///
    /// Empty before the cluster is bootstrapped. During a split, two neighbours may have the same group.
    #[must_use]
    pub fn shard_table(&self) -> Arc<[Option<Arc<Group>>]> {
        self.inner.groups.read().by_shard.clone()
    }

    /// The group of the shard that `user` belongs to, if this node has a replica that is not empty.
    #[must_use]
    pub fn shard_for(&self, user: &[u8]) -> Option<Arc<Group>> {
        let groups = self.inner.groups.read();
        let count = u32::try_from(groups.by_shard.len()).ok().filter(|count| *count > 0)?;
        let group = groups.by_shard.get(shard_of(user, count) as usize)?.as_ref()?;
        // The answer to a write from just before a seal may still need the user's data.
        let has_user = group.owns(user) || group.hand_over_phase() == Some(HandOverPhase::Sealed);
        (has_user && group.shard().applied().is_some()).then(|| group.clone())
    }

    /// A group by its id, if this node has a replica.
    #[must_use]
    pub fn group(&self, id: GroupId) -> Option<Arc<Group>> {
        if id == META_GROUP {
            return Some(self.inner.meta.clone());
        }
        self.inner.groups.read().by_id.get(&id).cloned()
    }

    /// All groups that this node has a replica of, with the meta group first.
    #[must_use]
    pub fn groups(&self) -> Vec<Arc<Group>> {
        let groups = self.inner.groups.read();
        std::iter::once(&self.inner.meta).chain(groups.by_id.values()).cloned().collect()
    }

    /// Returns a receiver that is notified when the role, the leader or the members of a replica change.
    #[must_use]
    pub fn watch_roles(&self) -> watch::Receiver<()> {
        self.inner.opener.role_changes.subscribe()
    }

    /// Waits until an error permanently stops the log or a group. The process should then be
    /// restarted.
    pub async fn wait_for_failure(&self) -> NodeFailure {
        let mut failure = self.inner.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await;
        match failed.ok().and_then(|failed| failed.clone()) {
            Some(failure) => failure,
            // The sender lives as long as this handle, so this is never reached.
            None => std::future::pending().await,
        }
    }

    /// Stops background tasks and groups, and syncs the log.
    ///
    /// Queued proposals fail. Entries in flight may or may not become durable.
    pub async fn shutdown(&self) {
        self.inner.stop.cancel();
        let tasks = std::mem::take(&mut *self.inner.tasks.lock());
        for task in tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "background task did not stop cleanly");
            }
        }
        let groups = self.groups();
        futures::future::join_all(groups.iter().map(|group| group.shutdown())).await;
        let log = self.log().clone();
        match blocking::run(move || log.flush()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "log could not be synced at shutdown"),
            Err(error) => tracing::error!(%error, "log panicked at shutdown"),
        }
    }

    /// Creates an empty snapshot file, for [`Group::receive_snapshot`]. This call blocks the
    /// calling thread, and so do writes to the file.
    pub fn begin_snapshot(&self) -> std::io::Result<PartialSnapshot> {
        self.inner.opener.snapshots.create_partial()
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.inner))
    }

    pub(crate) fn opener(&self) -> &GroupOpener {
        &self.inner.opener
    }

    pub(crate) fn cell_work(&self) -> &CellWork {
        &self.inner.cell_work
    }

    pub(crate) fn copy_progress(&self) -> &Mutex<(GroupId, HandOverProgress)> {
        &self.inner.copy_progress
    }

    pub(crate) fn takeovers(&self) -> &Arc<tokio::sync::Notify> {
        &self.inner.takeovers
    }

    /// Whether `nodes` names this node with the disk that it has now.
    pub(crate) fn is_among(&self, meta: &MetaState, nodes: &[NodeId]) -> bool {
        nodes.contains(&self.node_id())
            && meta.nodes().any(|it| it.node_id == self.node_id() && it.disk_id == self.disk_id())
    }

    /// The token that is cancelled at shutdown.
    pub(crate) fn stop_token(&self) -> &CancellationToken {
        &self.inner.stop
    }

    /// The sender with which the failure watch reports to [`Self::wait_for_failure`].
    pub(crate) fn failure_sender(&self) -> &watch::Sender<Option<NodeFailure>> {
        &self.inner.failure
    }

    /// Sets the background tasks that [`Self::shutdown`] waits for.
    pub(crate) fn set_tasks(&self, tasks: Vec<JoinHandle<()>>) {
        *self.inner.tasks.lock() = tasks;
    }

    /// Returns a group, and creates a replica of it if this node has none.
    pub(crate) async fn ensure_group(&self, id: GroupId) -> Result<Arc<Group>, NodeOpenError> {
        if let Some(group) = self.group(id) {
            return Ok(group);
        }
        // Open one group at a time: two replicas of the same group would overwrite each other's
        // records in the log.
        let _lock = self.lock_opening().await;
        if let Some(group) = self.group(id) {
            return Ok(group);
        }
        let group = self.inner.opener.open_or_create(id, true).await?;
        self.insert_group(group.clone());
        Ok(group)
    }

    /// Prevents other tasks from opening or dropping a group until the guard is dropped.
    pub(crate) async fn lock_opening(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.open_lock.lock().await
    }

    /// Adds a group. [`Self::update_shard_table`] makes it visible to look-ups by shard.
    pub(crate) fn insert_group(&self, group: Arc<Group>) {
        self.inner.groups.write().by_id.insert(group.id(), group);
    }

    /// Removes a group, so that no further request finds it.
    pub(crate) fn remove_group(&self, id: GroupId) {
        let mut groups = self.inner.groups.write();
        if groups.by_id.remove(&id).is_none() {
            return;
        }
        groups.all_shards = Arc::default();
        let other = |group: &Option<Arc<Group>>| group.clone().filter(|group| group.id() != id);
        groups.by_shard = groups.by_shard.iter().map(other).collect();
    }

    /// Rebuilds `by_shard` and `all_shards`, once the meta group knows the number of shards.
    pub(crate) fn update_shard_table(&self) {
        let mut groups = self.inner.groups.write();
        let mut by_shard: Vec<Option<Arc<Group>>> = Vec::new();
        self.meta().shard().meta(|meta| {
            for (shard, id) in meta.shard_groups().filter(|(shard, _)| meta.serves(*shard)) {
                by_shard.resize(shard as usize, None);
                let predecessor = by_shard.last().filter(|_| meta.is_pending_successor(id));
                by_shard.push(groups.by_id.get(&id).cloned().or_else(|| predecessor?.clone()));
            }
            by_shard.resize(meta.shards() as usize, None);
        });
        // Callers of `shards` use the index as the shard's number, so the list is complete or
        // empty.
        let all_shards: Option<Vec<_>> = by_shard.iter().cloned().collect();
        groups.all_shards = all_shards.unwrap_or_default().into();
        groups.by_shard = by_shard.into();
    }
}
