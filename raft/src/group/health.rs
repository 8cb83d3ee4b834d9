//! What the health monitor asks a replica, and how the replica follows its judgement.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::Group;
use crate::NodeId;
use crate::admission::DiskState;
use crate::replica_health::ReplicaHealth;

/// A replica that is staler than this does not stand in for a damaged one.
const BEHIND_AFTER_MS: u64 = 3_000;
/// A leader transfers a group of its own accord only if a majority has answered within this time.
const QUORUM_RECENT_MAX: Duration = Duration::from_secs(1);

/// Health: whether the replica is well, and what it does otherwise.
impl Group {
    /// Whether this replica is too sick to answer, and leaves that to the others.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.health.is_withdrawn()
    }

    /// Whether another replica may answer a read that has failed on this one's disk.
    #[must_use]
    pub fn may_get_stand_in(&self) -> bool {
        self.health.may_get_stand_in(&self.raft.other_voters())
    }

    /// Whether this replica is damaged, or differs from those of the majority.
    #[must_use]
    pub fn is_wrong(&self) -> bool {
        self.health.is_wrong()
    }

    pub(crate) fn health(&self) -> &ReplicaHealth {
        &self.health
    }

    /// The voters. Unlike [`Self::voters`], this does not wait for a replica that hangs.
    pub(crate) fn known_voters(&self) -> Vec<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    pub(crate) fn known_members(&self) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().membership_config.nodes().map(|(node, ())| *node).collect()
    }

    /// Whether a majority has just answered. Otherwise a leader does not know its followers' lag.
    pub(crate) fn has_recent_quorum(&self) -> bool {
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        acked.is_some_and(|acked| acked.elapsed() < QUORUM_RECENT_MAX)
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.is_new() || self.staleness().ms.is_none_or(|ms| ms > BEHIND_AFTER_MS)
    }

    /// The highest index that this replica has stored or applied.
    pub(crate) fn last_index(&self) -> u64 {
        let held = [self.log.group_state(self.id).last, self.shard.applied()];
        held.iter().flatten().map(|at| at.index).max().unwrap_or(0)
    }

    /// Acts on a new judgement of the health monitor.
    pub(crate) fn follow_health(&self, disk: DiskState, lacks_room: bool) {
        self.admission.update(disk, lacks_room);
        let is_frozen = self.health.is_frozen();
        if self.was_frozen.swap(is_frozen, Ordering::Relaxed) != is_frozen {
            self.allow_elections();
        }
        let is_withdrawn = self.is_withdrawn();
        if self.was_withdrawn.swap(is_withdrawn, Ordering::Relaxed) != is_withdrawn {
            self.role_changes.send_replace(());
        }
    }
}
