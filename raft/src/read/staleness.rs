//! How stale a read of a replica may be.
//!
//! How old the state of a follower is, for reads that accept a stale replica.
//!
//! Each append carries the leader's commit index. Once the follower has applied up to that index,
//! its state contains everything that was committed when the leader sent the append. The age is
//! counted from the arrival of the append, before its entries are written.
//!
//! The travel time of the append is unknown and not included. It is bounded, because the transport
//! closes a connection that is silent for a few seconds.

use std::time::Duration;

use openraft::{Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;
use switchboard_engine::LogId;
use tokio::time::Instant;

use crate::openraft::config::ELECTION_TIMEOUT_MAX;
use crate::openraft::types::TypeConfig;

/// How stale a read of a replica may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Staleness {
    /// The last entry that the read sees.
    pub applied: Option<LogId>,
    /// Upper bound in milliseconds, or `None` if the replica does not know one.
    pub ms: Option<u64>,
}

impl Staleness {
    /// Returns zero staleness: the read sees everything that was committed when it began.
    pub(crate) fn fresh(applied: Option<LogId>) -> Self {
        Self { applied, ms: Some(0) }
    }

    /// The staleness of a leader is 0 within its lease, and afterwards the time since its last
    /// contact with a majority. A leader that is the only voter needs no lease, because no other
    /// node can commit. The staleness of a follower is `follower_age`.
    pub(crate) fn of_replica(
        metrics: &RaftMetrics<TypeConfig>,
        applied: Option<LogId>,
        follower_age: Option<Duration>,
    ) -> Self {
        let quorum_age = metrics.last_quorum_acked.as_ref().map(|acked| acked.elapsed());
        let is_only_voter = metrics.membership_config.voter_ids().eq([metrics.id]);
        let ms = match (metrics.state, quorum_age) {
            (ServerState::Leader, _) if is_only_voter => Some(0),
            (ServerState::Leader, Some(age)) if age <= ELECTION_TIMEOUT_MAX => Some(0),
            (ServerState::Leader, Some(age)) => u64::try_from(age.as_millis()).ok(),
            _ => follower_age.and_then(|age| u64::try_from(age.as_millis()).ok()),
        };
        Self { applied, ms }
    }
}

/// Tracks the commit indexes that a follower hears from its leader.
#[derive(Default)]
pub(crate) struct FollowerFreshness {
    /// The lock is held for a few comparisons.
    state: Mutex<FreshnessState>,
}

#[derive(Clone, Copy, Default)]
struct FreshnessState {
    /// The oldest commit index that is not applied yet, with its time of arrival.
    pending: Option<(Instant, u64)>,
    /// Arrival time of the latest append whose commit index is known to be applied.
    fresh_at: Option<Instant>,
}

impl FreshnessState {
    fn note_applied(&mut self, applied: u64) {
        if let Some((arrived_at, committed)) = self.pending
            && applied >= committed
        {
            self.fresh_at = Some(arrived_at);
            self.pending = None;
        }
    }
}

impl FollowerFreshness {
    /// Notes the commit index of an append that arrived at `arrived_at`.
    pub(crate) fn observe(&self, committed: u64, applied: u64, arrived_at: Instant) {
        let mut state = self.state.lock();
        state.note_applied(applied);
        if applied >= committed {
            state.fresh_at = state.fresh_at.max(Some(arrived_at));
        } else {
            // A later index does not replace a pending one. If it did, under load the pending index
            // would keep moving and never be reached.
            state.pending.get_or_insert((arrived_at, committed));
        }
    }

    /// Notes that this replica leads within its lease. Otherwise it would seem as old as its whole
    /// term between stepping down and the first append of its successor.
    pub(crate) fn note_lead(&self) {
        self.state.lock().fresh_at = Some(Instant::now());
    }

    /// How old the applied state may be. `None` after startup, until the follower has received a
    /// commit index and applied up to it.
    pub(crate) fn age(&self, applied: u64) -> Option<Duration> {
        let mut state = self.state.lock();
        state.note_applied(applied);
        state.fresh_at.map(|at| at.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn age_counts_from_the_arrival_of_an_applied_commit_index() {
        let freshness = FollowerFreshness::default();
        assert_eq!(freshness.age(0), None);
        freshness.observe(5, 5, Instant::now());
        tokio::time::advance(SECOND).await;
        assert_eq!(freshness.age(5), Some(SECOND));
        freshness.observe(9, 5, Instant::now());
        tokio::time::advance(SECOND).await;
        assert_eq!(freshness.age(8), Some(2 * SECOND));
        assert_eq!(freshness.age(9), Some(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_of_a_busy_leader_stays_fresh() {
        let freshness = FollowerFreshness::default();
        for committed in 1..100 {
            // The follower is always one entry behind.
            freshness.observe(committed, committed - 1, Instant::now());
            tokio::time::advance(SECOND).await;
        }
        assert_eq!(freshness.age(98), Some(2 * SECOND));
    }
}
