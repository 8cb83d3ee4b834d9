//! Changes the members of a group, one step at a time, and reports how far each has caught up.
//!
//! ```text
//!  add_learner ─▶ it catches up: entries, or a snapshot ─▶ change_voters: joint, then new voters
//!  remove_learner ◀─ (undo, before the voters changed)
//! ```
//! Each step first checks whether it is done already, so an interrupted caller can repeat it.
//!
//! A group makes one change of its members at a time. On one replica, a lock ensures this. Across
//! replicas, openraft refuses a change while an earlier one is not committed.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Precondition, RaftMetrics, ServerState};
use tokio::time::timeout;

use super::Group;
use super::status::ReplicaRole;
use super::transfer::LeaderTransfer;
use crate::error::{MembershipError, TransferError};
use crate::limits::{MEMBERSHIP_WAIT_MAX, NEW_REPLICA_WAIT_MAX};
use crate::openraft::LatestMembership;
use crate::openraft::catch_ups::CatchUpProgress;
use crate::openraft::convert::to_engine;
use crate::openraft::transport::{PeerRequest, PeerResponse};
use crate::openraft::types::{CommittedLeaderId, TypeConfig};
use crate::read::Consistency;
use crate::tasks::join_all;
use crate::{NodeId, planted_bugs};

/// A follower that needs no snapshot is reported as catching up from this lag on.
const CATCH_UP_REPORTED_ENTRIES_MIN: u64 = 256;

/// Returns the change to propose for the given members, or `None` if they need no change.
type ChangePlan<'a> = &'a (dyn Fn(&LatestMembership) -> Option<ChangeMembers<NodeId, ()>> + Sync);

/// A replica's replication progress, as seen by its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationProgress {
    /// Index of the last entry that the replica is known to hold, or `None` if it never responded.
    pub matched: Option<u64>,
    /// Index of the leader's last entry.
    pub last: u64,
}

impl ReplicationProgress {
    /// The replica's lag behind the leader, in entries.
    #[must_use]
    pub fn behind(&self) -> u64 {
        self.last.saturating_sub(self.matched.unwrap_or(0))
    }

    /// Whether the replica has responded and lags by at most `entries_max` entries.
    #[must_use]
    pub fn is_near(&self, entries_max: u64) -> bool {
        self.matched.is_some() && self.behind() <= entries_max
    }
}

impl Group {
    /// Adds a node as a learner, which receives entries and does not vote. The node need not
    /// respond yet.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change_members(&|members| {
            (!members.nodes.contains(&node))
                .then(|| ChangeMembers::AddNodes(BTreeMap::from([(node, ())])))
        })
        .await
    }

    /// Removes a learner from the group.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change_members(&|members| {
            (members.nodes.contains(&node) && !members.voters.contains(&node))
                .then(|| ChangeMembers::RemoveNodes(BTreeSet::from([node])))
        })
        .await
    }

    /// Removes these nodes from the voters, and from the group.
    ///
    /// The other voters are read when the change is made, so concurrent changes to them are kept.
    /// If no voter would remain, nothing is changed.
    pub(crate) async fn remove_voters(
        &self,
        removed: &BTreeSet<NodeId>,
    ) -> Result<(), MembershipError> {
        self.change_members(&|members| {
            let remaining: BTreeSet<NodeId> = members.voters.difference(removed).copied().collect();
            (remaining.len() < members.voters.len() && !remaining.is_empty())
                .then_some(ChangeMembers::ReplaceAllVoters(remaining))
        })
        .await
    }

    /// Makes these learners or voters the only voters of the group, and returns when the change is
    /// complete. Earlier voters that are not in `voters` leave the group.
    ///
    /// The change is refused if a learner is too new to vote, or if no majority of the new voters
    /// responds. In these cases the group would get stuck in a change that cannot be undone.
    pub async fn change_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), MembershipError> {
        self.probe_and_change_voters(voters).await
    }

    fn probe_and_change_voters<'a>(
        &'a self,
        voters: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Result<(), MembershipError>> {
        Box::pin(async move {
            if voters.is_empty() {
                return Err(MembershipError::Refused { reason: "no voters given".to_owned() });
            }
            let members = self.read_members().await?;
            // With `SKIPPED_JOINT_STEP` planted, current voters are not probed: that bug shows only
            // if the change can proceed while a voter is unreachable.
            let is_asked = |node: &NodeId| {
                !members.voters.contains(node) || !planted_bugs::SKIPPED_JOINT_STEP.is_planted()
            };
            let others = voters.iter().copied().filter(|node| *node != self.node_id());
            let asked = others
                .filter(is_asked)
                .map(|node| async move { (!self.can_peer_vote(node).await).then_some(node) });
            let silent: Vec<NodeId> = join_all(asked).await.into_iter().flatten().collect();
            if let Some(node) = silent.iter().copied().find(|node| !members.voters.contains(node)) {
                return Err(MembershipError::TooNew { node });
            }
            if silent.len() * 2 >= voters.len() {
                let voters = voters.iter().copied().collect();
                return Err(MembershipError::Silent { silent, voters });
            }
            self.change_members(&|members| {
                (members.is_joint || members.voters != *voters)
                    .then(|| ChangeMembers::ReplaceAllVoters(voters.clone()))
            })
            .await
        })
    }

    /// Transfers leadership to another voter, and waits until this replica sees that voter lead.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), TransferError> {
        LeaderTransfer { group: self, to }.run().await
    }

    /// Whether a node's replica responds and may vote.
    #[doc(hidden)]
    pub async fn can_peer_vote(&self, node: NodeId) -> bool {
        let request = PeerRequest::IsNewReplica;
        let response = self.transport.call(node, self.id(), request, Some(NEW_REPLICA_WAIT_MAX));
        matches!(response.await, Ok(PeerResponse::IsNewReplica { is_new: false }))
    }

    /// Whether the group is in joint consensus. Also true if the group is stopped, because the
    /// answer is unknown then.
    pub async fn is_changing_voters(&self) -> bool {
        self.read_members().await.map_or(true, |members| members.is_joint)
    }

    /// Whether this node is making a change of the members at this moment.
    pub(crate) fn has_own_change_in_progress(&self) -> bool {
        self.membership_lock.try_lock().is_err()
    }

    /// Completes a change of the voters that an earlier leader left in joint consensus.
    pub async fn finish_voter_change(&self) -> Result<(), MembershipError> {
        self.change_members(&|members| {
            let next_voters = || ChangeMembers::ReplaceAllVoters(members.next_voters.clone());
            members.is_joint.then(next_voters)
        })
        .await
    }

    /// Completes an unfinished change of the voters, and returns them. Fails unless they are committed,
    /// and a majority has just confirmed that this replica leads.
    #[doc(hidden)]
    pub fn confirm_voters(&self) -> BoxFuture<'_, Result<BTreeSet<NodeId>, MembershipError>> {
        Box::pin(async move {
            self.finish_voter_change().await?;
            Ok(self.confirm_members().await?.voters)
        })
    }

    async fn confirm_members(&self) -> Result<LatestMembership, MembershipError> {
        self.barrier(Consistency::Linearizable).await.map_err(|_| MembershipError::NoQuorum)?;
        let members = self.read_members().await?;
        let is_settled = members.is_committed && !members.is_joint;
        if is_settled { Ok(members) } else { Err(MembershipError::InProgress) }
    }

    /// How far a member's replica has caught up. `None` if this replica does not lead, or the node
    /// is not a member.
    #[must_use]
    pub fn replication_progress(&self, node: NodeId) -> Option<ReplicationProgress> {
        let status = self.status();
        if status.role != ReplicaRole::Leader {
            return None;
        }
        let (_, matched) = status.replication.iter().find(|(member, _)| *member == node)?;
        let last = status.last_index.unwrap_or(0);
        Some(ReplicationProgress { matched: matched.map(|at| at.index), last })
    }

    /// The followers that catch up, if this replica leads. Those that are down are left out.
    #[must_use]
    pub fn catch_ups(&self) -> Vec<CatchUpProgress> {
        let status = self.status();
        let last = status.last_index.unwrap_or(0);
        let mut followers = Vec::new();
        for &(node, matched) in &status.replication {
            if node == self.node_id || !self.transport.can_reach(node) {
                continue;
            }
            let entries_behind = last.saturating_sub(matched.map_or(0, |at| at.index));
            let lags = matched.is_some() && entries_behind >= CATCH_UP_REPORTED_ENTRIES_MIN;
            let progress = match self.catch_ups.progress_of(node) {
                Some(progress) if entries_behind > 0 => progress,
                _ if lags => CatchUpProgress::default(),
                _ => continue,
            };
            followers.push(CatchUpProgress { node, entries_behind, ..progress });
        }
        followers
    }

    /// See [`CatchUps::end_replay`](crate::openraft::catch_ups::CatchUps::end_replay).
    pub(crate) fn end_replay(&self, node: NodeId) -> bool {
        self.catch_ups.end_replay(node)
    }

    /// The voters that are not known to hold the latest membership.
    ///
    /// Such a voter may still need a vote from a replica that has just left the group, so that
    /// replica has to be kept.
    #[must_use]
    pub fn voters_without_latest_membership(&self) -> Vec<NodeId> {
        let metrics = self.raft().metrics();
        let (voters, changed_at) = {
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            (membership.membership().voter_ids().collect(), membership.log_id().map(|at| at.index))
        };
        self.voters_without_entry(&voters, changed_at)
    }

    /// The voters, except this node, that are not known to hold the entry at `index`.
    fn voters_without_entry(&self, voters: &BTreeSet<NodeId>, index: Option<u64>) -> Vec<NodeId> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let matched = |node: &NodeId| {
            let replication = metrics.replication.as_ref().and_then(|all| all.get(node));
            replication.and_then(|at| at.as_ref()).map(|at| at.index)
        };
        let others = voters.iter().copied().filter(|node| *node != self.node_id());
        others.filter(|node| matched(node) < index).collect()
    }

    /// Whether a node may delete its replica of this group.
    ///
    /// True only if a majority has just confirmed that this replica leads, `node` is not a member,
    /// and every voter knows that `node` is not a member.
    pub(crate) fn may_drop_replica(&self, node: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            self.confirm_removal(node).await.is_some_and(|members| {
                self.voters_without_entry(&members.voters, members.changed_at).is_empty()
            })
        })
    }

    /// Returns the members if a majority has just confirmed that this replica leads, and that `node`
    /// is none of them.
    pub(crate) async fn confirm_removal(&self, node: NodeId) -> Option<LatestMembership> {
        self.confirm_members().await.ok().filter(|members| !members.nodes.contains(&node))
    }

    /// Proposes the change that `plan` returns for the current members, if any.
    fn change_members<'a>(
        &'a self,
        plan: ChangePlan<'a>,
    ) -> BoxFuture<'a, Result<(), MembershipError>> {
        Box::pin(async move {
            let _lock = self.membership_lock.lock().await;
            let members = self.read_members().await?;
            // A leader that has just removed itself still believes that it leads, but openraft
            // accepts no further change from it.
            let has_left = self.is_leader() && !members.voters.contains(&self.node_id());
            if has_left {
                return Err(MembershipError::NotLeader { leader: None });
            }
            if !members.is_committed {
                return Err(MembershipError::InProgress);
            }
            let Some(change) = plan(&members) else { return Ok(()) };
            self.wait_for_entry_of_term(members.term).await?;
            let committed_leader_id = CommittedLeaderId::new(members.term);
            let in_this_term = [Precondition::CommittedLeaderId { committed_leader_id }];
            let changed = self.raft().change_membership_if(change, false, in_this_term);
            match timeout(MEMBERSHIP_WAIT_MAX, changed).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(error)) => Err(to_membership_error(error)),
                Err(_) => Err(MembershipError::NoQuorum),
            }
        })
    }

    /// Waits until this leader has committed an entry of its term. Before that, openraft refuses a
    /// change, because an earlier leader's change may still be committed.
    async fn wait_for_entry_of_term(&self, term: u64) -> Result<(), MembershipError> {
        let is_decided = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.state != ServerState::Leader
                || metrics.last_applied.is_some_and(|at| to_engine(&at).term >= term)
        };
        let decided = self.raft().wait_until("entry of the term", MEMBERSHIP_WAIT_MAX, &is_decided);
        decided.await.map_err(|_| MembershipError::NoQuorum)?;
        let has_entry = self.shard().applied().is_some_and(|at| at.term >= term);
        if has_entry { Ok(()) } else { Err(MembershipError::NotLeader { leader: self.leader() }) }
    }

    async fn read_members(&self) -> Result<LatestMembership, MembershipError> {
        self.raft().read_membership().await.map_err(|_| MembershipError::Stopped)
    }
}

fn to_membership_error(
    error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
) -> MembershipError {
    match error {
        RaftError::Fatal(_) => MembershipError::Stopped,
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(forward)
            | ClientWriteError::LogEntryDiscarded(forward),
        ) => MembershipError::NotLeader { leader: forward.leader_id },
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_),
        )) => MembershipError::InProgress,
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => {
            MembershipError::NotLeader { leader: None }
        }
        RaftError::APIError(other) => MembershipError::Refused { reason: other.to_string() },
    }
}
