//! Inspects every running replica between two steps, and passes the changes to the invariants.

use std::collections::BTreeMap;

use switchboard_engine::GroupId;
use switchboard_raft::operator;
use switchboard_raft::{Node, NodeId};

use crate::sim::invariants::{
    CheckResult, Invariants, ReplicaView, entry_fingerprint, replicas, violation,
};
use crate::sim::process::NodeProcess;

/// The term of each entry in a replica's log, by index.
type EntryTerms = BTreeMap<u64, u64>;

#[derive(Default)]
pub struct ReplicaObserver {
    pub invariants: Invariants,
    /// The logs at the last inspection, by node, process start count, and group.
    logs: BTreeMap<(NodeId, u64, GroupId), EntryTerms>,
    /// How often a replica truncated its log.
    pub truncations: u64,
}

impl ReplicaObserver {
    /// Checks the replicas of one node. `with_state` also compares their state, which is slow.
    pub fn check(
        &mut self,
        process: &NodeProcess,
        groups: &[GroupId],
        median_clock_ms: u64,
        with_state: bool,
    ) -> CheckResult {
        if let Some(error) = process.open_error() {
            return violation("restart", format!("node {} cannot open: {error}", process.id));
        }
        let Some(node) = process.node() else { return Ok(()) };
        for id in groups {
            let Some(group) = node.group(*id) else { continue };
            if let Some(reason) = operator::stop_reason(&group) {
                if process.disk.is_down() {
                    continue;
                }
                let details = format!("node {}, group {id} stopped: {reason}", process.id);
                return violation("availability", details);
            }
            let replica = self.view_replica(&node, process, *id);
            self.invariants.check(&replica)?;
            replicas::check_log_time(&replica, median_clock_ms)?;
            if with_state {
                self.invariants.check_state(&replica)?;
            }
        }
        Ok(())
    }

    fn view_replica<'a>(
        &mut self,
        node: &'a Node,
        process: &NodeProcess,
        group: GroupId,
    ) -> ReplicaView<'a> {
        let replica = node.group(group).expect("it was found before");
        let last = node.log().group_state(group).last;
        let terms = self.logs.entry((process.id, process.starts, group)).or_default();
        let end = last.map_or(0, |last| last.index + 1);
        let mut view = ReplicaView {
            node,
            node_id: process.id,
            group,
            process_start: process.starts,
            status: replica.status(),
            new_entries: Vec::new(),
            applied: replica.shard().applied(),
        };
        let mut first_changed = end;
        while let Some(at) = first_changed.checked_sub(1).and_then(|index| view.log_id_at(index))
            && terms.get(&at.index) != Some(&at.term)
        {
            first_changed = at.index;
        }
        let truncated = terms.split_off(&first_changed);
        if !truncated.is_empty() {
            self.truncations += 1;
        }
        // Entries that are purged at the same moment cannot be read. They were seen before.
        let entries = node.log().read(group, first_changed..end, usize::MAX).unwrap_or_default();
        for (at, payload) in entries {
            terms.insert(at.index, at.term);
            view.new_entries.push((at, entry_fingerprint(&payload)));
        }
        view
    }
}
