//! Readmits a node that lost its disk and returns with an empty one.
//!
//! ```text
//!  ReadmitNode ─▶ each leader removes the node from its group ─▶ every voter knows the change
//!      ─▶ the meta group's leader records the new disk ─▶ moves give the node its replicas back
//! ```
//! The node's votes and entries are lost, so no group may rely on them. Therefore the node first
//! leaves every group. While the meta group still records the old disk, the transport delivers
//! nothing to the node. This is needed because a leader remembers the old replica's progress, and
//! would treat the empty replica as a broken log.
//!
//! All of this is recorded in replicated state, so that a new leader continues where its
//! predecessor stopped. Leaders also complete changes of voters that an earlier leader left
//! unfinished.

use std::collections::BTreeSet;
use std::sync::Arc;

use switchboard_engine::internal::ReadmitNode;
use switchboard_engine::{
    CommandStatus,
    internal::{Command, MetaState, Reply},
};
use tokio_util::sync::CancellationToken;

use super::placement::DropCheck;
use crate::NodeId;
use crate::error::MembershipError;
use crate::group::Group;
use crate::limits::DISK_REPLACEMENT_INTERVAL;
use crate::local_node::{GroupTable, LocalNode};
use crate::tasks::join_all;

/// The task that readmits nodes with new disks.
pub(crate) struct DiskReplacement {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
}

impl DiskReplacement {
    pub(crate) fn new(local: Arc<LocalNode>, groups: Arc<GroupTable>) -> Self {
        Self { local, groups }
    }

    /// Runs the readmission steps (see the module documentation) in the groups that this node
    /// leads, until the node shuts down.
    pub(crate) async fn run(self, stop: CancellationToken) {
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = tokio::time::sleep(DISK_REPLACEMENT_INTERVAL) => {}
            }
            let groups = self.groups.all();
            let led = groups.iter().filter(|it| it.is_leader() && !it.is_cut_off_leader());
            let led = led.map(|group| async {
                finish_abandoned_voter_change(group).await;
                self.remove_lost_disks(group).await;
            });
            let round = async {
                join_all(led).await;
                self.readmit_removed_nodes().await;
            };
            // A change that the shutdown interrupts is repeated by the next leader.
            let _ = stop.run_until_cancelled(round).await;
        }
    }

    /// Removes nodes with lost disks from a group. Learners are removed too, so that the leader
    /// forgets their progress.
    async fn remove_lost_disks(&self, group: &Arc<Group>) {
        // An outdated placement could name a node that has been readmitted since.
        let staleness_ms_max = DISK_REPLACEMENT_INTERVAL.as_millis();
        if self.groups.meta().staleness().ms.is_none_or(|ms| u128::from(ms) > staleness_ms_max) {
            return;
        }
        let returning =
            |meta: &MetaState| meta.placement().returning().map(|(node_id, _)| node_id).collect();
        let lost: BTreeSet<NodeId> = self.groups.read_meta(returning);
        let status = group.status();
        let removed = if status.voters.iter().any(|voter| lost.contains(voter)) {
            group.remove_voters(&lost).await
        } else if let Some(learner) = status.learners.iter().find(|node| lost.contains(node)) {
            group.remove_learner(*learner).await
        } else {
            return;
        };
        match removed {
            Ok(()) => {
                tracing::info!(group = group.id(), nodes = ?lost, "removed nodes with lost disks");
            }
            Err(MembershipError::InProgress | MembershipError::NotLeader { .. }) => {}
            Err(error) => tracing::warn!(
                group = group.id(), nodes = ?lost, %error,
                "nodes with lost disks could not be removed"
            ),
        }
    }

    /// Records the new disks of nodes that have left every group. Only the meta group's leader does
    /// this.
    async fn readmit_removed_nodes(&self) {
        if !self.groups.meta().is_leader() {
            return;
        }
        let returning: Vec<_> =
            self.groups.read_meta(|meta| meta.placement().returning().collect());
        for (node_id, disk_id) in returning {
            if !self.has_left_every_group(node_id).await {
                continue;
            }
            let readmit = ReadmitNode { node_id, disk_id, is_forgotten: true };
            let Ok(replies) = self.groups.meta().propose(vec![Command::ReadmitNode(readmit)])
            else {
                continue;
            };
            match replies.await.as_deref() {
                Ok([Reply::Done(CommandStatus::Ok)]) => {
                    tracing::info!(node_id, "node with a new disk is readmitted");
                }
                result => tracing::info!(
                    node_id,
                    ?result,
                    "node with a new disk is not readmitted yet: its shards are being moved"
                ),
            }
        }
    }

    /// Only the node's own shards count, because it creates no replica of another one.
    ///
    /// A voter of the meta group need not know of the removal. If it does not, it does not know the
    /// new disk either, and cannot reach it.
    async fn has_left_every_group(&self, node: NodeId) -> bool {
        if self.groups.meta().confirm_removal(node).await.is_none() {
            return false;
        }
        let own_groups: Vec<_> = self.groups.read_meta(|meta| {
            let own = meta
                .shard_groups()
                .filter(|(shard, _)| meta.placement().may_have_replica(*shard, node));
            own.map(|(_, group)| group).collect()
        });
        for group in own_groups {
            if !DropCheck::new(&self.local, &self.groups).is_replica_unneeded(group, node).await {
                tracing::debug!(group, node, "group still depends on a lost disk");
                return false;
            }
        }
        true
    }
}

/// Completes a change of voters that an earlier leader left unfinished. Does nothing while this
/// node is making a change itself.
async fn finish_abandoned_voter_change(group: &Group) {
    if group.has_own_change_in_progress() || !group.is_changing_voters().await {
        return;
    }
    match group.finish_voter_change().await {
        Ok(()) => tracing::info!(group = group.id(), "completed an unfinished change of voters"),
        Err(MembershipError::InProgress | MembershipError::NotLeader { .. }) => {}
        Err(error) => {
            tracing::warn!(
                group = group.id(), %error, "unfinished change of voters could not be completed"
            );
        }
    }
}
