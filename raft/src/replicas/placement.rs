//! Creates and drops replicas on this node, as the placement in the meta group says.
//!
//! ```text
//!  placement names this node ─▶ create an empty, marked replica ─▶ its leader sends the state
//!  placement no longer names it ─▶ the group's leader confirms ─▶ drop the replica from the log
//!      ─▶ delete its files
//! ```
//! A replica that is [new](crate::group::new_replica) does not vote until it has caught up.
//!
//! This node's copy of the placement may be outdated, so the placement alone never causes a drop.
//! The group's leader must also confirm that this node is not a member and that every voter knows
//! this.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use switchboard_engine::internal::log::{Log, Record};
use switchboard_engine::internal::owner::STORE_GROUP;
use switchboard_engine::{
    GroupId,
    internal::{META_GROUP, MetaState},
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::NodeId;
use crate::error::NodeOpenError;
use crate::group::Group;
use crate::hand_over::arrival;
use crate::limits::{DROP_REPLICA_WAIT_MAX, PLACEMENT_RETRY_INTERVAL};
use crate::local_node::{GroupOpener, GroupTable, ImportMark, LocalNode};
use crate::openraft::transport::{PeerRequest, PeerResponse};
use crate::tasks::{self, join_all};

/// The groups whose replicas on this node differ from the placement.
#[derive(Debug, Default, PartialEq, Eq)]
struct PlacementDiff {
    /// Each with its shard.
    to_create: Vec<(u32, GroupId)>,
    to_drop: Vec<GroupId>,
}

/// Creates and drops the replicas of this node.
pub(crate) struct PlacementFollower {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    opener: Arc<GroupOpener>,
    /// Notified when the copy of a shard has become a replica.
    takeovers: Arc<Notify>,
}

impl PlacementFollower {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        groups: Arc<GroupTable>,
        opener: Arc<GroupOpener>,
        takeovers: Arc<Notify>,
    ) -> Self {
        Self { local, groups, opener, takeovers }
    }

    /// Keeps this node's replicas in line with the placement until the node shuts down.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut applied = self.groups.meta().watch_applied();
        loop {
            applied.borrow_and_update();
            let is_complete = self.apply_placement().await;
            // Retry soon if a replica could not be created or dropped. Every other change arrives
            // as an entry of the meta group, which wakes this loop.
            let pause =
                if is_complete { Duration::from_secs(3_600) } else { PLACEMENT_RETRY_INTERVAL };
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = applied.changed() => if changed.is_err() { return },
                // A late copy may become a replica after its shard has left this node.
                () = self.takeovers.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Creates and drops replicas. Returns false if some could not be created or dropped yet.
    async fn apply_placement(&self) -> bool {
        if self.groups.read_meta(|meta| meta.cells().is_some()) {
            self.groups.update_shard_table();
            self.drop_obsolete_replicas().await;
        }
        let PlacementDiff { to_create, to_drop } = self.diff_placement();
        let mut is_complete = true;
        for (shard, id) in to_create {
            is_complete &= self.create_replica(id).await.unwrap_or_else(|error| {
                tracing::error!(shard, %error, "replica of a shard could not be created");
                false
            });
        }
        self.groups.update_shard_table();
        // The groups are asked together, so that one with a dead voter delays no other.
        let check = DropCheck::new(&self.local, &self.groups);
        let asked = to_drop.iter().map(|id| check.is_replica_unneeded(*id, self.local.id()));
        let answers = join_all(asked).await;
        for (id, is_unneeded) in to_drop.into_iter().zip(answers) {
            is_complete &= is_unneeded && self.stop_and_drop_replica(id).await;
        }
        self.groups.update_shard_table();
        is_complete
    }

    fn diff_placement(&self) -> PlacementDiff {
        self.groups.read_meta(|meta| {
            let node_id = self.local.id();
            // A node with a new disk replays the meta log, and must skip the placements of its old
            // disk.
            let is_known = self.local.is_among(meta, &[node_id]);
            let placement = meta.placement();
            let mut diff = PlacementDiff::default();
            for (shard, id) in meta.shard_groups() {
                let has_replica = self.groups.get(id).is_some();
                let is_placed = placement.may_have_replica(shard, node_id);
                if is_known && is_placed && !has_replica {
                    diff.to_create.push((shard, id));
                } else if !is_placed && has_replica {
                    diff.to_drop.push(id);
                }
            }
            diff
        })
    }

    /// Returns a group, and creates a replica of it even if the placement does not name this node.
    #[cfg(feature = "simulation")]
    pub(crate) async fn ensure_replica(&self, id: GroupId) -> Result<Arc<Group>, NodeOpenError> {
        self.opener.ensure(&self.groups, id).await
    }

    /// Creates an empty replica. Returns false if a hand-over may still provide a full one.
    async fn create_replica(&self, id: GroupId) -> Result<bool, NodeOpenError> {
        if self.groups.read_meta(|meta| self.awaits_seal(meta, id)) {
            return Ok(false);
        }
        let writer = self.groups.lock().await;
        if self.groups.get(id).is_none() {
            if self.opener.is_unfinished_copy(id) {
                return Ok(false);
            }
            let may_have_voted = !self.groups.read_meta(|meta| self.has_missed_hand_over(meta, id));
            writer.insert(self.opener.open_or_create(id, may_have_voted).await?);
        }
        Ok(true)
    }

    fn awaits_seal(&self, meta: &MetaState, id: GroupId) -> bool {
        let current = meta.split().map(|it| it.range).filter(|it| it.successor_group() == id);
        let is_sealed = current.is_some_and(|range| {
            self.groups
                .get(meta.group_of(range))
                .is_some_and(|it| it.shard().has_handed_over(range))
        });
        (meta.is_pending_successor(id) && !is_sealed)
            || arrival::find_open(meta).is_some_and(|it| it.successor == id)
    }

    /// A move ends only after its replica exists. So a node that is recorded for a successor, but
    /// has no data of it, has never been part of it. Its empty replica may vote like any that lags
    /// behind.
    fn has_missed_hand_over(&self, meta: &MetaState, id: GroupId) -> bool {
        let shard = meta.shard_groups().find(|(_, group)| *group == id);
        let nodes = shard.and_then(|(shard, _)| meta.placement().replicas(shard));
        id > meta.original_shards() && self.local.is_among(meta, nodes.unwrap_or_default())
    }

    /// Drops the groups of shards that are now in another cell.
    async fn drop_obsolete_replicas(&self) {
        for group in self.groups.all() {
            if !self.groups.read_meta(|meta| meta.is_obsolete(group.id())) {
                continue;
            }
            let writer = self.groups.lock().await;
            let log = self.local.log().clone();
            // With an older meta state after a crash, the node would create the replica again.
            if tasks::run_or_panic(move || log.flush()).await.is_ok() {
                group.set_leaving(true);
                writer.remove(group.id());
                self.drop_replica(group).await;
            }
        }
    }

    /// Drops the replica of a group if the group's leader confirms that no voter depends on it.
    /// Returns whether it was dropped.
    #[cfg(feature = "simulation")]
    pub(crate) async fn drop_replica_if_unneeded(&self, id: GroupId) -> bool {
        let check = DropCheck::new(&self.local, &self.groups);
        check.is_replica_unneeded(id, self.local.id()).await && self.stop_and_drop_replica(id).await
    }

    /// Drops a replica that its leader has called unneeded. Returns whether it was dropped.
    ///
    /// The replica stops accepting requests, and then the leader is asked again. So the replica cannot
    /// vote or store entries after the answer that counts.
    async fn stop_and_drop_replica(&self, id: GroupId) -> bool {
        debug_assert_ne!(id, META_GROUP, "every node replicates the meta group");
        let writer = self.groups.lock().await;
        let node_id = self.local.id();
        let Some(group) = self.groups.get(id) else { return false };
        if group.health().awaits_set_aside() {
            return false;
        }
        let check = DropCheck::new(&self.local, &self.groups);
        let others = check.list_possible_leaders(Some(&group)).await;
        group.set_leaving(true);
        writer.remove(id);
        if !check.is_drop_confirmed(id, node_id, &others).await {
            group.set_leaving(false);
            writer.insert(group);
            return false;
        }
        self.drop_replica(group).await;
        true
    }

    pub(crate) async fn discard_import(&self) -> Result<(), NodeOpenError> {
        let writer = self.groups.lock().await;
        if self.local.import_id().is_none() || self.groups.shard_count().is_some() {
            return Ok(());
        }
        // After a crash, the node must not found a cluster with what is left.
        self.local.write_import_mark(ImportMark::Unfinished).await?;
        if let Some(group) = self.groups.get(STORE_GROUP) {
            writer.remove(STORE_GROUP);
            self.drop_replica(group).await;
        }
        let log = self.local.log();
        if log.stats().closed || log.group_state(STORE_GROUP).vote.is_some() {
            return Err(NodeOpenError::RestoreUnfinished);
        }
        self.local.end_import().await
    }

    /// Stops a replica that was removed from the group table, and deletes its data.
    fn drop_replica(&self, group: Arc<Group>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let id = group.id();
            group.shutdown().await;
            let shard = group.shard().clone();
            shard.cancel_checkpoints();
            if let Err(error) = tasks::run_blocking(move || shard.begin_removal()).await {
                tracing::error!(
                    group = id, %error, "state of a dropped replica could not be closed"
                );
                return;
            }
            // The log has to drop the group before the files are deleted. Otherwise, after a crash
            // in between, the log would contain a group without files.
            if let Err(reason) = drop_from_log(self.local.log(), id).await {
                tracing::error!(group = id, reason, "replica could not be dropped from the log");
                return;
            }
            let shard = group.shard().clone();
            drop(group);
            tracing::info!(group = id, "replica dropped: another node has its data");
            let removed = tasks::run_blocking(move || shard.remove_own_files()).await;
            if let Ok(Err(error)) = removed {
                tracing::error!(
                    group = id, %error, "files of a dropped replica could not be deleted"
                );
            }
        })
    }
}

/// Asks the leader of a group whether a replica may be dropped.
pub(crate) struct DropCheck<'a> {
    local: &'a LocalNode,
    groups: &'a GroupTable,
}

impl<'a> DropCheck<'a> {
    pub(crate) fn new(local: &'a LocalNode, groups: &'a GroupTable) -> Self {
        Self { local, groups }
    }

    /// Whether the group's leader, on this node or another one, confirms that no voter depends on
    /// the replica of `node`.
    pub(crate) async fn is_replica_unneeded(&self, id: GroupId, node: NodeId) -> bool {
        let group = self.groups.get(id);
        if let Some(group) = &group
            && group.may_drop_replica(node).await
        {
            return true;
        }
        let mut others = self.list_possible_leaders(group.as_ref()).await;
        others.remove(&node);
        self.is_drop_confirmed(id, node, &others).await
    }

    /// Returns the other nodes that might lead the group: all known cluster nodes, plus the members
    /// listed by the local replica.
    async fn list_possible_leaders(&self, group: Option<&Arc<Group>>) -> BTreeSet<NodeId> {
        let mut others: BTreeSet<_> =
            self.groups.known_nodes().iter().map(|node| node.node_id).collect();
        if let Some(group) = group {
            others.extend(group.members().await.unwrap_or_default());
        }
        others.remove(&self.local.id());
        others
    }

    /// Asks `others` whether the replica of `node` may be dropped. A missing answer counts as no,
    /// which is safe: a replica that is kept too long does no harm.
    async fn is_drop_confirmed(
        &self,
        id: GroupId,
        node: NodeId,
        others: &BTreeSet<NodeId>,
    ) -> bool {
        let asked = others.iter().map(|other| {
            let request = PeerRequest::MayDropReplica { node };
            self.local.transport().call(*other, id, request, Some(DROP_REPLICA_WAIT_MAX))
        });
        let mut responses = FuturesUnordered::from_iter(asked);
        while let Some(response) = responses.next().await {
            if matches!(response, Ok(PeerResponse::MayDropReplica { is_certain: true })) {
                return true;
            }
        }
        false
    }
}

/// Drops all records of the group from the log, and waits until that is durable.
async fn drop_from_log(log: &Log, group: GroupId) -> Result<(), String> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let record = Record::Drop { group };
    log.append(vec![record], Box::new(move |result| drop(sender.send(result))));
    match receiver.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("log was closed".to_owned()),
    }
}
