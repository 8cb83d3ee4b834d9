//! Checks service: every ready node gets an answer for every shard within a bound.
//!
//! A probe takes the way of a request. It goes to the leader that the node knows, unless that link is
//! cut. There it writes a large value, and reads another one that is in a file.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_engine::{
    Expiry, GroupId,
    internal::{Command, ValueKey, ValueOperation, WriteValue},
};
use switchboard_raft::{Consistency, Group, NodeId, Sickness};

use super::super::{GROUPS, Simulation};
use crate::sim::invariants::{CheckResult, violation};

const PAUSE_MS_MAX: u64 = 10_000;
const PROBE_INTERVAL_MS: u64 = 400;
pub(super) const LARGE_BYTES: usize = 8_000;

/// For each node and shard: when the latest probe that has succeeded was sent.
#[derive(Clone, Default)]
pub(super) struct ServiceProbes(Arc<Mutex<BTreeMap<(usize, GroupId), u64>>>);

pub(super) fn key(name: &str) -> ValueKey {
    ValueKey::new(b"", b"", name.as_bytes()).expect("a short key")
}

pub(super) fn put(name: &str, data: Vec<u8>, expiry: Expiry) -> Command {
    Command::WriteValue(WriteValue::new(key(name), ValueOperation::Put(data.into()), expiry))
}

pub(super) fn can_read_kept_value(group: &Group) -> bool {
    group.shard().find_value(&key("kept")).is_none_or(|it| group.shard().load_value(it).is_ok())
}

impl Simulation {
    /// Sends the probes that are due. A sound majority has been connected since `since_ms`. Returns the
    /// time up to which all ready nodes are known to have served.
    pub(super) fn probe_service(
        &self,
        probes: &ServiceProbes,
        since_ms: u64,
    ) -> Result<u64, crate::sim::invariants::Violation> {
        let mut served_ms = self.now_ms();
        let ready = (0..self.processes.len()).filter(|node| self.is_ready(*node));
        for (node, shard) in ready.flat_map(|node| [(node, GROUPS[1]), (node, GROUPS[2])]) {
            let own_ms = probes.0.lock().get(&(node, shard)).copied().unwrap_or(0).max(since_ms);
            check_pause(node, shard, self.now_ms() - own_ms)?;
            served_ms = served_ms.min(own_ms);
            if self.now_ms().is_multiple_of(PROBE_INTERVAL_MS) {
                self.send_probe(probes, node, shard);
            }
        }
        Ok(served_ms)
    }

    fn is_ready(&self, index: usize) -> bool {
        let ends_service = |sickness: &Sickness| {
            matches!(sickness, Sickness::CutOff | Sickness::DiskStalled { is_alone: true })
        };
        let node = self.processes[index].node();
        node.is_some_and(|node| !node.health().iter().any(|it| ends_service(&it.sickness)))
    }

    fn send_probe(&self, probes: &ServiceProbes, node: usize, shard: GroupId) -> Option<()> {
        let own = self.replica(node, shard)?;
        // A node whose replica is withdrawn asks the others who leads.
        let leader = match own.is_withdrawn() {
            true => self.leader_index(shard)?,
            false => own.leader()? as usize - 1,
        };
        if self.network.is_cut(node as NodeId + 1, leader as NodeId + 1) {
            return None;
        }
        let group = self.replica(leader, shard)?;
        let probes = probes.clone();
        let sent_ms = self.now_ms();
        self.processes[leader].spawn(async move {
            if is_served(&group).await {
                probes.0.lock().insert((node, shard), sent_ms);
            }
        });
        Some(())
    }
}

async fn is_served(group: &Group) -> bool {
    let Ok(written) = group.propose(vec![put("probe", vec![b'p'; LARGE_BYTES], Expiry::Never)])
    else {
        return false;
    };
    written.await.is_ok()
        && group.barrier(Consistency::Lease).await.is_ok()
        && can_read_kept_value(group)
}

fn check_pause(node: usize, shard: GroupId, pause_ms: u64) -> CheckResult {
    if pause_ms <= PAUSE_MS_MAX {
        return Ok(());
    }
    violation("service", format!("node {node} is ready, but has no answer for group {shard}"))
}
