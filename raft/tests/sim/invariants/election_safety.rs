//! Election safety: a group has at most one leader in a term.

use std::collections::BTreeMap;

use switchboard_engine::GroupId;
use switchboard_raft::NodeId;

use super::{CheckResult, ReplicaView, violation};

#[derive(Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<(GroupId, u64), NodeId>,
}

impl ElectionSafety {
    pub fn check(&mut self, replica: &ReplicaView<'_>) -> CheckResult {
        if !replica.is_leader() {
            return Ok(());
        }
        let (group, node, term) = (replica.group, replica.node_id, replica.status.term);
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
