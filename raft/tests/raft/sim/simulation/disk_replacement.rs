//! A node loses its disk and returns with an empty one.
//!
//! The node has forgotten its votes and entries. Each group therefore removes the node without
//! communicating with it, and then adds it again as a new member.

use std::collections::BTreeSet;

use switchboard_engine::GroupId;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_raft::NodeId;
use switchboard_raft::operator;

use super::{GROUPS, Simulation, VoteEvent};
use crate::sim::process::NodeCrash;

/// Milliseconds between two steps of the replacement.
const STEP_INTERVAL_MS: u64 = 20;

/// The node that has a new disk.
pub(super) struct DiskReplacement {
    node: usize,
    /// The groups in which the node was a voter. It has to become a voter of these groups again.
    voter_in: BTreeSet<GroupId>,
}

impl Simulation {
    /// Replaces a node's disk by an empty one.
    ///
    /// This happens only if every group has a majority without the node, and no other disk is
    /// missing. The cluster is not meant to survive the loss of more disks.
    pub(super) fn lose_disk(&mut self, index: usize) {
        let node = index as NodeId + 1;
        let is_busy = self.lost_disk.is_some() || self.membership_change.is_some();
        if is_busy || !self.processes[index].is_up() {
            return;
        }
        let mut voter_in = BTreeSet::new();
        for id in GROUPS {
            let Some(voters) = self.settled_voters(id) else { return };
            if voters.contains(&node) {
                if voters.len() < 3 {
                    return;
                }
                voter_in.insert(id);
            }
        }
        self.trace_event(format_args!("lose disk {index}, voter in {voter_in:?}"));
        self.counters.replaced_disks += 1;
        let restart_ms = self.now_ms() + self.random.below(400);
        self.processes[index].crash(NodeCrash::PowerCut, restart_ms);
        self.processes[index].disk = SimFiles::new(self.random.next());
        for id in GROUPS {
            self.vote_events.lock().push(VoteEvent::ReplicaLost { node, group: id });
            self.network.exclude(node, id);
        }
        self.lost_disk = Some(DiskReplacement { node: index, voter_in });
    }

    /// Returns the group's voters, or `None` during a membership change.
    ///
    /// Also returns `None` if a replica has a higher term than the leader. There may be a newer
    /// leader then, and the old leader may not know the latest voters.
    fn settled_voters(&self, id: GroupId) -> Option<BTreeSet<NodeId>> {
        let leader = self.replica(self.leader_index(id)?, id)?;
        let replicas = (0..self.processes.len()).filter_map(|index| self.replica(index, id));
        let highest_term = replicas.map(|replica| replica.status().term).max();
        if highest_term > Some(leader.status().term) {
            return None;
        }
        operator::settled_members(&leader).map(|members| members.voters)
    }

    /// Takes the next step for the node with the new disk, with one change of members at a time.
    pub(super) fn continue_disk_replacement(&mut self) {
        if !self.now_ms().is_multiple_of(STEP_INTERVAL_MS) || self.membership_change.is_some() {
            return;
        }
        let Some(DiskReplacement { node: index, voter_in }) = &self.lost_disk else { return };
        let index = *index;
        let node = index as NodeId + 1;
        let voter_in = voter_in.clone();
        for id in GROUPS {
            let leader = self.leader_index(id).filter(|leader| *leader != index);
            let Some(leader) = leader else { continue };
            let Some(group) = self.replica(leader, id) else { continue };
            let Some(members) = operator::settled_members(&group) else {
                // An earlier leader left a change unfinished.
                return self.start_membership_change(leader, async move {
                    operator::finish_voter_change(&group).await
                });
            };
            let is_member = members.voters.contains(&node) || members.learners.contains(&node);
            if self.network.is_excluded(node, id) {
                if is_member {
                    return self.start_membership_change(leader, async move {
                        operator::remove_member(&group, node).await
                    });
                }
                self.trace_event(format_args!("include {index} in {id}"));
                self.network.include(node, id);
            }
            if voter_in.contains(&id) && !members.voters.contains(&node) {
                let mut voters = members.voters;
                voters.insert(node);
                return self.start_membership_change(leader, async move {
                    operator::add_learner(&group, node).await
                        && operator::change_voters(&group, voters).await
                });
            }
        }
        let is_restored = GROUPS.iter().all(|id| {
            let is_voter = || self.settled_voters(*id).is_some_and(|voters| voters.contains(&node));
            !self.network.is_excluded(node, *id) && (!voter_in.contains(id) || is_voter())
        });
        if is_restored {
            self.trace_event(format_args!("disk replaced {index}"));
            self.lost_disk = None;
        }
    }
}
