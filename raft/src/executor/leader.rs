//! The parts of a replica that its executor uses.

use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::{ServerState, async_runtime::WatchReceiver as _};
use switchboard_engine::{Command, Reply, Shard, ValueOutcome};
use tokio::time::timeout;

use super::request::StepStop;
use crate::{
    admission::DiskAdmission, error::ProposeError, limits::COMMIT_WAIT_MAX, openraft::GroupRaft,
    read::barrier::ReadBarrier, replica_health::ReplicaHealth, time::log_time::LogTime,
};

pub(crate) struct ShardLeader {
    pub(crate) shard: Arc<Shard>,
    pub(crate) raft: GroupRaft,
    pub(crate) log_time: Arc<LogTime>,
    pub(crate) admission: Arc<DiskAdmission>,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(crate) lease_barrier: Arc<ReadBarrier>,
}

pub(super) enum CommitOutcome {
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

pub(super) type PendingCommit = BoxFuture<'static, CommitOutcome>;

impl ShardLeader {
    pub(super) fn has_lease(&self) -> bool {
        !self.health.is_withdrawn() && self.raft.has_lease(&self.shard)
    }

    pub(super) fn is_deposed(&self) -> bool {
        self.raft.metrics().borrow_watched().state != ServerState::Leader
    }

    pub(super) fn confirm(&self) -> PendingCommit {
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

    pub(super) fn can_commit(&self, round: &Command) -> bool {
        let can_serve = !self.health.is_withdrawn() && !self.raft.cut_off().is_set();
        can_serve && self.admission.accepts(std::slice::from_ref(round))
    }
}
