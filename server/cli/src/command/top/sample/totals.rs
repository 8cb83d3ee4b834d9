//! Totals of a cluster, and its alarms.

use serde::Serialize;

use super::{ClusterSample, ProcessSample};

/// Cluster-wide totals, computed from the nodes and processes that answered.
#[derive(Debug, Clone, Default, Serialize)]
pub(in crate::command::top) struct ClusterTotals {
    pub(in crate::command::top) nodes: usize,
    pub(in crate::command::top) nodes_up: usize,
    pub(in crate::command::top) shards: usize,
    pub(in crate::command::top) shards_with_leader: usize,
    pub(in crate::command::top) sessions: u64,
    pub(in crate::command::top) messages: u64,
    pub(in crate::command::top) message_bytes: u64,
    /// `None` if unknown.
    pub(in crate::command::top) connections: Option<u64>,
    /// `None` if unknown.
    pub(in crate::command::top) moves: Option<usize>,
    /// Descriptions of everything that needs attention.
    pub(in crate::command::top) alarms: Vec<String>,
}

impl ClusterTotals {
    pub(super) fn new(sample: &ClusterSample) -> ClusterTotals {
        let members = || sample.nodes.iter().filter(|node| node.state != "removed");
        let counted_shards = || sample.shards.iter().filter(|shard| shard.replicas_reachable > 0);
        let device_connections = |processes: &Vec<ProcessSample>| {
            let gateways = processes.iter().filter(|process| process.kind == "gateway");
            gateways.map(|gateway| gateway.connections).sum()
        };
        ClusterTotals {
            nodes: members().count(),
            nodes_up: members().filter(|node| node.reachable).count(),
            shards: sample.shards.len(),
            shards_with_leader: sample.shards.iter().filter(|shard| shard.leader != 0).count(),
            sessions: counted_shards().map(|shard| shard.sessions).sum(),
            messages: counted_shards().map(|shard| shard.messages).sum(),
            message_bytes: counted_shards().map(|shard| shard.message_bytes).sum(),
            connections: sample.gateways.as_ref().map(device_connections),
            moves: sample.moves.as_ref().map(Vec::len),
            alarms: alarms(sample),
        }
    }
}

/// The problems of the cluster, and what this sample lacks.
fn alarms(sample: &ClusterSample) -> Vec<String> {
    let silent = sample.shards.iter().filter(|shard| shard.replicas_reachable == 0);
    let uncounted =
        silent.map(|it| format!("shard {}: no replica answers, so totals exclude it", it.shard));
    let faults = [("gateways", &sample.faults.gateways), ("moves", &sample.faults.moves)];
    let unknown = faults
        .into_iter()
        .filter_map(|(what, fault)| Some(format!("cannot list {what}: {}", fault.as_deref()?)));
    sample.problems.iter().cloned().chain(uncounted).chain(unknown).collect()
}
