//! Read barriers: a check that this replica still leads, shared by concurrent reads.
//!
//! A check costs tens of microseconds in openraft, and a round trip to a majority if there is no
//! valid lease. This cost does not depend on the number of reads that share the check. A read must
//! not use a check that began before the read arrived. Reads that arrive during a check therefore
//! share the next check.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ServerState};
use parking_lot::Mutex;
use switchboard_engine::LogId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::BarrierError;
use crate::openraft::GroupRaft;
use crate::openraft::config::ELECTION_TIMEOUT_MAX;
use crate::openraft::lease_evidence::LeaseEvidence;
use crate::openraft::types::TypeConfig;
use crate::{NodeId, planted_bugs, tasks};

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
pub(crate) struct ReadBarrier {
    raft: GroupRaft,
    evidence: Arc<LeaseEvidence>,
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
    pub(crate) fn by_lease(raft: GroupRaft, evidence: Arc<LeaseEvidence>) -> Arc<Self> {
        Arc::new(Self { raft, evidence, age_max: ELECTION_TIMEOUT_MAX, queue: Mutex::default() })
    }

    /// Creates a barrier that confirms leadership with a majority on every check (ReadIndex).
    pub(crate) fn by_read_index(raft: GroupRaft, evidence: Arc<LeaseEvidence>) -> Arc<Self> {
        Arc::new(Self { raft, evidence, age_max: Duration::ZERO, queue: Mutex::default() })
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
            let result = self.check().await;
            for waiter in waiters {
                // Sending fails if the read was cancelled.
                let _ = waiter.send(result.clone());
            }
        }
    }

    async fn check(&self) -> Result<(), BarrierError> {
        let (began_at, mut age_max) = (Instant::now(), self.age_max);
        let is_recent = |sent_at| sent_at + self.age_max >= began_at;
        loop {
            let option = LinearizerOption::new(Some(age_max), true);
            let linearizer = self.raft.get_read_linearizer(option).boxed().await;
            let linearizer = linearizer.map_err(to_barrier_error)?;
            if self.evidence.has_majority(&self.raft.metrics().borrow_watched(), is_recent) {
                let ready = linearizer.await_ready(&self.raft).boxed().await;
                return ready.map(drop).map_err(|_| BarrierError::Stopped);
            }
            // openraft has counted an answer that did not come, so a new round of heartbeats decides.
            age_max = Duration::ZERO;
        }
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

/// Checks a leader's lease on the reader's own task, from the metrics that openraft has published.
///
/// The metrics may lag behind, but that only shortens the lease: until it ends, neither the leader
/// nor a majority grants a vote. The exception is a transfer of leadership, which the metrics do
/// not show. The [`LeaseEvidence`] has what the metrics cannot prove.
pub(crate) struct LeaderLease {
    pub(crate) evidence: Arc<LeaseEvidence>,
    /// Transfers that are not in `given_up_term` yet. A cancelled one stays counted, which is safe.
    transfers: AtomicU64,
    given_up_term: AtomicU64,
}

impl LeaderLease {
    pub(crate) fn new(evidence: Arc<LeaseEvidence>) -> Self {
        Self { evidence, transfers: AtomicU64::new(0), given_up_term: AtomicU64::new(0) }
    }

    /// Whether the state at `applied` has every write that any replica has applied. If not, the
    /// reader asks openraft.
    pub(crate) fn allows_read(&self, raft: &GroupRaft, applied: Option<LogId>) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters = || metrics.membership_config.voter_ids();
        let acked = metrics.last_quorum_acked.as_ref();
        let has_lease = voters().eq([metrics.id])
            || acked.is_some_and(|acked| {
                // The first condition keeps this replica from voting, and the second the others.
                openraft::Instant::elapsed(&**acked) < ELECTION_TIMEOUT_MAX
                    && self
                        .evidence
                        .has_majority(&metrics, |it| it.elapsed() < ELECTION_TIMEOUT_MAX)
            });
        // A leader knows what its predecessors committed only once it has an entry of its own term.
        let is_current = applied.is_some_and(|at| {
            at.term == metrics.current_term && at.index >= self.evidence.announced_commit()
        });
        // openraft itself transfers the leadership of a node that is no voter.
        let may_transfer = !voters().any(|voter| voter == metrics.id)
            || self.transfers.load(SeqCst) > 0
            || self.given_up_term.load(SeqCst) >= metrics.current_term;
        metrics.state == ServerState::Leader && has_lease && is_current && !may_transfer
    }

    /// Gives up the lease of the current term, and asks `to` to take over.
    pub(crate) fn transfer<'a>(
        &'a self,
        raft: &'a GroupRaft,
        to: NodeId,
    ) -> BoxFuture<'a, Result<(), Fatal<TypeConfig>>> {
        Box::pin(async move {
            self.transfers.fetch_add(1, SeqCst);
            raft.trigger().transfer_leader(to).await?;
            self.given_up_term.fetch_max(raft.read_membership().await?.term, SeqCst);
            self.transfers.fetch_sub(1, SeqCst);
            Ok(())
        })
    }
}
