//! Read barriers: a check that this replica still leads, shared by concurrent reads.
//!
//! A check costs tens of microseconds in openraft, and a round trip to a majority if there is no
//! valid lease. This cost does not depend on the number of reads that share the check. A read must
//! not use a check that began before the read arrived. Reads that arrive during a check therefore
//! share the next check.
//!
//! While the leader is cut off from its majority, every check fails at once.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::BarrierError;
use crate::openraft::GroupRaft;
use crate::openraft::config::ELECTION_TIMEOUT_MAX;
use crate::openraft::types::TypeConfig;
use crate::{planted_bugs, tasks};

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
