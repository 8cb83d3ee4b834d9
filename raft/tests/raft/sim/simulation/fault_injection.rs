//! Applies faults to the cluster.

use std::collections::BTreeSet;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use switchboard_engine::GroupId;
use switchboard_raft::NodeId;
use switchboard_raft::limits::CLOCK_READING_AGE_MAX;
use switchboard_raft::operator;

use super::{Simulation, VoteEvent};
use crate::sim::faults::SimFault;
use crate::sim::network::POOR_NETWORK;
use crate::sim::process::NodeCrash;

/// A change of members in progress.
pub(super) struct MembershipChange {
    /// The node that makes the change, with its process start count. A crash ends the change.
    node: usize,
    process_start: u64,
    is_finished: Arc<AtomicBool>,
    has_succeeded: Arc<AtomicBool>,
}

impl Simulation {
    pub(super) fn inject(&mut self, fault: SimFault) {
        self.trace_event(format_args!("{fault:?}"));
        match fault {
            SimFault::Isolate { node, prefer_leader, neighbour } => {
                self.cut_off(self.choose_target_node(node, prefer_leader), neighbour, true);
            }
            SimFault::CutIncoming { node, prefer_leader } => {
                self.cut_off(self.choose_target_node(node, prefer_leader), None, false);
            }
            SimFault::DegradeNetwork => self.network.set_quality(POOR_NETWORK),
            SimFault::HealNetwork => self.network.heal(),
            SimFault::Crash { node, prefer_leader, power_cut, restart_after_ms } => {
                let node = self.choose_target_node(node, prefer_leader);
                let kind = if power_cut { NodeCrash::PowerCut } else { NodeCrash::Kill };
                self.crash(node, kind, restart_after_ms);
            }
            SimFault::CrashDuringDiskOperation { node, operation } => {
                let disk = &self.processes[node].disk;
                disk.crash_at(disk.operations() + operation);
            }
            SimFault::Blackout => {
                for node in 0..self.processes.len() {
                    let restart_after_ms = self.random.below(300);
                    self.crash(node, NodeCrash::PowerCut, restart_after_ms);
                }
            }
            SimFault::SetSyncTime { node, sync_ms_max } => {
                *self.processes[node].sync_ms_max.lock() = sync_ms_max;
            }
            // A single node has no other clock to compare with.
            SimFault::SetClockError { .. } if self.node_count() == 1 => {}
            SimFault::SetClockError { node, error_ms } => self.set_clock_error(node, error_ms),
            SimFault::TransferLeader { group, to } => self.transfer_leader(group, to),
            SimFault::Checkpoint { node, group } => self.checkpoint(node, group),
            SimFault::ChangeVoters { group } => self.change_voters(group),
            SimFault::RecreateReplica { node, group } => self.recreate_replica(node, group),
            SimFault::LoseDisk { node } => self.lose_disk(node),
        }
    }

    /// The given node, or the leader of some group if `prefer_leader` is set.
    fn choose_target_node(&self, node: usize, prefer_leader: bool) -> usize {
        let leader = if prefer_leader { self.leader_index(node as GroupId % 3) } else { None };
        leader.unwrap_or(node)
    }

    /// Skews one node's clock by `error_ms`, and corrects all others.
    ///
    /// After a clock was corrected, peers may use an old reading of it for some time. No other
    /// clock may be wrong during this time, because a majority of the clocks has to be right.
    fn set_clock_error(&mut self, node: usize, error_ms: i64) {
        let now_ms = self.now_ms();
        for (index, process) in self.processes.iter().enumerate() {
            if process.clock.error_ms() != 0 {
                let until_ms = now_ms + CLOCK_READING_AGE_MAX.as_millis() as u64;
                self.last_wrong_clock = Some((index, until_ms));
            }
            process.clock.set_error_ms(0);
        }
        let may_be_wrong =
            self.last_wrong_clock.is_none_or(|(last, until)| last == node || until < now_ms);
        if may_be_wrong {
            self.processes[node].clock.set_error_ms(error_ms);
        }
    }

    /// Cuts the links to a node and its neighbour, and also the links from them if `both_ways` is
    /// set.
    fn cut_off(&self, node: usize, neighbour: Option<usize>, both_ways: bool) {
        let inside: Vec<usize> = iter::once(node).chain(neighbour).collect();
        for outside in (0..self.processes.len()).filter(|index| !inside.contains(index)) {
            for inside in &inside {
                let outside = outside as NodeId + 1;
                let inside = *inside as NodeId + 1;
                self.network.cut_link(outside, inside);
                if both_ways {
                    self.network.cut_link(inside, outside);
                }
            }
        }
    }

    fn transfer_leader(&mut self, group: GroupId, to: usize) {
        let Some(leader) = self.leader_index(group).filter(|leader| *leader != to) else { return };
        let Some(group) = self.replica(leader, group) else { return };
        self.counters.leader_transfers += 1;
        self.processes[leader].spawn(async move {
            operator::transfer_leader(&group, to as NodeId + 1).await;
        });
    }

    fn checkpoint(&mut self, node: usize, group: GroupId) {
        let Some(group) = self.replica(node, group) else { return };
        self.counters.checkpoints += 1;
        self.processes[node].spawn(async move {
            operator::checkpoint_and_purge(&group).await;
        });
    }

    /// Recreates the replica of a node that has left the group. The search for such a node starts
    /// at the index `first`.
    fn recreate_replica(&self, first: usize, id: GroupId) {
        let leader = self.leader_index(id).and_then(|leader| self.replica(leader, id));
        let Some(leader) = leader else { return };
        let status = leader.status();
        let has_left = |index: &usize| {
            let was_member =
                self.replica(*index, id).is_some_and(|group| !group.status().voters.is_empty());
            let node = *index as NodeId + 1;
            was_member && !status.voters.contains(&node) && !status.learners.contains(&node)
        };
        let count = self.processes.len();
        let mut indexes = (first..first + count).map(|index| index % count);
        let Some(index) = indexes.find(has_left) else { return };
        let Some(node) = self.processes[index].node() else { return };
        let recreated = self.recreated_replicas.clone();
        let vote_events = self.vote_events.clone();
        self.processes[index].spawn(async move {
            if operator::recreate_replica(&node, id).await {
                recreated.fetch_add(1, Ordering::Relaxed);
                let lost = VoteEvent::ReplicaLost { node: index as NodeId + 1, group: id };
                vote_events.lock().push(lost);
            }
        });
    }

    fn crash(&mut self, node: usize, kind: NodeCrash, restart_after_ms: u64) {
        if self.processes[node].is_up() {
            self.counters.crashes += 1;
            let restart_ms = self.now_ms() + restart_after_ms;
            self.processes[node].crash(kind, restart_ms);
        }
    }

    /// Adds, removes or replaces a voter at random, unless members are changing already.
    fn change_voters(&mut self, id: GroupId) {
        let Some(leader) = self.leader_index(id) else { return };
        if self.membership_change.is_some() || self.lost_disk.is_some() {
            return;
        }
        let Some(group) = self.replica(leader, id) else { return };
        let voters: BTreeSet<NodeId> = group.status().voters.into_iter().collect();
        let others: Vec<NodeId> =
            (1..=self.node_count()).filter(|node| !voters.contains(node)).collect();
        let removed = voters.iter().copied().nth(self.random.below(voters.len() as u64) as usize);
        let added = others.get(self.random.below(others.len() as u64) as usize).copied();
        let mut next_voters = voters.clone();
        if let Some(added) = added {
            next_voters.insert(added);
        }
        // A group of two voters only gains a voter. A group in which all nodes vote only loses a
        // voter.
        if let Some(removed) = removed
            && (next_voters.len() > 3 || added.is_none())
        {
            next_voters.remove(&removed);
        }
        if next_voters == voters || next_voters.len() < 2 {
            return;
        }
        let promotion = self.promotion.clone();
        self.start_membership_change(leader, async move {
            let is_added = match added {
                Some(added) => operator::add_learner(&group, added).await,
                None => true,
            };
            *promotion.lock() = match added {
                Some(added) if is_added => Some((leader, added as usize - 1)),
                _ => None,
            };
            is_added && operator::change_voters(&group, next_voters).await
        });
    }

    /// Starts a change of members on a node. The future returns whether the change succeeded.
    pub(super) fn start_membership_change(
        &mut self,
        node: usize,
        change: impl Future<Output = bool> + Send + 'static,
    ) {
        let is_finished = Arc::new(AtomicBool::new(false));
        let has_succeeded = Arc::new(AtomicBool::new(false));
        self.membership_change = Some(MembershipChange {
            node,
            process_start: self.processes[node].starts,
            is_finished: is_finished.clone(),
            has_succeeded: has_succeeded.clone(),
        });
        self.processes[node].spawn(async move {
            if change.await {
                has_succeeded.store(true, Ordering::Relaxed);
            }
            is_finished.store(true, Ordering::Relaxed);
        });
    }

    /// Notes the end of a change of members, so that the next one can start.
    pub(super) fn finish_membership_change(&mut self) {
        let Some(change) = &self.membership_change else { return };
        let process = &self.processes[change.node];
        let has_crashed = process.starts != change.process_start || !process.is_up();
        if change.is_finished.load(Ordering::Relaxed) || has_crashed {
            self.counters.moves += u64::from(change.has_succeeded.load(Ordering::Relaxed));
            self.membership_change = None;
        }
    }
}
