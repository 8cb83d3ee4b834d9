//! A node: one log, and a replica of the meta group and of some or all shards.
//!
//! ```text
//!            ┌ meta group 0  ┐
//!  Log ◀─────┤ shard group 1 ├──── background tasks, one of each kind
//!  (one)     └ …           N ┘
//! ```
//! The groups share the log, the disk, the clocks and the transport. Otherwise they are
//! independent. [`Node`] is only a handle: each method calls one of the node's [`parts`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_engine::internal::budget::Urgency;
use switchboard_engine::internal::log::Log;
use switchboard_engine::{
    GroupId,
    internal::{CellMap, Formats, NodeInfo},
};
use tokio::sync::watch;

use self::parts::NodeParts;
use crate::NodeId;
use crate::cell_protocol::{CellChange, CellError, CellReport};
use crate::error::{BootstrapError, ClusterBootstrapError, NodeFailure, NodeOpenError};
use crate::group::Group;
use crate::health::HealthFinding;
use crate::local_node::NodeOptions;
use crate::openraft::snapshot::{PartialSnapshot, SnapshotProblem};
use crate::openraft::transport::HandOverProgress;
use crate::replicas::leadership;
use crate::split_memory::SplitMemory;

mod parts;

/// A running node. Clones are handles of the same node.
#[derive(Clone)]
pub struct Node {
    parts: Arc<NodeParts>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("options", self.options()).finish_non_exhaustive()
    }
}

impl Node {
    /// Opens the log and every group in it, and starts them.
    ///
    /// Log and checkpoints are read on threads that may block.
    pub async fn open(options: NodeOptions) -> Result<Self, NodeOpenError> {
        Ok(Self { parts: NodeParts::open(options).await? })
    }

    /// The id of this node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.options().node_id
    }

    /// The options that the node was opened with.
    #[must_use]
    pub fn options(&self) -> &NodeOptions {
        self.parts.local.options()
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
        self.parts.local.log()
    }

    /// Tells the node the memory of its machine, which bounds the log's cache and the copies of a split.
    #[doc(hidden)]
    pub fn fit_to_machine(&self, machine_bytes: Option<u64>) {
        self.log().fit_cache_to(machine_bytes);
        self.parts.local.set_machine_bytes(machine_bytes.unwrap_or(0));
    }

    /// What a split of this node's replicas would need now.
    #[doc(hidden)]
    #[must_use]
    pub fn split_memory(&self) -> SplitMemory {
        SplitMemory::measure(self.parts.local.machine_bytes(), &self.shard_table())
    }

    /// The meta group, which every node replicates.
    #[must_use]
    pub fn meta(&self) -> &Arc<Group> {
        self.parts.groups.meta()
    }

    /// Returns the `NodeInfo` that the meta group should store for this node.
    #[must_use]
    pub fn node_info(&self) -> NodeInfo {
        self.parts.local.info()
    }

    /// The nodes that are recorded in the meta group.
    #[must_use]
    pub fn known_nodes(&self) -> Vec<NodeInfo> {
        self.parts.groups.known_nodes()
    }

    /// The number of shards in the cluster, or `None` before the cluster is bootstrapped.
    #[must_use]
    pub fn shard_count(&self) -> Option<u32> {
        self.parts.groups.shard_count()
    }

    /// The groups of all shards, in order.
    ///
    /// Empty before the cluster is bootstrapped, and on a node without a replica of every shard.
    /// See [`Self::shard_table`].
    #[must_use]
    pub fn shards(&self) -> Arc<[Arc<Group>]> {
        self.parts.groups.all_shards()
    }

    /// The groups of all shards, in order, with `None` where this node has no replica.
    ///
    /// Empty before the cluster is bootstrapped. During a split, two neighbours may have the same
    /// group.
    #[must_use]
    pub fn shard_table(&self) -> Arc<[Option<Arc<Group>>]> {
        self.parts.groups.by_shard()
    }

    /// The group of the shard that `user` belongs to, if this node has a replica that is not empty.
    #[must_use]
    pub fn shard_for(&self, user: &[u8]) -> Option<Arc<Group>> {
        self.parts.groups.shard_for(user)
    }

    /// A group by its id, if this node has a replica.
    #[must_use]
    pub fn group(&self, id: GroupId) -> Option<Arc<Group>> {
        self.parts.groups.get(id)
    }

    /// All groups that this node has a replica of, with the meta group first.
    #[must_use]
    pub fn groups(&self) -> Vec<Arc<Group>> {
        self.parts.groups.all()
    }

    /// Returns a receiver that is notified when the role, the leader or the members of a replica
    /// change.
    #[must_use]
    pub fn watch_roles(&self) -> watch::Receiver<()> {
        self.parts.opener.watch_roles()
    }

    /// Waits until an error permanently stops the log or a group. The process should then be
    /// restarted.
    pub async fn wait_for_failure(&self) -> NodeFailure {
        let mut failure = self.parts.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await;
        match failed.ok().and_then(|failed| failed.clone()) {
            Some(failure) => failure,
            // The sender lives as long as this handle, so this is never reached.
            None => std::future::pending().await,
        }
    }

    /// What is wrong with this node at the moment. It never waits, not even for a disk that hangs.
    #[must_use]
    pub fn health(&self) -> Vec<HealthFinding> {
        self.parts.health.view().findings.clone()
    }

    /// For how long this node and most others have found `peer` silent, or its disk stalled. The time in
    /// which the meta group had no majority does not count.
    #[doc(hidden)]
    #[must_use]
    pub fn agreed_outage(&self, peer: NodeId) -> Duration {
        self.parts.health.view().outages.get(&peer).copied().unwrap_or_default()
    }

    /// The folder in which this node has set replicas aside, until an operator deletes them. They have
    /// committed entries that the majority has lost. [`salvage`](crate::salvage()) reads the folder.
    #[must_use]
    pub fn set_aside_folder(&self) -> Option<std::path::PathBuf> {
        self.parts.set_aside.find_folder()
    }

    /// The answer to a peer's [`Transport::ask_health`](crate::Transport::ask_health).
    #[must_use]
    pub fn health_report(&self) -> Bytes {
        self.parts.health.view().encode_report()
    }

    /// Whether `peer` is sicker than this node, so that it would not keep the lead of `group`.
    #[must_use]
    pub fn is_too_sick_to_lead(&self, peer: NodeId, group: GroupId) -> bool {
        self.parts.health.view().is_worse(peer, group)
    }

    /// Whether another node has shown that this node runs on an older copy of its disk. The node
    /// then takes no votes and no entries, also after a restart. It needs an empty disk.
    #[must_use]
    pub fn has_old_disk(&self) -> bool {
        self.parts.local.disk_history().is_old()
    }

    /// Waits until [`Self::has_old_disk`] is true, and the peers that answer know of it. The process
    /// should then stop, because its reads and its groups without other voters are outdated.
    pub fn wait_for_old_disk(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.parts.disk_reports.wait_for_old_disk())
    }

    /// Records that this node's disk is an older copy, because it does not know the member
    /// `witness` of its own cluster.
    pub fn mark_old_disk(&self, witness: NodeId) {
        self.parts.local.disk_history().mark_old(witness);
    }

    /// The members that have reported an older copy of their disk, and have no new disk yet.
    #[must_use]
    pub fn nodes_with_old_disks(&self) -> Vec<NodeInfo> {
        let old = self.parts.local.disk_history().old_peers();
        let mut nodes = self.known_nodes();
        nodes.retain(|node| old.get(&node.node_id) == Some(&node.disk_id));
        nodes
    }

    /// Answers what a peer has passed to
    /// [`Transport::exchange_disk_reports`](crate::Transport::exchange_disk_reports). Returns `None`
    /// for an invalid report.
    pub fn answer_disk_report(&self, report: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        self.parts.disk_reports.answer(report)
    }

    /// Stops background tasks and groups, and syncs the log.
    ///
    /// Queued proposals fail. Entries in flight may or may not become durable.
    pub async fn shutdown(&self) {
        self.parts.shutdown().await;
    }

    /// Creates an empty snapshot file, for [`Group::receive_snapshot`]. This call blocks the
    /// calling thread, and so do writes to the file.
    ///
    /// An empty replica loads the bytes as they arrive, without a file.
    pub fn begin_snapshot(
        &self,
        group: &Group,
        urgency: Urgency,
    ) -> std::io::Result<PartialSnapshot> {
        self.parts.opener.snapshots().receive(group.shard(), urgency)
    }

    /// The snapshots for which this node has no room, and those that it sends in vain.
    #[must_use]
    pub fn list_snapshot_problems(&self) -> Vec<SnapshotProblem> {
        let mut problems = self.parts.opener.snapshots().room().list_problems();
        problems.retain(|problem| self.group(problem.group).is_some());
        for group in self.groups() {
            problems.extend(group.list_stalled_snapshots());
        }
        problems
    }

    /// Creates an empty snapshot file, even if the replica is empty.
    #[cfg(test)]
    pub(crate) fn create_snapshot_file(&self) -> std::io::Result<PartialSnapshot> {
        self.parts.opener.snapshots().create_partial()
    }

    /// Creates a cluster that has `shards` shards and consists of this node alone.
    ///
    /// Waits until the node leads every group and has applied all entries in the log. If the
    /// cluster exists already, the call only waits.
    pub async fn bootstrap_single_node(&self, shards: u32) -> Result<(), BootstrapError> {
        self.parts.bootstrap.create_single_node(shards).await
    }

    /// Creates the meta group of a new cluster on this node alone, and records all nodes in it.
    ///
    /// The caller chooses a random `cluster_id`, and can store it before it is used. If the cluster
    /// was already created with the same arguments, this call changes nothing.
    pub async fn bootstrap_cluster(
        &self,
        cluster_id: [u8; 16],
        shards: u32,
        nodes: &[NodeInfo],
    ) -> Result<(), ClusterBootstrapError> {
        self.parts.bootstrap.create_cluster(cluster_id, shards, nodes).await
    }

    /// Adds all nodes of the cluster to the meta group. Adds the nodes in each shard's placement to
    /// that shard's group. Creates the groups that do not exist yet.
    ///
    /// Shards that are being moved, or that have no replica on this node, are left alone. Every
    /// node must respond on the transport; this call waits for nodes that do not respond yet.
    pub async fn add_cluster_members(&self) -> Result<(), ClusterBootstrapError> {
        self.parts.bootstrap.add_members().await
    }

    /// Set from [the import of an embedded store](crate::import_store) until its cluster is founded.
    /// This node must be the founder, with one shard. Imports of the same state have the same id.
    #[must_use]
    pub fn import_id(&self) -> Option<u128> {
        self.parts.local.import_id()
    }

    /// Deletes the imported shard of a node without a cluster, so that it can join another founder.
    pub async fn discard_import(&self) -> Result<(), NodeOpenError> {
        self.parts.placement.discard_import().await
    }

    /// Returns random bytes. They come from the node's `Files` implementation, so they are
    /// deterministic in a simulation.
    pub fn random_bytes(&self) -> Result<[u8; 16], BootstrapError> {
        self.parts.bootstrap.random_bytes()
    }

    /// Transfers every group that this node leads to the most up-to-date voter. A transfer that
    /// fails is repeated, also with other voters. If all fail, an election follows when this node
    /// stops.
    pub async fn hand_over_leadership(&self) {
        leadership::transfer_all(&self.parts.groups, &self.parts.health).await;
    }

    /// Like [`Self::hand_over_leadership`], and makes later transfers skip this node. Otherwise
    /// the balancing of leaders could return a group while the node answers its last calls.
    #[doc(hidden)]
    pub async fn prepare_shutdown(&self) {
        for group in self.parts.groups.all() {
            group.set_stopping();
        }
        self.hand_over_leadership().await;
    }

    /// How far this node has come in the split or move that creates the group `id`.
    ///
    /// The argument is a group and not a range, because a node that lags behind may know only an
    /// earlier hand-over of the same range.
    #[must_use]
    pub fn hand_over_progress(&self, id: GroupId) -> HandOverProgress {
        self.parts.hand_overs.own_progress(id)
    }

    /// Asks each node that gets a replica of `successor`. A node that does not answer has a
    /// `failure`.
    pub async fn poll_hand_over(&self, successor: GroupId) -> Vec<(NodeId, HandOverProgress)> {
        self.parts.hand_overs.poll_nodes(successor).await
    }

    /// This node's copy of the map of cells.
    ///
    /// # Errors
    /// If the cluster is not a cell.
    pub fn cell_map(&self) -> Result<CellMap, CellError> {
        self.parts.cells.map().get()
    }

    /// True if this node serves no shard, because its cell has been down and has not heard from every
    /// other cell since. It may have been replaced or removed meanwhile.
    #[must_use]
    pub fn is_waiting_for_cells(&self) -> bool {
        let groups = &self.parts.groups;
        !groups.is_confirmed() && groups.read_meta(|meta| groups.is_waiting_for_cells(meta))
    }

    /// Requests the report of every cell of `map`, including this node's cell. Changes nothing. The
    /// result for a removed cell is an error.
    pub async fn ask_cells(&self, map: &CellMap) -> Vec<Result<CellReport, CellError>> {
        self.parts.cells.reporter().ask_cells(map).await
    }

    /// Returns when the change is durable in the cell that decides it. Safe to repeat. After
    /// [`CellChange::Resume`] and [`CellChange::Remove`], the result has the shards that start empty.
    ///
    /// If another cell decides, no attempt with this `request_id` takes effect there after one was answered.
    /// A `request_id` of 0 identifies no call.
    pub fn change_cells(
        &self,
        change: CellChange,
        request_id: u64,
    ) -> BoxFuture<'_, Result<Vec<u32>, CellError>> {
        self.parts.cells.change(change, request_id)
    }

    /// Answers what a node has passed to [`Transport::call_cell`](crate::Transport::call_cell).
    pub fn answer_cell(&self, request: Bytes) -> BoxFuture<'_, Bytes> {
        self.parts.cells.answer_encoded(request)
    }

    /// Lets tests create and drop replicas without a placement.
    #[cfg(feature = "simulation")]
    pub(crate) fn placement(&self) -> &crate::replicas::placement::PlacementFollower {
        &self.parts.placement
    }
}
