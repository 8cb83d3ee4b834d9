//! The leader executes steps in order, and commits their effects in rounds (`docs/design/shard.md#steps`).
//! This module has no stable API.
//!
//! ```text
//!  requests ─▶ turns.rs ▶ active_request.rs ─▶ rounds.rs ─ effects, stored replies ─▶ the writer
//!      ▲          │               └─▶ slow.rs: a thread for a long script
//!      └──────────┘ replies, once all that they have seen is committed
//! ```
//! The *origin* of a step is the process that has its client. It gives each step a number, the *ticket*.
//! The shard keeps a *stored reply* for each ticket, so that a step can be repeated.

mod active_request;
mod clock;
mod held_keys;
mod rounds;
mod slow;
mod stored_replies;
mod turns;

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use openraft::{ServerState, async_runtime::WatchReceiver as _};
use switchboard_engine::{
    FetchError,
    internal::{
        Command, Reply, Shard, ValueKey, ValueOutcome,
        steps::{OriginId, StepValues},
    },
};
use tokio::time::timeout;

use crate::{
    admission::DiskAdmission, error::ProposeError, limits::COMMIT_WAIT_MAX, openraft::GroupRaft,
    read::ReadBarrier, replica_health::ReplicaHealth, time::log_time::LogTime,
};

pub use self::clock::StepTime;
pub(crate) use self::{
    held_keys::ProposalGuard,
    turns::{Executor, ExecutorHandle, TurnEnd},
};

/// Steps of one client, in their order.
pub trait StepBatch: Send + Sync {
    fn count(&self) -> usize;

    /// The keys that a step names. It may use others too.
    fn list_keys(&self, index: usize) -> Vec<ValueKey>;

    /// A step may run several times, and only its last run counts.
    fn run(
        &self,
        index: usize,
        values: &mut StepValues<'_>,
        time: &mut StepTime,
        reply: &mut BytesMut,
    );

    /// Writes the reply to a step that the executor refuses.
    fn refuse(&self, refusal: &StepRefusal, reply: &mut BytesMut);

    /// Slow scripts have threads of their own, so that faulty ones hold up no other slow step.
    fn has_script(&self, _index: usize) -> bool {
        false
    }

    /// Takes out of a reply what the leader does after the commit.
    fn take_after_commit(&self, _index: usize, _reply: &mut BytesMut) -> Option<AfterCommit> {
        None
    }
}

/// Runs on the executor in the order of the steps, before their replies leave. If the step has had no
/// effect, it is dropped instead.
pub type AfterCommit = Box<dyn FnOnce(CommitCertainty) + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitCertainty {
    Committed,
    /// This leader will not learn the outcome, or has learned it after its successor has begun.
    Unknown,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct StepTickets {
    pub origin: OriginId,
    /// The ticket of the first step, at least 1. The others follow without a gap.
    pub first: u64,
    /// The ticket of a step that must have run before, or 0.
    pub after: u64,
    /// The origin waits for no step with a lower ticket.
    pub answered_below: u64,
    /// True if an earlier attempt may have taken effect.
    pub is_repeat: bool,
    /// True if the origin will not repeat a step whose outcome is unknown, so no reply is logged.
    pub is_only_attempt: bool,
}

pub struct StepRequest {
    pub steps: Arc<dyn StepBatch>,
    pub tickets: StepTickets,
    /// The limit for the values of the shard.
    pub memory_bytes_max: u64,
}

#[derive(Debug, Default)]
pub struct StepAnswer {
    /// The replies to the first steps.
    pub replies: Vec<Bytes>,
    /// Why the other steps have none.
    pub stop: Option<StepStop>,
    /// One answer of each round says how long its commit has taken.
    pub commit_time: Option<Duration>,
}

impl From<StepStop> for StepAnswer {
    fn from(stop: StepStop) -> Self {
        Self { stop: Some(stop), ..Self::default() }
    }
}

/// Why steps have no reply. Only after `OutcomeUnknown` may they have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepStop {
    /// The answer is full, or the step before them has not run. They can be sent again at once.
    SendAgain,
    /// The first of them is too large for an entry or for an answer, or needs another shard too.
    Unfit,
    /// This replica does not lead their shard, or is overloaded.
    Unavailable,
    OutcomeUnknown,
}

/// Why one step fails, while those after it go on.
#[derive(Debug)]
pub enum StepRefusal {
    MemoryFull,
    /// It creates a value in a namespace that has too many notices.
    TooManyExpired,
    DiskFull,
    Unreadable(FetchError),
    /// A value is unreadable on this replica, and no other one can take over yet.
    AwaitsStandIn,
    /// Its values kept changing or expiring while it ran.
    Contended,
    Panicked,
    /// A repeated read would now give another reply than the first time.
    ReadIsOutdated,
    /// A repeated step may have taken effect, but its reply was not kept.
    ReplyIsLost,
}

/// The parts of a replica that its executor uses.
pub(crate) struct ShardLeader {
    pub(crate) shard: Arc<Shard>,
    pub(crate) raft: GroupRaft,
    pub(crate) log_time: Arc<LogTime>,
    pub(crate) admission: Arc<DiskAdmission>,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(crate) lease_barrier: Arc<ReadBarrier>,
}

enum CommitOutcome {
    /// The effects have this version.
    Applied(u64),
    /// This replica still leads, and has applied all that was acknowledged before.
    Confirmed,
    /// What a step has read has expired, or another leader has changed it.
    Conflict,
    Failed(StepStop),
}

impl From<Result<Vec<Reply>, ProposeError>> for CommitOutcome {
    fn from(replies: Result<Vec<Reply>, ProposeError>) -> Self {
        match replies.as_deref() {
            Ok([Reply::Value(reply)]) if reply.outcome == ValueOutcome::Applied => {
                Self::Applied(reply.version)
            }
            Ok([Reply::Value(_)]) => Self::Conflict,
            Err(ProposeError::OutcomeUnknown) => Self::Failed(StepStop::OutcomeUnknown),
            _ => Self::Failed(StepStop::Unavailable),
        }
    }
}

type PendingCommit = BoxFuture<'static, CommitOutcome>;

impl ShardLeader {
    fn has_lease(&self) -> bool {
        !self.health.is_withdrawn() && self.raft.has_lease(&self.shard)
    }

    fn is_deposed(&self) -> bool {
        self.raft.metrics().borrow_watched().state != ServerState::Leader
    }

    fn confirm(&self) -> PendingCommit {
        if self.health.is_withdrawn() {
            return Box::pin(async { CommitOutcome::Failed(StepStop::Unavailable) });
        }
        let barrier = (!self.has_lease()).then(|| self.lease_barrier.clone());
        Box::pin(async move {
            let Some(barrier) = barrier else { return CommitOutcome::Confirmed };
            // The writer takes no proposal during this wait, so it needs a limit.
            match timeout(COMMIT_WAIT_MAX, barrier.wait()).await {
                Ok(Ok(_)) => CommitOutcome::Confirmed,
                _ => CommitOutcome::Failed(StepStop::Unavailable),
            }
        })
    }

    fn can_commit(&self, round: &Command) -> bool {
        let can_serve = !self.health.is_withdrawn() && !self.raft.cut_off().is_set();
        can_serve && self.admission.accepts(std::slice::from_ref(round))
    }
}
