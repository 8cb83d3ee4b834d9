//! Takes one step of a move, on the leader of the shard. The state of the group shows which steps
//! are done, so a call can be repeated.

use std::{collections::BTreeSet, sync::Arc};

use switchboard_api::v1::{self, MoveStep};
use switchboard_node::Replicas;
use switchboard_raft::{CatchUpPhase, CatchUpProgress, Group, MembershipError, NodeId};
use tonic::Status;

use crate::{
    errors,
    limits::{CATCH_UP_ENTRIES_MAX, HAND_OVER_ENTRIES_MAX, REPLAY_BYTES_MAX},
};

/// The state of the move after a step, or the reason why the step is blocked.
type StepResult = Result<v1::AdvanceMoveResponse, String>;

/// Changes the voters and the leader of a shard that this node leads.
pub struct MoveSteps {
    replicas: Arc<Replicas>,
}

impl MoveSteps {
    pub(crate) fn new(replicas: &Arc<Replicas>) -> Arc<Self> {
        Arc::new(Self { replicas: replicas.clone() })
    }

    /// Takes the next step of a move. If `request.allowed` does not cover that step yet, reports
    /// the step without taking it.
    pub(crate) async fn advance_move(
        &self,
        request: v1::AdvanceMoveRequest,
    ) -> Result<v1::AdvanceMoveResponse, Status> {
        let group = self.replicas.shard_replica(request.shard);
        let group = group.filter(|group| group.is_leader());
        let group = group.ok_or_else(|| errors::no_leader(request.shard))?;
        let step = if request.abort {
            self.undo_move(&group, request.to_node_id).await
        } else {
            self.take_next_step(&group, &request).await
        };
        let blocked = |blocked| v1::AdvanceMoveResponse {
            blocked,
            step: request.allowed,
            ..Default::default()
        };
        Ok(step.unwrap_or_else(blocked))
    }

    async fn take_next_step(
        &self,
        group: &Arc<Group>,
        request: &v1::AdvanceMoveRequest,
    ) -> StepResult {
        let v1::AdvanceMoveRequest { from_node_id: from, to_node_id: to, .. } = *request;
        let allowed = request.allowed();
        let voters: BTreeSet<NodeId> = group.status().voters.into_iter().collect();
        if to != 0 && !voters.contains(&to) {
            return self.add_replica(group, allowed, to, voters).await;
        }
        if from != 0 && voters.contains(&from) {
            return self.remove_replica(group, allowed, from, to, voters).await;
        }
        // Completes an interrupted voter change, if there is one.
        group.finish_voter_change().await.map_err(|error| error.to_string())?;
        let unaware = group.voters_without_latest_membership();
        if !unaware.is_empty() {
            let blocked = format!("nodes {unaware:?} have not received the new list of replicas");
            return Ok(v1::AdvanceMoveResponse {
                blocked,
                ..response_at_step(MoveStep::MoveRemoving)
            });
        }
        Ok(v1::AdvanceMoveResponse { done: true, ..response_at_step(MoveStep::MoveRemoving) })
    }

    /// Replicates to the new replica until it has nearly caught up, then promotes it to voter.
    async fn add_replica(
        &self,
        group: &Arc<Group>,
        allowed: MoveStep,
        to: NodeId,
        mut voters: BTreeSet<NodeId>,
    ) -> StepResult {
        let Some(progress) = group.replication_progress(to) else {
            group.limit_replay(REPLAY_BYTES_MAX).await;
            group.add_learner(to).await.map_err(|error| error.to_string())?;
            return Ok(response_at_step(MoveStep::MoveCatchingUp));
        };
        if !progress.is_near(CATCH_UP_ENTRIES_MAX) {
            let is_snapshot = |it: &CatchUpProgress| it.node == to && it.phase != CatchUpPhase::Log;
            let snapshot = group.catch_ups().into_iter().find(is_snapshot);
            return Ok(v1::AdvanceMoveResponse {
                matched_index: progress.matched.unwrap_or(0),
                last_index: progress.last,
                snapshot_bytes: snapshot.map_or(0, |it| it.sent_bytes),
                ..response_at_step(MoveStep::MoveCatchingUp)
            });
        }
        if allowed < MoveStep::MoveChanging {
            return Ok(response_at_step(MoveStep::MoveChanging));
        }
        voters.insert(to);
        match group.change_voters(&voters).await {
            Ok(()) => Ok(response_at_step(MoveStep::MoveHandingOver)),
            Err(MembershipError::TooNew { .. }) => Ok(response_at_step(MoveStep::MoveCatchingUp)),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Removes the old replica. If the old replica is the leader, it first transfers the
    /// leadership, which is faster than an election.
    async fn remove_replica(
        &self,
        group: &Group,
        allowed: MoveStep,
        from: NodeId,
        to: NodeId,
        mut voters: BTreeSet<NodeId>,
    ) -> StepResult {
        voters.remove(&from);
        let is_leader = from == self.replicas.node_id();
        let next = if is_leader { MoveStep::MoveHandingOver } else { MoveStep::MoveRemoving };
        if allowed < next {
            return Ok(response_at_step(next));
        }
        if is_leader {
            transfer_leadership(group, to, &voters).await?;
            return Ok(response_at_step(MoveStep::MoveRemoving));
        }
        let is_current = |node: &NodeId| {
            group
                .replication_progress(*node)
                .is_some_and(|progress| progress.is_near(CATCH_UP_ENTRIES_MAX))
        };
        let (current, behind): (Vec<NodeId>, Vec<NodeId>) =
            voters.iter().copied().partition(is_current);
        if current.len() <= voters.len() / 2 {
            return Err(format!(
                "nodes {behind:?} lack too many entries to continue without node {from}"
            ));
        }
        group.change_voters(&voters).await.map_err(|error| error.to_string())?;
        Ok(response_at_step(MoveStep::MoveRemoving))
    }

    /// Removes the new replica, which is usually a learner. It is a voter if its node lost its disk
    /// and was readmitted meanwhile.
    async fn undo_move(&self, group: &Group, to: NodeId) -> StepResult {
        let mut voters: BTreeSet<NodeId> = group.status().voters.into_iter().collect();
        let undone = match to {
            0 => Ok(()),
            _ if !voters.remove(&to) => group.remove_learner(to).await,
            _ if to == self.replicas.node_id() => {
                transfer_leadership(group, 0, &voters).await?;
                return Ok(response_at_step(MoveStep::MoveCatchingUp));
            }
            _ => group.change_voters(&voters).await,
        };
        undone.map_err(|error| error.to_string())?;
        Ok(v1::AdvanceMoveResponse { done: true, ..response_at_step(MoveStep::MoveCatchingUp) })
    }

    /// Transfers the leadership of a shard that this node leads.
    pub async fn transfer_leader(
        &self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse, Status> {
        let group = self.replicas.shard_replica(request.shard);
        let group = group.ok_or_else(|| errors::unknown_shard(request.shard))?;
        if self.replicas.raft().is_too_sick_to_lead(request.to_node_id, group.id()) {
            return Err(errors::too_sick_to_lead(request.to_node_id));
        }
        let transferred = group.transfer_leader(request.to_node_id).await;
        transferred.map_err(|error| errors::from_transfer_error(&error))?;
        Ok(v1::TransferLeaderResponse {})
    }
}

/// Transfers the leadership of a shard to the preferred node. If that node lags too far behind,
/// chooses the most up-to-date voter instead. The shard accepts no writes until the new leader has
/// all entries.
async fn transfer_leadership(
    group: &Group,
    preferred: NodeId,
    voters: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let missing_entries = |node: &NodeId| match group.replication_progress(*node) {
        Some(progress) if progress.matched.is_some() => progress.behind(),
        _ => u64::MAX,
    };
    let is_preferred_ready =
        voters.contains(&preferred) && missing_entries(&preferred) <= HAND_OVER_ENTRIES_MAX;
    let best = if is_preferred_ready {
        Some(preferred)
    } else {
        voters.iter().copied().min_by_key(|node| (missing_entries(node), *node))
    };
    let best = best.ok_or_else(|| "the shard has no other replica".to_owned())?;
    group.transfer_leader(best).await.map_err(|error| error.to_string())
}

fn response_at_step(step: MoveStep) -> v1::AdvanceMoveResponse {
    v1::AdvanceMoveResponse { step: step.into(), ..Default::default() }
}
