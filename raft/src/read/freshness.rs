//! How old the state of a follower is, for reads that accept a stale replica.
//!
//! Each append carries the leader's commit index. Once the follower has applied up to that index,
//! its state contains everything that was committed when the leader sent the append. The age is
//! counted from the arrival of the append, before its entries are written.
//!
//! The travel time of the append is unknown and not included. It is bounded, because the transport
//! closes a connection that is silent for a few seconds.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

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
