//! The parts of a replica that its executor uses.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use switchboard_engine::{Command, CommandStatus, Reply, Shard, ValueOutcome, log::Log};

use super::request::StepStop;
use crate::{
    error::ProposeError,
    openraft::GroupRaft,
    propose::{admission::DiskAdmission, proposer::Proposer},
    read::barrier::ReadBarrier,
    replica_health::ReplicaHealth,
    time::log_time::LogTime,
};

pub(crate) struct ShardLeader {
    pub(crate) shard: Arc<Shard>,
    pub(crate) log: Log,
    pub(crate) raft: GroupRaft,
    pub(crate) proposer: Arc<Proposer>,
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
    /// Another writer has changed what a step has read.
    Conflict,
    Failed(StepStop),
}

pub(super) type PendingCommit = BoxFuture<'static, CommitOutcome>;

impl ShardLeader {
    pub(super) fn has_lease(&self) -> bool {
        !self.health.is_withdrawn() && self.raft.has_lease(&self.shard)
    }

    pub(super) fn confirm(&self) -> PendingCommit {
        if self.health.is_withdrawn() {
            return Box::pin(async { CommitOutcome::Failed(StepStop::Unavailable) });
        }
        let barrier = (!self.has_lease()).then(|| self.lease_barrier.clone());
        Box::pin(async move {
            match barrier {
                Some(barrier) if barrier.wait().await.is_err() => {
                    CommitOutcome::Failed(StepStop::Unavailable)
                }
                _ => CommitOutcome::Confirmed,
            }
        })
    }

    /// Proposes the effects of a round, or a tick.
    pub(super) fn commit(&self, command: Command) -> PendingCommit {
        let commands = vec![command];
        let can_serve = !self.health.is_withdrawn() && !self.raft.cut_off().is_set();
        let is_accepted = can_serve && self.admission.accepts(&commands);
        let proposed = is_accepted.then(|| self.proposer.propose_within(commands, Duration::ZERO));
        Box::pin(async move {
            let Some(Ok(replies)) = proposed else {
                return CommitOutcome::Failed(StepStop::Unavailable);
            };
            match replies.await.as_deref() {
                Ok([Reply::Value(reply)]) if reply.outcome == ValueOutcome::Applied => {
                    CommitOutcome::Applied(reply.version)
                }
                Ok([Reply::Value(_)]) => CommitOutcome::Conflict,
                Ok([Reply::Done(CommandStatus::Ok)]) => CommitOutcome::Confirmed,
                Err(ProposeError::OutcomeUnknown) => {
                    CommitOutcome::Failed(StepStop::OutcomeUnknown)
                }
                _ => CommitOutcome::Failed(StepStop::Unavailable),
            }
        })
    }
}
