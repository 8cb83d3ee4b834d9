//! Vote durability: a replica that voted in a term does not vote for another candidate of the same
//! term, or for any candidate of an earlier term. It still knows the term after a restart on the
//! same disk.

use std::collections::BTreeMap;

use switchboard_engine::GroupId;
use switchboard_raft::NodeId;

use super::{CheckResult, ReplicaView, violation};

#[derive(Clone, Copy, Debug)]
struct GrantedVote {
    term: u64,
    candidate: NodeId,
    /// The start count of the voter's process at the time of the vote.
    process_start: u64,
}

#[derive(Default)]
pub struct VoteDurability {
    last_votes: BTreeMap<(NodeId, GroupId), GrantedVote>,
}

impl VoteDurability {
    /// Checks a vote that a replica has granted.
    pub fn check_granted(
        &mut self,
        (node, group): (NodeId, GroupId),
        (term, candidate): (u64, NodeId),
        process_start: u64,
    ) -> CheckResult {
        let vote = GrantedVote { term, candidate, process_start };
        let last = *self.last_votes.entry((node, group)).or_insert(vote);
        if term < last.term || (term == last.term && candidate != last.candidate) {
            let details = format!("node {node}, group {group}: {vote:?} after {last:?}");
            return violation("vote durability", details);
        }
        self.last_votes.insert((node, group), vote);
        Ok(())
    }

    /// Forgets the votes of a replica that was dropped or lost with its disk.
    pub fn forget_replica(&mut self, node: NodeId, group: GroupId) {
        self.last_votes.remove(&(node, group));
    }

    pub fn check(&self, replica: &ReplicaView<'_>) -> CheckResult {
        let (node, group, term) = (replica.node_id, replica.group, replica.status.term);
        let Some(last) = self.last_votes.get(&(node, group)) else { return Ok(()) };
        // Only a restart can lose a vote. The metrics show term 0 until openraft has started, and
        // may lag behind later.
        if term == 0 || replica.process_start == last.process_start || term >= last.term {
            return Ok(());
        }
        let details = format!("node {node}, group {group}: in term {term} after {last:?}");
        violation("vote durability", details)
    }
}
