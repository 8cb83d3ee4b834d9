//! Reads of a replica: how fresh they are, and how a caller requests a fresher read.
//!
//! A read on the leader first waits at a [`ReadBarrier`]. A read on a follower sees the state that
//! the follower has applied, and [`Staleness`] says how old this state may be.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use openraft::{
    LinearizerOption, RaftMetrics, ServerState,
    errors::{LinearizableReadError, RaftError},
};
use parking_lot::Mutex;
use switchboard_engine::LogId;
use tokio::sync::oneshot;

use crate::{
    error::BarrierError,
    openraft::{
        GroupRaft, config::ELECTION_TIMEOUT_MAX, lease_instant::LeaseInstant, types::TypeConfig,
    },
    planted_bugs, tasks,
};

/// How fresh a read has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees what this replica has applied.
    Local,
    /// The read sees every write that was acknowledged before the read began. The leader trusts its
    /// lease, so this holds only while no node's clock runs too fast.
    Lease,
    /// The read sees every write that was acknowledged before the read began. The leader asks a
    /// majority.
    Linearizable,
}

type BarrierWaiter = oneshot::Sender<Result<(), BarrierError>>;

/// The leadership checks of one group, either by lease or by read index.
///
/// A check costs tens of microseconds in openraft, and a round trip to a majority if there is no
/// valid lease. This cost does not depend on the number of reads that share the check. A read must
/// not use a check that began before the read arrived. Reads that arrive during a check therefore
/// share the next check.
///
/// While the leader is cut off from its majority, every check fails at once.
pub(crate) struct ReadBarrier {
    raft: GroupRaft,
    /// How long before a check a majority may have confirmed the leadership.
    age_max: Duration,
    /// The lock is held only to add a waiter or to take all of them.
    queue: Mutex<BarrierQueue>,
}

#[derive(Default)]
struct BarrierQueue {
    is_running: bool,
    /// Waiters for the next check.
    waiters: Vec<BarrierWaiter>,
}

impl ReadBarrier {
    /// Creates a barrier that checks the leader's lease. If the lease has expired, the check waits
    /// for its renewal.
    pub(crate) fn by_lease(raft: GroupRaft) -> Arc<Self> {
        Arc::new(Self { raft, age_max: ELECTION_TIMEOUT_MAX, queue: Mutex::default() })
    }

    /// Creates a barrier that confirms leadership with a majority on every check (ReadIndex).
    pub(crate) fn by_read_index(raft: GroupRaft) -> Arc<Self> {
        Arc::new(Self { raft, age_max: Duration::ZERO, queue: Mutex::default() })
    }

    /// Waits for a successful check that began after this call. Then waits until everything that
    /// was committed at that check is applied on this node.
    pub(crate) async fn wait(self: &Arc<Self>) -> Result<(), BarrierError> {
        if planted_bugs::STALE_READ.is_planted() {
            return Ok(());
        }
        self.join_next_check().await.unwrap_or(Err(BarrierError::Stopped))
    }

    /// This function is not `async`, so that the check is compiled in this crate only.
    fn join_next_check(self: &Arc<Self>) -> oneshot::Receiver<Result<(), BarrierError>> {
        let (waiter, checked) = oneshot::channel();
        let was_running = {
            let mut queue = self.queue.lock();
            queue.waiters.push(waiter);
            std::mem::replace(&mut queue.is_running, true)
        };
        if !was_running {
            tasks::spawn(self.clone().run());
        }
        checked
    }

    /// Repeats the check until no read waits.
    async fn run(self: Arc<Self>) {
        loop {
            let waiters = {
                let mut queue = self.queue.lock();
                queue.is_running = !queue.waiters.is_empty();
                std::mem::take(&mut queue.waiters)
            };
            if waiters.is_empty() {
                return;
            }
            let result = tokio::select! {
                biased;
                () = self.raft.cut_off().wait() => Err(BarrierError::NoQuorum),
                result = self.check() => result,
            };
            for waiter in waiters {
                // Sending fails if the read was cancelled.
                let _ = waiter.send(result.clone());
            }
        }
    }

    async fn check(&self) -> Result<(), BarrierError> {
        let option = LinearizerOption::new(Some(self.age_max), true);
        let linearizer = self.raft.get_read_linearizer(option).boxed().await;
        let linearizer = linearizer.map_err(to_barrier_error)?;
        let ready = linearizer.await_ready(&self.raft).boxed().await;
        ready.map(drop).map_err(|_| BarrierError::Stopped)
    }
}

fn to_barrier_error(
    error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>,
) -> BarrierError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            BarrierError::NotLeader { leader: forward.leader_id }
        }
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => BarrierError::NoQuorum,
        RaftError::Fatal(_) => BarrierError::Stopped,
    }
}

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
///
/// Each append carries the leader's commit index. Once the follower has applied up to that index,
/// its state contains everything that was committed when the leader sent the append. The age is
/// counted from the arrival of the append, before its entries are written.
///
/// The travel time of the append is unknown and not included. It is bounded, because the transport
/// closes a connection that is silent for a few seconds.
#[derive(Default)]
pub(crate) struct FollowerFreshness {
    /// The lock is held for a few comparisons.
    state: Mutex<FreshnessState>,
}

#[derive(Clone, Copy, Default)]
struct FreshnessState {
    /// The oldest commit index that is not applied yet, with its time of arrival.
    pending: Option<(LeaseInstant, u64)>,
    /// Arrival time of the latest append whose commit index is known to be applied.
    fresh_at: Option<LeaseInstant>,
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
    pub(crate) fn observe(&self, committed: u64, applied: u64, arrived_at: LeaseInstant) {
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
        self.state.lock().fresh_at = Some(LeaseInstant::now());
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
        freshness.observe(5, 5, LeaseInstant::now());
        tokio::time::advance(SECOND).await;
        assert_eq!(freshness.age(5), Some(SECOND));
        freshness.observe(9, 5, LeaseInstant::now());
        tokio::time::advance(SECOND).await;
        assert_eq!(freshness.age(8), Some(2 * SECOND));
        assert_eq!(freshness.age(9), Some(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_of_a_busy_leader_stays_fresh() {
        let freshness = FollowerFreshness::default();
        for committed in 1..100 {
            // The follower is always one entry behind.
            freshness.observe(committed, committed - 1, LeaseInstant::now());
            tokio::time::advance(SECOND).await;
        }
        assert_eq!(freshness.age(98), Some(2 * SECOND));
    }
}
