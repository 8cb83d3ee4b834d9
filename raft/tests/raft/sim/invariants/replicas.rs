//! The invariants that are checked on every running replica. They store what they need from earlier
//! checks.

use std::collections::{BTreeMap, BTreeSet};

use switchboard_engine::{GroupId, LogId};
use switchboard_raft::NodeId;
use switchboard_raft::limits::{CLOCK_ANSWER_WAIT_MAX, CLOCK_JUMP_MAX_MS};

use super::{CheckResult, ReplicaView, violation};

/// Election safety: a group has at most one leader in a term.
#[derive(Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<(GroupId, u64), NodeId>,
}

impl ElectionSafety {
    pub fn check(&mut self, replica: &ReplicaView<'_>) -> CheckResult {
        if !replica.is_leader() {
            return Ok(());
        }
        let group = replica.group;
        let node = replica.node_id;
        let term = replica.status.term;
        let leader = *self.leaders.entry((group, term)).or_insert(node);
        if leader == node {
            return Ok(());
        }
        let details = format!("group {group}, term {term}: nodes {leader} and {node} lead");
        violation("election safety", details)
    }

    /// The number of terms with a leader.
    pub fn election_count(&self) -> u64 {
        self.leaders.len() as u64
    }
}

/// Log matching: entries with the same log id have the same content in every log, also after
/// restarts.
#[derive(Default)]
pub struct LogMatching {
    fingerprints: BTreeMap<(GroupId, LogId), u64>,
}

impl LogMatching {
    pub fn check(&mut self, replica: &ReplicaView<'_>) -> CheckResult {
        for (at, fingerprint) in &replica.new_entries {
            let known = *self.fingerprints.entry((replica.group, *at)).or_insert(*fingerprint);
            if known != *fingerprint {
                let group = replica.group;
                let node = replica.node_id;
                let details = format!("group {group}, entry {at}: node {node} has other content");
                return violation("log matching", details);
            }
        }
        Ok(())
    }
}

/// State machine safety: all replicas apply the same entry at an index, also after restarts.
#[derive(Default)]
pub struct StateMachineSafety {
    /// The term of each applied entry, by group and index.
    applied_terms: BTreeMap<GroupId, BTreeMap<u64, u64>>,
    /// The last index at which each replica was checked.
    checked: BTreeMap<(GroupId, NodeId), u64>,
}

impl StateMachineSafety {
    pub fn check(&mut self, replica: &ReplicaView<'_>) -> CheckResult {
        let Some(upto) = replica.applied else { return Ok(()) };
        let group = replica.group;
        let checked = self.checked.entry((group, replica.node_id)).or_default();
        // After a restart, entries since the checkpoint are applied again, and checked again.
        let first = (*checked).min(upto.index);
        *checked = upto.index;
        let applied_terms = self.applied_terms.entry(group).or_default();
        // A restored log begins at an index from the date, which is too high to count up to.
        let purged = replica.node.log().group_state(group).purged.map_or(0, |at| at.index);
        for index in first.max(purged)..=upto.index {
            // Skip entries that are purged or came with a snapshot. Other replicas had them in
            // their logs.
            let Some(at) = replica.log_id_at(index) else { continue };
            let term = *applied_terms.entry(index).or_insert(at.term);
            if term != at.term {
                let node = replica.node_id;
                let details =
                    format!("group {group}, index {index}: term {term}, but node {node} has {at}");
                return violation("state machine safety", details);
            }
        }
        Ok(())
    }

    /// The last entry of an earlier term that any replica has applied.
    pub fn last_applied_before(&self, group: GroupId, term: u64) -> Option<LogId> {
        let terms = self.applied_terms.get(&group)?;
        let (index, term) = terms.iter().rev().find(|(_, applied_term)| **applied_term < term)?;
        Some(LogId::new(*term, *index))
    }
}

/// Leader completeness: a leader has every entry that was committed in an earlier term.
#[derive(Default)]
pub struct LeaderCompleteness {
    /// Each leader is checked once, when it is first seen.
    checked: BTreeSet<(GroupId, u64)>,
}

impl LeaderCompleteness {
    pub fn check(
        &mut self,
        replica: &ReplicaView<'_>,
        applied: &StateMachineSafety,
    ) -> CheckResult {
        let group = replica.group;
        let term = replica.status.term;
        if !replica.is_leader() || !self.checked.insert((group, term)) {
            return Ok(());
        }
        // By log matching, a log that has the last entry also has all earlier entries.
        let Some(last) = applied.last_applied_before(group, term) else { return Ok(()) };
        let is_applied = replica.applied.is_some_and(|applied| applied >= last);
        if is_applied || replica.log_id_at(last.index) == Some(last) {
            return Ok(());
        }
        let node = replica.node_id;
        let details = format!("group {group}: node {node} leads term {term} without entry {last}");
        violation("leader completeness", details)
    }
}

/// Replicas agree: all replicas have the same state at the same log id.
#[derive(Default)]
pub struct ReplicasAgree {
    /// The first node that was seen at each log id, with the hash of its state.
    hashes: BTreeMap<(GroupId, LogId), (NodeId, u128)>,
}

impl ReplicasAgree {
    pub fn check(&mut self, replica: &ReplicaView<'_>) -> CheckResult {
        let Some(group) = replica.node.group(replica.group) else { return Ok(()) };
        let (at, hash) = group.shard().state_hash();
        let group = replica.group;
        let node = replica.node_id;
        let (first_node, first_hash) = *self.hashes.entry((group, at)).or_insert((node, hash));
        if first_hash == hash {
            return Ok(());
        }
        let details = format!("group {group} at {at}: nodes {first_node} and {node} differ");
        violation("replicas agree", details)
    }
}

#[derive(Clone, Copy, Debug)]
struct GrantedVote {
    term: u64,
    candidate: NodeId,
    /// The start count of the voter's process at the time of the vote.
    process_start: u64,
}

/// Vote durability: a replica that voted in a term does not vote for another candidate of the same
/// term, or for any candidate of an earlier term. It still knows the term after a restart on the
/// same disk.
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
        let node = replica.node_id;
        let group = replica.group;
        let term = replica.status.term;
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

pub const LOG_TIME_AHEAD_MS_MAX: u64 =
    CLOCK_JUMP_MAX_MS + CLOCK_ANSWER_WAIT_MAX.as_millis() as u64 / 2;

/// Log time: no replica applies a stamp that is ahead of the median of all clocks. The check allows
/// for the error of reading a peer's clock.
pub fn check_log_time(replica: &ReplicaView<'_>, median_clock_ms: u64) -> CheckResult {
    let log_time_ms = replica.status.log_time_ms;
    if log_time_ms <= median_clock_ms + LOG_TIME_AHEAD_MS_MAX {
        return Ok(());
    }
    let group = replica.group;
    let node = replica.node_id;
    let ahead_ms = log_time_ms - median_clock_ms;
    violation("log time", format!("group {group}, node {node}: {ahead_ms} ms ahead of the clocks"))
}
