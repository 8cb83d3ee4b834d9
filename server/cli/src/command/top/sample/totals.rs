//! Totals of a cluster, and its alarms.

use serde::Serialize;

use super::{ClusterSample, ProcessSample};
use crate::command::moves::MoveStatus;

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

fn alarms(sample: &ClusterSample) -> Vec<String> {
    let members = sample.nodes.iter().filter(|node| node.state != "removed");
    let nodes = members.filter_map(|node| Some(format!("node {}: {}", node.node_id, node.fault?)));
    let shards = sample.shards.iter().filter(|shard| shard.leader == 0);
    let shards = shards.map(|shard| match shard.replicas_reachable {
        0 => format!("shard {}: no replica answers, so totals exclude it", shard.shard),
        _ => format!("shard {}: no leader", shard.shard),
    });
    let is_stalled = |status: &&MoveStatus| !status.stalled.is_empty();
    let moves = sample.moves.iter().flatten().filter(is_stalled);
    let moves = moves.map(|stalled| format!("{} is stalled: {}", stalled.replica, stalled.stalled));
    let faults = [("gateways", &sample.faults.gateways), ("moves", &sample.faults.moves)];
    let unknown = faults
        .into_iter()
        .filter_map(|(what, fault)| Some(format!("cannot list {what}: {}", fault.as_deref()?)));
    let of_nodes = sample.nodes.iter().flat_map(|node| {
        node.alarms.iter().map(move |alarm| format!("node {}: {alarm}", node.node_id))
    });
    let of_processes = sample.gateways.iter().flatten().flat_map(|process| {
        let ProcessSample { kind, name, alarms, .. } = process;
        alarms.iter().map(move |alarm| format!("{kind} `{name}`: {alarm}"))
    });
    let faults = nodes.chain(shards).chain(moves).chain(unknown);
    faults.chain(of_nodes).chain(of_processes).collect()
}
