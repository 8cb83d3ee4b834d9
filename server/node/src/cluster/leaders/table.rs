//! The leaders that other nodes report. They are used when no local replica knows a shard's leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::RwLock;
use switchboard_api::v1::leads_response::Shard as LedShard;
use switchboard_raft::NodeId;
use tokio::sync::Notify;

use crate::limits;

/// The leaders of shards as other nodes last reported them.
#[derive(Default)]
pub(crate) struct LeaderTable {
    /// Term and leader by shard. The lock is held for one look-up or one report.
    reported: RwLock<BTreeMap<u32, (u64, NodeId)>>,
    /// Groups whose replica on this node is being added or removed. Locked for one access.
    in_transition: RwLock<BTreeSet<u32>>,
    /// Whether `in_transition` has entries. Usually it has none, and readers do not take its lock.
    is_any_in_transition: AtomicBool,
    invalidated: Notify,
    changed: Notify,
}

impl LeaderTable {
    /// The leader of a shard as reported.
    pub(crate) fn get(&self, shard: u32) -> Option<NodeId> {
        self.reported.read().get(&shard).map(|(_, node)| *node)
    }

    /// Compares the reported leader with `known_here`, and returns the one with the later term.
    /// `known_here` is the leader according to this node's replica.
    pub(crate) fn latest(&self, shard: u32, known_here: Option<(u64, NodeId)>) -> Option<NodeId> {
        let reported = self.reported.read().get(&shard).copied();
        // If the terms are equal, the report wins, because it comes from the leader itself.
        let is_later = |here: &(u64, NodeId)| reported.is_none_or(|reported| here.0 > reported.0);
        known_here.filter(is_later).or(reported).map(|(_, node)| node)
    }

    /// Records that `node` leads the shards in `led`, replacing its previous report. A deposed
    /// leader may not know yet that it was deposed, so the later term wins.
    pub(crate) fn update(&self, node: NodeId, led: &[LedShard]) {
        let mut reported = self.reported.write();
        let before = reported.clone();
        reported.retain(|shard, (_, leader)| {
            *leader != node || led.iter().any(|led| led.shard == *shard)
        });
        for LedShard { shard, term } in led {
            let entry = reported.entry(*shard).or_insert((*term, node));
            if *term >= entry.0 {
                *entry = (*term, node);
            }
        }
        if *reported != before {
            self.changed.notify_one();
        }
    }

    /// Forgets all reports, because a split has renumbered the shards.
    pub(crate) fn clear(&self) {
        self.reported.write().clear();
    }

    /// Resolves once the table has changed. Only one task may wait.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Requests an early refresh. Called when a node has refused a request because it does not lead
    /// the shard.
    pub(crate) fn invalidate(&self) {
        self.invalidated.notify_one();
    }

    /// Waits until the next refresh is due. Returns whether [`Self::invalidate`] made it due early.
    pub(crate) async fn wait_for_refresh(&self, interval: Duration) -> bool {
        let invalidated = async {
            // Refused requests are soon sent again. Without this pause, a shard that has no leader
            // would cause refreshes all the time.
            tokio::time::sleep(limits::LEADER_POLL_PAUSE).await;
            self.invalidated.notified().await;
        };
        tokio::time::timeout(interval, invalidated).await.is_ok()
    }

    pub(crate) fn set_in_transition(&self, groups: BTreeSet<u32>) {
        self.is_any_in_transition.store(!groups.is_empty(), Ordering::Release);
        let mut in_transition = self.in_transition.write();
        if *in_transition != groups {
            *in_transition = groups;
            self.changed.notify_one();
        }
    }

    pub(crate) fn is_in_transition(&self, group: u32) -> bool {
        self.is_any_in_transition.load(Ordering::Acquire)
            && self.in_transition.read().contains(&group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invalidating_twice_brings_one_refresh_forward() {
        let table = LeaderTable::default();
        assert!(!table.wait_for_refresh(limits::LEADER_POLL_INTERVAL).await);
        table.invalidate();
        table.invalidate();
        assert!(table.wait_for_refresh(limits::LEADER_POLL_INTERVAL).await);
        assert!(!table.wait_for_refresh(limits::LEADER_POLL_INTERVAL).await);
    }

    #[test]
    fn the_latest_term_wins_and_a_deposed_leader_is_removed() {
        let table = LeaderTable::default();
        let led = |shard, term| LedShard { shard, term };
        table.update(1, &[led(0, 3), led(1, 1)]);
        table.update(2, &[led(0, 2)]);
        assert_eq!((table.get(0), table.get(1)), (Some(1), Some(1)));
        // A replica in transition may know an older or a newer leader.
        assert_eq!(table.latest(0, Some((2, 9))), Some(1));
        assert_eq!(table.latest(0, Some((4, 9))), Some(9));
        assert_eq!((table.latest(7, Some((1, 9))), table.latest(7, None)), (Some(9), None));
        table.update(2, &[led(0, 4)]);
        table.update(1, &[led(0, 3)]);
        assert_eq!((table.get(0), table.get(1)), (Some(2), None));
    }
}
