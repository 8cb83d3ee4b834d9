//! Keeps the log for replicas that are absent or behind, so that they need no snapshot.
//!
//! Every replica does so, because any of them may lead when the absent one returns. It learns from the
//! health reports how far the others are. Nothing here is durable: after a start, a silent replica is
//! taken to need all that is left of the log.
//!
//! The log is kept while all of this holds:
//! - What the replica has missed is smaller than a snapshot of its group.
//! - The replica has been current, or has advanced, within the last hour.
//! - The node's log exceeds `log_bytes_max` by less than the snapshots that this saves. All groups share
//!   the segments, so one kept entry also keeps what other groups write later.
//! - The disk has room for as much log again.
//!
//! Meanwhile the group takes no checkpoint, which would only copy the kept bodies. The price is that a
//! start replays the kept log.
//!
//! Only the checkpointer's own purges ask. A compaction purges regardless, because erased data must
//! leave. So does the rebuild of a wrong replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::GroupId;
use switchboard_engine::internal::log::Space;
use tokio::time::Instant;

use crate::NodeId;
use crate::group::Group;
use crate::health::HealthView;

/// No log is kept for a replica that has not advanced for this long.
const ABSENCE_MAX: Duration = Duration::from_secs(60 * 60);
/// A node keeps at most this many log entries for absent replicas. Each entry takes up to 40 bytes
/// of memory in the log's index.
const KEPT_ENTRIES_MAX: u64 = 1 << 20;
/// The shortest time between two samples. A replica has synced what it reported that long before.
const SAMPLE_PAUSE_MIN: Duration = Duration::from_millis(400);

/// How far the log of another replica reaches.
#[derive(Clone, Copy)]
struct ReplicaPosition {
    /// The replica has the entries up to this index, also after a crash.
    safe_index: u64,
    /// The index of the latest sample.
    reported_index: u64,
    advanced_at: Instant,
    /// This node's applied index at the latest sample. A replica that reaches it by the next is current.
    goal_index: u64,
    is_current: bool,
}

impl ReplicaPosition {
    fn new(index: u64) -> Self {
        Self {
            safe_index: index,
            reported_index: index,
            advanced_at: Instant::now(),
            goal_index: index,
            is_current: false,
        }
    }

    /// `last_index` is `None` if the replica is silent. `applied_index` is that of this node.
    fn observe(&mut self, last_index: Option<u64>, applied_index: u64) {
        self.is_current = last_index.is_some_and(|index| index >= self.goal_index);
        self.goal_index = applied_index;
        let earlier_index = self.reported_index;
        if let Some(last_index) = last_index {
            // A later entry may not be committed.
            self.reported_index = last_index.min(applied_index);
            self.safe_index = self.reported_index.min(earlier_index);
        }
        if self.reported_index > earlier_index || self.safe_index >= applied_index {
            self.advanced_at = Instant::now();
        }
    }

    fn may_return_soon(&self) -> bool {
        self.advanced_at.elapsed() < ABSENCE_MAX
    }
}

/// What a node keeps for other replicas, in one group or in all.
#[derive(Clone, Copy, Default)]
struct KeptLog {
    entries: u64,
    /// An upper bound.
    bytes: u64,
    /// The size of the snapshots that would be sent otherwise.
    snapshot_bytes: u64,
}

impl KeptLog {
    /// `excess_bytes` says how far the node's log exceeds its limit.
    fn is_affordable(self, excess_bytes: u64, space: Space) -> bool {
        self.entries <= KEPT_ENTRIES_MAX
            && excess_bytes <= self.snapshot_bytes
            && space.has_room_for(self.bytes.max(excess_bytes))
    }
}

/// The positions of the other replicas of this node's groups.
#[derive(Default)]
pub(super) struct Absences {
    positions: BTreeMap<(GroupId, NodeId), ReplicaPosition>,
    sampled_at: Option<Instant>,
}

impl Absences {
    pub(super) fn sample(&mut self, groups: &[Arc<Group>], view: &HealthView) {
        if self.sampled_at.is_some_and(|at| at.elapsed() < SAMPLE_PAUSE_MIN) {
            return;
        }
        self.sampled_at = Some(Instant::now());
        let earlier = std::mem::take(&mut self.positions);
        for group in groups {
            for node in group.known_members().into_iter().filter(|it| *it != group.node_id()) {
                let replica = (group.id(), node);
                let unknown = || ReplicaPosition::new(purged_index(group));
                let mut position = earlier.get(&replica).copied().unwrap_or_else(unknown);
                position.observe(view.find_last_index(node, group.id()), applied_index(group));
                self.positions.insert(replica, position);
            }
        }
    }

    /// The last index that each group may purge. A group without such a bound is left out.
    pub(super) fn find_purge_bounds(
        &self,
        groups: &[Arc<Group>],
        excess_bytes: u64,
        space: Space,
    ) -> BTreeMap<GroupId, u64> {
        let mut bounds = BTreeMap::new();
        let mut total = KeptLog::default();
        for group in groups {
            let Some((index, kept)) = self.find_furthest_behind(group) else { continue };
            bounds.insert(group.id(), index);
            total.entries += kept.entries;
            total.bytes += kept.bytes;
            total.snapshot_bytes += kept.snapshot_bytes;
        }
        let is_kept = total.entries == 0 || total.is_affordable(excess_bytes, space);
        if is_kept { bounds } else { BTreeMap::new() }
    }

    /// The lowest index after which a replica needs the log, and is better off with it. What a current
    /// replica needs is released within a moment, so it neither costs nor saves anything.
    fn find_furthest_behind(&self, group: &Group) -> Option<(u64, KeptLog)> {
        let id = group.id();
        let served = purged_index(group)..applied_index(group);
        let positions = self.positions.range((id, 0)..=(id, NodeId::MAX)).map(|(_, it)| it);
        let awaited =
            positions.filter(|it| it.may_return_soon() && it.reported_index >= served.start);
        let measure = |position: &ReplicaPosition| {
            let index = position.safe_index.max(served.start);
            let entries = served.end.checked_sub(index).filter(|entries| *entries > 0)?;
            let snapshot_bytes = group.shard().snapshot_bytes();
            // The exact count visits each entry.
            let mut bytes = group.log().retained_bytes(id);
            if bytes >= snapshot_bytes {
                bytes = group.log().count_bytes_after(id, index);
            }
            let kept = if position.is_current {
                KeptLog::default()
            } else {
                KeptLog { entries, bytes, snapshot_bytes }
            };
            (bytes < snapshot_bytes).then_some((index, kept))
        };
        awaited.filter_map(measure).min_by_key(|(index, _)| *index)
    }
}

fn purged_index(group: &Group) -> u64 {
    group.log().group_state(group.id()).purged.map_or(0, |at| at.index)
}

fn applied_index(group: &Group) -> u64 {
    group.shard().applied().map_or(0, |at| at.index)
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::log::SpaceLevel;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_position_has_only_what_is_committed_and_synced() {
        let mut position = ReplicaPosition::new(0);
        let mut observe = |last_index, applied_index| {
            position.observe(last_index, applied_index);
            position.safe_index
        };
        assert_eq!(observe(Some(12), 10), 0);
        assert_eq!(observe(Some(20), 20), 10);
        assert_eq!(observe(None, 30), 10);
        assert_eq!(observe(Some(0), 40), 0, "an empty disk");
        for (last_index, is_current) in [(Some(40), true), (Some(49), false), (None, false)] {
            position.observe(last_index, 50);
            assert_eq!(position.is_current, is_current);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_is_awaited_for_an_hour_after_the_first_entry_that_it_has_missed() {
        let mut position = ReplicaPosition::new(10);
        advance(2 * ABSENCE_MAX).await;
        position.observe(None, 10);
        for is_awaited in [true, false] {
            advance(ABSENCE_MAX / 2).await;
            position.observe(None, 11);
            assert_eq!(position.may_return_soon(), is_awaited);
        }
        position.observe(Some(11), 50);
        assert!(position.may_return_soon(), "it catches up");
    }

    #[test]
    fn the_shared_log_outgrows_neither_the_snapshots_nor_the_disk_nor_the_memory() {
        let free = |free_bytes| Space { free_bytes, reserve_bytes: 100, level: SpaceLevel::Ample };
        let kept = KeptLog { entries: 1, bytes: 10, snapshot_bytes: 50 };
        assert!(kept.is_affordable(50, free(150)));
        assert!(!kept.is_affordable(51, free(1_000)), "other groups have written much");
        assert!(!kept.is_affordable(50, free(149)));
        assert!(!kept.is_affordable(0, free(109)));
        assert!(!KeptLog { entries: KEPT_ENTRIES_MAX + 1, ..kept }.is_affordable(0, free(1_000)));
    }
}
