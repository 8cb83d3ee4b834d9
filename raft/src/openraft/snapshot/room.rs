//! The disk space for the snapshots that arrive at a node, and the snapshots that lack it.
//!
//! A replica keeps its old files until the snapshot is durable, because it may be a voter: a majority
//! may rely on its entries. So a snapshot needs free space of its own size, beyond the reserve.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use switchboard_engine::GroupId;
use switchboard_engine::internal::log::Space;
use tokio::time::Instant;

use crate::NodeId;
use crate::limits::SNAPSHOT_REFUSAL_PAUSE;

/// A lack of room is reported for this long after the last attempt that met it.
const LACK_OF_ROOM_MEMORY: Duration = Duration::from_secs(30);

const _: () = assert!(LACK_OF_ROOM_MEMORY.as_secs() > 2 * SNAPSHOT_REFUSAL_PAUSE.as_secs());

/// A snapshot that does not get through, so that a replica stays behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotProblem {
    /// The group of the replica.
    pub group: GroupId,
    /// The size of the snapshot, which is also the disk space that it needs.
    pub snapshot_bytes: u64,
    /// What is in its way.
    pub obstacle: SnapshotObstacle,
}

/// The cause of a [`SnapshotProblem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotObstacle {
    /// This node has refused the snapshot.
    NoRoom {
        /// How much more of its disk has to be free.
        lacking_bytes: u64,
    },
    /// This node had room at first, but a write or a sync has met a full disk or a quota.
    FailedWrite,
    /// This node sends the snapshot, and gets no further.
    Stall {
        /// The receiver.
        node: NodeId,
        /// The most that an attempt has sent.
        sent_bytes: u64,
    },
}

/// Keeps other snapshots from counting on the space that this one still needs, until it is dropped.
#[derive(Clone, Debug)]
pub struct SnapshotReservation(Arc<AtomicU64>);

impl SnapshotReservation {
    /// Notes that `bytes` more of the snapshot are on the disk.
    pub fn note_written(&self, bytes: u64) {
        self.0.update(Relaxed, Relaxed, |left| left.saturating_sub(bytes));
    }
}

/// The lock is held for one decision.
#[derive(Default)]
pub(crate) struct SnapshotRoom(Mutex<RoomState>);

#[derive(Default)]
struct RoomState {
    /// For each group, the disk space that its incoming snapshot still needs, in bytes.
    reservations: BTreeMap<GroupId, Weak<AtomicU64>>,
    /// For each group, what stops its snapshot, and when the last attempt was made.
    problems: BTreeMap<GroupId, (SnapshotProblem, Instant)>,
}

impl RoomState {
    /// Returns true if the problem is new.
    fn note_problem(&mut self, problem: SnapshotProblem) -> bool {
        let earlier = self.problems.insert(problem.group, (problem, Instant::now()));
        earlier.is_none_or(|(_, at)| at.elapsed() >= LACK_OF_ROOM_MEMORY)
    }
}

impl SnapshotRoom {
    /// Reserves the space for a snapshot of which `written_bytes` are on the disk already. The error
    /// is the number of bytes that are lacking.
    pub(crate) fn reserve(
        &self,
        group: GroupId,
        snapshot_bytes: u64,
        written_bytes: u64,
        space: Space,
    ) -> Result<SnapshotReservation, u64> {
        let mut state = self.0.lock();
        state.reservations.retain(|other, left| *other != group && left.strong_count() > 0);
        let others = state.reservations.values().filter_map(Weak::upgrade);
        let left_bytes = snapshot_bytes.saturating_sub(written_bytes);
        let needed_bytes = others.map(|it| it.load(Relaxed)).fold(left_bytes, u64::saturating_add);
        if space.has_room_for(needed_bytes) {
            let left = Arc::new(AtomicU64::new(left_bytes));
            state.reservations.insert(group, Arc::downgrade(&left));
            state.problems.remove(&group);
            return Ok(SnapshotReservation(left));
        }
        let wanted_bytes = needed_bytes.saturating_add(space.reserve_bytes);
        let lacking_bytes = wanted_bytes.saturating_sub(space.free_bytes).max(1);
        // Each installed snapshot frees the old files of its replica. So one that waits for its turn
        // is no problem yet.
        let obstacle = SnapshotObstacle::NoRoom { lacking_bytes };
        if state.reservations.is_empty()
            && state.note_problem(SnapshotProblem { group, snapshot_bytes, obstacle })
        {
            tracing::warn!(
                group,
                snapshot_bytes,
                lacking_bytes,
                "snapshot refused: no room on the disk"
            );
        }
        Err(lacking_bytes)
    }

    pub(crate) fn note_failed_write(&self, group: GroupId, snapshot_bytes: u64) {
        let obstacle = SnapshotObstacle::FailedWrite;
        self.0.lock().note_problem(SnapshotProblem { group, snapshot_bytes, obstacle });
    }

    pub(crate) fn end_problem(&self, group: GroupId) {
        self.0.lock().problems.remove(&group);
    }

    pub(crate) fn list_problems(&self) -> Vec<SnapshotProblem> {
        let mut state = self.0.lock();
        state.problems.retain(|_, (_, at)| at.elapsed() < LACK_OF_ROOM_MEMORY);
        state.problems.values().map(|(problem, _)| *problem).collect()
    }

    /// The least further space that would let one of the refused snapshots in.
    pub(crate) fn find_lacking_bytes(&self) -> Option<u64> {
        let lacking = |problem: SnapshotProblem| match problem.obstacle {
            SnapshotObstacle::NoRoom { lacking_bytes } => Some(lacking_bytes),
            SnapshotObstacle::FailedWrite | SnapshotObstacle::Stall { .. } => None,
        };
        self.list_problems().into_iter().filter_map(lacking).min()
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::log::SpaceLevel;

    use super::*;

    fn beyond_reserve(bytes: u64) -> Space {
        Space { free_bytes: 1_000 + bytes, reserve_bytes: 1_000, level: SpaceLevel::Ample }
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_needs_room_for_itself_once_and_a_refusal_is_reported_while_it_lasts() {
        let room = SnapshotRoom::default();
        assert_eq!(room.reserve(1, 100, 0, beyond_reserve(70)).unwrap_err(), 30);
        let obstacle = SnapshotObstacle::NoRoom { lacking_bytes: 30 };
        assert_eq!(
            room.list_problems(),
            [SnapshotProblem { group: 1, snapshot_bytes: 100, obstacle }]
        );
        assert!(room.reserve(1, 100, 30, beyond_reserve(70)).is_ok());
        assert_eq!(room.list_problems(), []);

        room.reserve(1, 100, 0, beyond_reserve(99)).unwrap_err();
        tokio::time::advance(LACK_OF_ROOM_MEMORY).await;
        assert_eq!(room.list_problems(), [], "no leader sends it any more");
    }

    #[tokio::test]
    async fn snapshots_that_do_not_fit_together_take_turns() {
        let room = SnapshotRoom::default();
        let first = room.reserve(1, 100, 0, beyond_reserve(150)).unwrap();
        first.note_written(40);
        assert_eq!(room.reserve(2, 100, 0, beyond_reserve(110)).unwrap_err(), 50);
        assert_eq!(room.list_problems(), []);
        drop(first);
        let _hanging = room.reserve(2, 100, 0, beyond_reserve(150)).unwrap();
        assert!(room.reserve(2, 100, 0, beyond_reserve(150)).is_ok(), "from a new leader");
    }
}
