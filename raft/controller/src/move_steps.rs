//! Takes one step of a move, at the leader of the shard. The members of the group show which steps are
//! done, so a call can be repeated.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use switchboard_engine::internal::{MoveStep, ReplicaMove};
use switchboard_raft::{CatchUpPhase, CatchUpProgress, Group, MembershipError, NodeId};
use tokio::time::{Instant, sleep};

use crate::{
    limits::{CATCH_UP_ENTRIES_MAX, HAND_OVER_ENTRIES_MAX},
    planted_bugs,
};

/// A new replica gets a snapshot instead of a log that is longer than this.
const REPLAY_BYTES_MAX: u64 = 8 << 20;
/// A distant replica always has many entries in flight. It counts as caught up if it lags by at most
/// this time, which covers the longest round trip between nodes.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);
/// How often the replica is checked within that time.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
pub struct MoveStepRequest {
    pub replica: ReplicaMove,
    /// The last step that the meta group has recorded. A later one is reported, and not taken.
    pub allowed: MoveStep,
    pub is_undo: bool,
}

/// The state of a move after a step.
#[derive(Clone, Debug)]
pub struct MoveStepReport {
    /// The current or next step.
    pub step: MoveStep,
    /// The move is complete if `step` is the last one, and else its target has left the group.
    pub has_ended: bool,
    /// The last log index known to be on the new replica, and the last one of the shard.
    pub matched_index: u64,
    pub last_index: u64,
    /// Bytes sent of the snapshot in transfer.
    pub snapshot_bytes: u64,
    /// Why the move makes no progress. Empty if it does.
    pub blocked: String,
}

impl MoveStepReport {
    #[must_use]
    pub fn at(step: MoveStep) -> Self {
        Self::blocked_at(step, String::new())
    }

    pub(crate) fn blocked_at(step: MoveStep, blocked: String) -> Self {
        Self { step, has_ended: false, matched_index: 0, last_index: 0, snapshot_bytes: 0, blocked }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.has_ended && self.step == MoveStep::Removing
    }

    /// True if the move is undone, but its source has no vote either.
    pub(crate) fn lacks_both_replicas(&self) -> bool {
        self.has_ended && self.step == MoveStep::HandingOver
    }
}

/// The error says why the step is blocked.
type StepResult<T = MoveStepReport> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// `group` is the replica of the shard on `leader`.
pub async fn take_move_step(
    group: &Arc<Group>,
    leader: NodeId,
    request: MoveStepRequest,
) -> MoveStepReport {
    let step = async {
        let voters = group.confirm_voters().await?;
        MovingShard { group, leader, voters, request }.take_step().await
    };
    step.await
        .unwrap_or_else(|error| MoveStepReport::blocked_at(request.allowed, error.to_string()))
}

struct MovingShard<'a> {
    group: &'a Arc<Group>,
    leader: NodeId,
    voters: BTreeSet<NodeId>,
    request: MoveStepRequest,
}

impl MovingShard<'_> {
    async fn take_step(self) -> StepResult {
        let ReplicaMove { from, to, .. } = self.request.replica;
        let has_arrived = to == 0 || self.voters.contains(&to);
        let has_left = !self.voters.contains(&from);
        // Once the old replica has lost its vote, only another move brings it back.
        let is_final = from != 0 && has_left && has_arrived;
        if self.request.is_undo && !is_final {
            self.remove_new_replica().await
        } else if !has_arrived {
            self.add_new_replica().await
        } else if !has_left {
            self.remove_old_replica().await
        } else {
            self.complete().await
        }
    }

    /// Replicates to the new replica until it has nearly caught up, and then gives it a vote.
    async fn add_new_replica(mut self) -> StepResult {
        let ReplicaMove { from, to, .. } = self.request.replica;
        let Some(progress) = self.group.replication_progress(to) else {
            self.group.limit_replay(REPLAY_BYTES_MAX).await;
            self.group.add_learner(to).await?;
            return Ok(MoveStepReport::at(MoveStep::CatchingUp));
        };
        if !self.keeps_up(to).await {
            let is_snapshot = |it: &CatchUpProgress| it.node == to && it.phase != CatchUpPhase::Log;
            let snapshot = self.group.catch_ups().into_iter().find(is_snapshot);
            return Ok(MoveStepReport {
                matched_index: progress.matched.unwrap_or(0),
                last_index: progress.last,
                snapshot_bytes: snapshot.map_or(0, |it| it.sent_bytes),
                ..MoveStepReport::at(MoveStep::CatchingUp)
            });
        }
        if self.request.allowed < MoveStep::Changing {
            return Ok(MoveStepReport::at(MoveStep::Changing));
        }
        self.voters.insert(to);
        // With a dead source among four voters, the shard would stop if the target died too. A source
        // that leads keeps its vote until it has handed the lead over.
        if from != self.leader {
            self.voters.remove(&from);
            self.check_voters_are_current().await?;
        }
        match self.group.change_voters(&self.voters).await {
            Ok(()) => Ok(MoveStepReport::at(MoveStep::HandingOver)),
            Err(MembershipError::TooNew { .. }) => Ok(MoveStepReport::at(MoveStep::CatchingUp)),
            Err(error) => Err(error.into()),
        }
    }

    /// An old replica that leads first transfers the leadership, which is faster than an election.
    async fn remove_old_replica(mut self) -> StepResult {
        let ReplicaMove { from, to, .. } = self.request.replica;
        let next = if from == self.leader { MoveStep::HandingOver } else { MoveStep::Removing };
        if self.request.allowed < next {
            return Ok(MoveStepReport::at(next));
        }
        if to != 0 && to != self.leader && !self.group.can_peer_vote(to).await {
            return Err(format!("node {to} does not answer").into());
        }
        self.voters.remove(&from);
        if from == self.leader {
            self.transfer_leadership().await?;
        } else {
            self.check_voters_are_current().await?;
            self.group.change_voters(&self.voters).await?;
        }
        Ok(MoveStepReport::at(MoveStep::Removing))
    }

    /// The move waits for no voter. The old replica stays on its disk until all of them know the change.
    async fn complete(self) -> StepResult {
        if planted_bugs::MOVE_WAITS_FOR_ALL_VOTERS.is_planted()
            && !self.group.voters_without_latest_membership().is_empty()
        {
            return Err("a voter lacks the new list of replicas".into());
        }
        // The source is a learner if this move undoes another one.
        self.group.remove_learner(self.request.replica.from).await?;
        Ok(MoveStepReport { has_ended: true, ..MoveStepReport::at(MoveStep::Removing) })
    }

    async fn remove_new_replica(mut self) -> StepResult {
        let ReplicaMove { from, to, .. } = self.request.replica;
        if !self.voters.remove(&to) {
            self.group.remove_learner(to).await?;
        } else if to == self.leader {
            self.transfer_leadership().await?;
            return Ok(MoveStepReport::at(MoveStep::CatchingUp));
        } else {
            self.group.change_voters(&self.voters).await?;
        }
        let lacks_source = from != 0 && !self.voters.contains(&from);
        let step = if lacks_source { MoveStep::HandingOver } else { MoveStep::CatchingUp };
        Ok(MoveStepReport { has_ended: true, ..MoveStepReport::at(step) })
    }

    fn count_missing_entries(&self, node: NodeId) -> u64 {
        let progress = self.group.replication_progress(node);
        progress.filter(|it| it.matched.is_some()).map_or(u64::MAX, |it| it.behind())
    }

    /// Whether a replica lags by few entries, or gets the present ones within a short time.
    async fn keeps_up(&self, node: NodeId) -> bool {
        let Some(first) = self.group.replication_progress(node) else { return false };
        let deadline = Instant::now() + CATCH_UP_TIME_MAX;
        while let Some(progress) = self.group.replication_progress(node) {
            if progress.is_near(CATCH_UP_ENTRIES_MAX) || progress.matched >= Some(first.last) {
                return true;
            }
            if progress.matched.is_none() || Instant::now() >= deadline {
                break;
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        false
    }

    async fn check_voters_are_current(&self) -> StepResult<()> {
        let is_minority = |nodes: &[NodeId]| nodes.len() * 2 < self.voters.len();
        let is_behind = |node: &NodeId| self.count_missing_entries(*node) > CATCH_UP_ENTRIES_MAX;
        let mut behind = Vec::from_iter(self.voters.iter().copied().filter(is_behind));
        if !is_minority(&behind) {
            let mut checks = Vec::new();
            for node in behind {
                checks.push(async move { (!self.keeps_up(node).await).then_some(node) });
            }
            behind = join_all(checks).await.into_iter().flatten().collect();
        }
        if is_minority(&behind) {
            return Ok(());
        }
        Err(format!("nodes {behind:?} lack too many entries for a change of the voters").into())
    }

    /// Prefers the target of the move. If that lags, chooses the most up-to-date voter, because the shard
    /// accepts no writes until the new leader has all entries.
    async fn transfer_leadership(&self) -> StepResult<()> {
        let to = self.request.replica.to;
        let is_target_ready =
            self.voters.contains(&to) && self.count_missing_entries(to) <= HAND_OVER_ENTRIES_MAX;
        let nearest = self.voters.iter().copied().min_by_key(|it| self.count_missing_entries(*it));
        let best = if is_target_ready { Some(to) } else { nearest };
        Ok(self.group.transfer_leader(best.ok_or("the shard has no other replica")?).await?)
    }
}
