//! The clocks of the cluster's nodes, as this node knows them: its own clock, and a recent reading
//! of each peer's clock.
//!
//! ```text
//!  own clock ─────────────────────────────────────┐
//!  peer 2: Unix time, read at a monotonic instant ─┼─▶ advance all to now ─▶ median, if a
//!  peer 3: Unix time, read at a monotonic instant ─┘                         majority is known
//! ```
//! The [clock exchange](crate::background::clock_exchange) refreshes the readings every second.
//!
//! Invariant: while a majority of the known clocks are right, so is the median. While a majority of all
//! clocks are right, a *confirmed* median is not ahead. If the number of clocks is even, the median is
//! the lower of the two middle values: log time that is too low only delays expiry, while log time that
//! is too high loses messages.
//!
//! After a wrong clock is corrected, other nodes still use their last reading of it until they read
//! the clock again. This takes at most [`CLOCK_READING_AGE_MAX`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;
use switchboard_engine::{Clock, GroupId};

use super::{ClockPace, whole_millis};
use crate::NodeId;
use crate::limits::{
    CLOCK_DISPUTE_WAIT_MAX, CLOCK_JUMP_MAX_MS, CLOCK_READING_AGE_MAX, CLOCK_STEADY_MIN,
};

/// A peer's clock, read at an instant of this node's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockReading {
    pub(crate) unix_ms: u64,
    pub(crate) read_at: Duration,
}

impl ClockReading {
    pub(crate) fn extrapolate(self, now: Duration) -> u64 {
        self.unix_ms.saturating_add(whole_millis(now.saturating_sub(self.read_at)))
    }

    /// Extrapolates the reading to `now`. Returns `None` if the reading is too old.
    fn unix_ms_at(self, now: Duration) -> Option<u64> {
        (now.saturating_sub(self.read_at) <= CLOCK_READING_AGE_MAX).then(|| self.extrapolate(now))
    }
}

/// The middle one of the known clocks, or the lower of the two middle ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MedianClock {
    pub(crate) unix_ms: u64,
    /// True if a majority of all nodes is known to be no further ahead.
    pub(crate) is_certain: bool,
    /// True if a majority of all nodes is known to be no further behind.
    pub(crate) is_confirmed: bool,
    /// True for up to [`CLOCK_DISPUTE_WAIT_MAX`] while the median is not confirmed, and is ahead of a
    /// known clock. The missing clocks may show that it is wrong.
    pub(crate) is_disputed: bool,
}

/// The clocks of all nodes that share a group with this one.
#[derive(Debug)]
pub(crate) struct ClusterClocks {
    own: Arc<dyn Clock>,
    /// Every peer with its last reading, or `None` while no group has members.
    ///
    /// Shared by the tasks that stamp entries and the task that reads clocks. The lock is held for
    /// a few comparisons.
    peers: Mutex<Option<BTreeMap<NodeId, Option<ClockReading>>>>,
    /// The log time of the shard that arrives from another cell, until its group is opened.
    arrival: Mutex<Option<(GroupId, ClockReading)>>,
    pace: ClockPace,
    /// The monotonic time at which the median was first disputed. Locked after `peers`.
    disputed_at: Mutex<Option<Duration>>,
    is_own_clock_wrong: AtomicBool,
    alarms: AtomicU64,
}

impl ClusterClocks {
    /// Creates the clocks for a node whose peers are not known yet. There is no median until
    /// [`Self::set_peers`] is called.
    pub(crate) fn new(own: Arc<dyn Clock>) -> Self {
        let is_own_clock_wrong = AtomicBool::new(false);
        let alarms = AtomicU64::new(0);
        Self {
            own,
            peers: Mutex::default(),
            arrival: Mutex::default(),
            pace: ClockPace::default(),
            disputed_at: Mutex::default(),
            is_own_clock_wrong,
            alarms,
        }
    }

    /// The clocks of a node that has no peers.
    #[cfg(test)]
    pub(crate) fn without_peers(own: Arc<dyn Clock>) -> Self {
        let clocks = Self::new(own);
        clocks.set_peers(Some(&BTreeSet::new()));
        clocks
    }

    /// This node's clock.
    pub(crate) fn own_clock(&self) -> &dyn Clock {
        &*self.own
    }

    /// The median of all clocks, or `None` while fewer than a majority are known.
    pub(crate) fn median_ms(&self) -> Option<u64> {
        self.median(None).map(|it| it.unix_ms)
    }

    /// The median of all clocks, or of the clocks of `among`, which include this node.
    ///
    /// `None` if `among` is empty, or while fewer than a majority of the clocks are known.
    pub(crate) fn median(&self, among: Option<&BTreeSet<NodeId>>) -> Option<MedianClock> {
        let own_ms = self.own.unix_ms();
        let now = self.own.monotonic();
        let peers = self.peers.lock();
        let peers = peers.as_ref()?;
        let nodes = among.map_or(peers.len() + 1, BTreeSet::len);
        let counted =
            peers.iter().filter(|(peer, _)| among.is_none_or(|nodes| nodes.contains(peer)));
        let known = counted.filter_map(|(_, reading)| (*reading)?.unix_ms_at(now));
        let mut clocks: SmallVec<[u64; 8]> = std::iter::once(own_ms).chain(known).collect();
        clocks.sort_unstable();
        if nodes == 0 {
            return None;
        }
        let majority_ms = *clocks.get(nodes / 2)?;
        let unix_ms = clocks[(clocks.len() - 1) / 2];

        let mut agreeing = 0;
        let mut has_clock_behind = false;
        let readings = peers.values().filter_map(|reading| (*reading)?.unix_ms_at(now));
        for clock_ms in readings.chain([own_ms]) {
            if clock_ms.saturating_add(CLOCK_JUMP_MAX_MS) >= unix_ms {
                agreeing += 1;
            } else {
                has_clock_behind = true;
            }
        }
        let is_confirmed = 2 * agreeing > peers.len() + 1;
        Some(MedianClock {
            unix_ms,
            is_certain: majority_ms.abs_diff(unix_ms) <= CLOCK_JUMP_MAX_MS,
            is_confirmed,
            is_disputed: self.observe_dispute(is_confirmed, has_clock_behind, now),
        })
    }

    /// Returns whether there is a dispute that is still worth waiting for.
    fn observe_dispute(&self, is_confirmed: bool, has_clock_behind: bool, now: Duration) -> bool {
        let mut disputed_at = self.disputed_at.lock();
        if is_confirmed {
            *disputed_at = None;
        }
        if is_confirmed || !has_clock_behind {
            return false;
        }
        let disputed_at = disputed_at.get_or_insert_with(|| {
            tracing::warn!(
                "the clocks of the running nodes differ, and no majority of all nodes agrees: \
                 correct the clocks, or start the other nodes"
            );
            now
        });
        now.saturating_sub(*disputed_at) < CLOCK_DISPUTE_WAIT_MAX
    }

    /// Notes the current median, and returns whether the median has kept pace with monotonic time
    /// for [`CLOCK_STEADY_MIN`].
    pub(crate) fn observe_median(&self, median_ms: u64) -> bool {
        self.pace.observe(median_ms, self.own.monotonic()) >= CLOCK_STEADY_MIN
    }

    /// How often this node's clock was found to be wrong.
    pub(crate) fn alarm_count(&self) -> u64 {
        self.alarms.load(Ordering::Relaxed)
    }

    /// Whether this node's clock was wrong at the last comparison with the median.
    pub(crate) fn is_own_clock_wrong(&self) -> bool {
        self.is_own_clock_wrong.load(Ordering::Relaxed)
    }

    /// Sets the peers whose clocks are used. With `None`, there is no median.
    pub(crate) fn set_peers(&self, ids: Option<&BTreeSet<NodeId>>) {
        let mut peers = self.peers.lock();
        let Some(ids) = ids else {
            *peers = None;
            return;
        };
        let peers = peers.get_or_insert_default();
        peers.retain(|id, _| ids.contains(id));
        for id in ids {
            peers.entry(*id).or_default();
        }
    }

    /// Whether this node shares a group with another one.
    pub(crate) fn has_peers(&self) -> bool {
        self.peers.lock().as_ref().is_some_and(|peers| !peers.is_empty())
    }

    /// Notes a new reading of a peer's clock.
    pub(crate) fn observe(&self, peer: NodeId, reading: ClockReading) {
        if let Some(known) = self.peers.lock().as_mut().and_then(|peers| peers.get_mut(&peer)) {
            *known = Some(reading);
        }
    }

    /// Notes the current log time of the predecessor of `successor`.
    pub(crate) fn observe_arrival(&self, successor: GroupId, log_time_ms: u64) {
        let reading = ClockReading { unix_ms: log_time_ms, read_at: self.own.monotonic() };
        *self.arrival.lock() = Some((successor, reading));
    }

    /// Takes the reading of [`Self::observe_arrival`], if it is for this group.
    pub(crate) fn take_arrival(&self, group: GroupId) -> Option<ClockReading> {
        self.arrival.lock().take_if(|(id, _)| *id == group).map(|(_, reading)| reading)
    }

    /// Compares this node's clock with the median, and raises or ends the alarm. Also tracks
    /// whether the median advances steadily, so that a leap is detected even while no entries are
    /// written.
    pub(crate) fn check_own_clock(&self) {
        let Some(median_ms) = self.median_ms() else { return };
        self.observe_median(median_ms);
        let own_ms = self.own.unix_ms();
        let is_own_clock_wrong = own_ms.abs_diff(median_ms) > CLOCK_JUMP_MAX_MS;
        let was_own_clock_wrong =
            self.is_own_clock_wrong.swap(is_own_clock_wrong, Ordering::Relaxed);
        if is_own_clock_wrong && !was_own_clock_wrong {
            self.alarms.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                own_ms,
                median_ms,
                "this node's clock differs from the median of all nodes: synchronise it with a \
                 time server"
            );
        } else if !is_own_clock_wrong && was_own_clock_wrong {
            tracing::info!(own_ms, median_ms, "this node's clock agrees with the median again");
        }
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::ManualClock;

    use super::*;

    const NOON: u64 = 1_700_000_000_000;
    const HOUR: u64 = 3_600_000;

    fn create_clocks(
        own_ms: u64,
        peers: &[(NodeId, Option<u64>)],
    ) -> (Arc<ManualClock>, ClusterClocks) {
        let own = Arc::new(ManualClock::at_unix_ms(own_ms));
        let clocks = ClusterClocks::new(own.clone());
        clocks.set_peers(Some(&peers.iter().map(|(id, _)| *id).collect()));
        for (id, unix_ms) in peers {
            if let Some(unix_ms) = *unix_ms {
                clocks.observe(*id, ClockReading { unix_ms, read_at: Duration::ZERO });
            }
        }
        (own, clocks)
    }

    #[test]
    fn a_node_without_peers_uses_its_own_clock() {
        assert_eq!(create_clocks(NOON, &[]).1.median_ms(), Some(NOON));
    }

    #[test]
    fn there_is_no_median_before_the_members_are_known() {
        let (_, clocks) = create_clocks(NOON + HOUR, &[]);
        clocks.set_peers(None);
        assert_eq!(clocks.median_ms(), None);
    }

    #[test]
    fn one_clock_that_is_an_hour_off_does_not_move_the_median() {
        for wrong in [NOON + HOUR, NOON - HOUR] {
            let with_wrong_peer = create_clocks(NOON, &[(2, Some(wrong)), (3, Some(NOON + 20))]).1;
            assert!(with_wrong_peer.median_ms().is_some_and(|ms| ms.abs_diff(NOON) <= 20));
            let with_wrong_own = create_clocks(wrong, &[(2, Some(NOON)), (3, Some(NOON + 20))]).1;
            assert!(with_wrong_own.median_ms().is_some_and(|ms| ms.abs_diff(NOON) <= 20));
        }
    }

    #[test]
    fn of_two_clocks_the_earlier_one_counts() {
        let ahead = create_clocks(NOON + HOUR, &[(2, Some(NOON)), (3, None)]).1;
        assert_eq!(ahead.median_ms(), Some(NOON));
        assert!(ahead.median(None).is_some_and(|it| !it.is_certain));
    }

    #[test]
    fn a_minority_of_known_clocks_gives_no_median() {
        assert_eq!(create_clocks(NOON, &[(2, None), (3, None)]).1.median_ms(), None);
        assert_eq!(
            create_clocks(NOON, &[(2, Some(NOON)), (3, None), (4, None)]).1.median_ms(),
            None
        );
    }

    #[test]
    fn a_majority_of_a_groups_members_is_enough_while_half_of_all_nodes_are_down() {
        let (_, clocks) = create_clocks(NOON, &[(2, Some(NOON + 20)), (3, None), (4, None)]);
        assert_eq!(clocks.median_ms(), None);
        let median_among =
            |nodes: BTreeSet<NodeId>| clocks.median(Some(&nodes)).map(|it| it.unix_ms);
        assert_eq!(median_among([1, 2, 3].into()), Some(NOON));
        assert_eq!(median_among([1, 3, 4].into()), None);
        assert_eq!(median_among(BTreeSet::new()), None, "no members are known");
    }

    #[test]
    fn readings_advance_with_monotonic_time_and_expire() {
        let (own, clocks) = create_clocks(NOON, &[(2, Some(NOON)), (3, Some(NOON))]);
        own.advance(Duration::from_secs(5));
        own.set_unix_ms(NOON + HOUR);
        assert_eq!(clocks.median_ms(), Some(NOON + 5_000));
        own.advance(CLOCK_READING_AGE_MAX);
        assert_eq!(clocks.median_ms(), None, "all readings have expired");
    }

    #[test]
    fn the_alarm_is_counted_once_until_the_clock_is_right_again() {
        let (own, clocks) = create_clocks(NOON, &[(2, Some(NOON)), (3, Some(NOON))]);
        own.set_unix_ms(NOON + HOUR);
        clocks.check_own_clock();
        clocks.check_own_clock();
        assert_eq!((clocks.alarm_count(), clocks.is_own_clock_wrong()), (1, true));
        own.set_unix_ms(NOON);
        clocks.check_own_clock();
        assert_eq!((clocks.alarm_count(), clocks.is_own_clock_wrong()), (1, false));
    }
}
