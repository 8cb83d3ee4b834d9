//! One sample of a cluster.
//!
//! Sessions and messages of a shard are counted once, as its leader reports them. Without a leader,
//! the figures come from the replica that has applied the most entries. If no replica of a shard
//! answers, the shard is not counted and causes an alarm.

#[cfg(test)]
mod tests;
mod totals;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use switchboard_api::v1::{self, list_nodes_response};
use switchboard_store::summary::{StoreSummary, TrafficRates, find_node_fault};

pub(super) use self::totals::ClusterTotals;
use super::poll::{ClusterState, PollResult};
use crate::command::gateway_ctl::kind_name;
use crate::command::moves::MoveStatus;
use crate::command::node;

/// Everything that `top` shows.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct ClusterSample {
    pub(super) store: StoreSummary,
    pub(super) nodes: Vec<NodeSample>,
    pub(super) shards: Vec<ShardSample>,
    /// `None` until the first answer.
    pub(super) gateways: Option<Vec<ProcessSample>>,
    /// `None` until the first answer.
    pub(super) moves: Option<Vec<MoveStatus>>,
    pub(super) totals: ClusterTotals,
    pub(super) faults: SampleFaults,
}

/// The errors of the requests that failed in this sample.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct SampleFaults {
    pub(super) store: Option<String>,
    pub(super) gateways: Option<String>,
    pub(super) moves: Option<String>,
}

/// A store node's statistics. If the node does not answer, these are the last known values.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct NodeSample {
    pub(super) node_id: u64,
    pub(super) address: String,
    pub(super) zone: String,
    /// `active`, `draining` or `removed`.
    pub(super) state: &'static str,
    pub(super) reachable: bool,
    /// Why the cluster cannot rely on the node.
    pub(super) fault: Option<&'static str>,
    /// Whether the node lost its disk and the cluster is still removing its old replicas.
    pub(super) returning: bool,
    pub(super) leads: usize,
    /// Number of replicas according to the placement.
    pub(super) replicas: usize,
    #[serde(flatten)]
    pub(super) traffic: TrafficRates,
    pub(super) sessions_led: u64,
    pub(super) messages_led: u64,
    pub(super) log_bytes: Option<u64>,
    pub(super) disk_almost_full: Option<bool>,
    pub(super) uptime_ms: Option<u64>,
    pub(super) version: Option<String>,
    /// Problems of the node that an operator must correct.
    pub(super) alarms: Vec<String>,
    /// The applied index of each replica, by shard.
    #[serde(skip)]
    pub(super) applied: BTreeMap<u32, u64>,
    /// The time at which the node answered.
    #[serde(skip)]
    pub(super) at: Duration,
}

/// A shard, with the figures of one replica.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct ShardSample {
    pub(super) shard: u32,
    /// 0 if there is no leader with a majority.
    pub(super) leader: u64,
    pub(super) term: u64,
    pub(super) committed_index: u64,
    pub(super) applied_index: u64,
    /// Committed entries that the slowest replica has not applied.
    pub(super) lag: u64,
    pub(super) keys: u64,
    pub(super) memory_bytes: u64,
    pub(super) sessions: u64,
    pub(super) messages: u64,
    pub(super) message_bytes: u64,
    pub(super) replicas: usize,
    pub(super) replicas_reachable: usize,
    /// The node that reported these figures; 0 if no replica has answered yet.
    #[serde(rename = "told_by")]
    pub(super) reporting_node: u64,
    #[serde(skip)]
    pub(super) at: Duration,
}

/// A gateway or a chat.
#[derive(Debug, Clone, Serialize)]
pub(super) struct ProcessSample {
    pub(super) name: String,
    pub(super) kind: &'static str,
    pub(super) address: String,
    pub(super) connections: u64,
    pub(super) load: f64,
    pub(super) lease_ms_left: u64,
    /// Problems of the process that an operator must correct.
    pub(super) alarms: Vec<String>,
}

impl ClusterSample {
    /// Builds the first sample from a poll.
    pub(super) fn new(result: PollResult) -> ClusterSample {
        ClusterSample::default().next(result)
    }

    /// Builds the next sample from `result`. Values that `result` lacks are carried over from
    /// `self`.
    pub(super) fn next(&self, result: PollResult) -> ClusterSample {
        let mut next = match result.cluster {
            Ok(state) => self.with_cluster_state(&state, result.at),
            Err(error) => {
                let faults = SampleFaults { store: Some(error), ..SampleFaults::default() };
                ClusterSample { faults, ..self.clone() }
            }
        };
        match result.gateways {
            Ok(processes) => {
                next.gateways = Some(processes.into_iter().map(ProcessSample::new).collect());
            }
            Err(error) => next.faults.gateways = Some(error),
        }
        match result.moves {
            Ok(moves) => next.moves = Some(moves.iter().map(MoveStatus::from).collect()),
            Err(error) => next.faults.moves = Some(error),
        }
        // Nodes of an earlier release do not say whether a messenger has run.
        next.store.has_messenger |= next.gateways.as_ref().is_some_and(|all| !all.is_empty());
        next.totals = ClusterTotals::new(&next);
        next
    }

    fn with_cluster_state(&self, state: &ClusterState, at: Duration) -> ClusterSample {
        let shards = state.placement.iter().map(|info| ShardSample::new(info, &state.nodes, at));
        let mut shards: Vec<ShardSample> = shards.collect();
        shards.sort_by_key(|shard| shard.shard);
        let nodes = state.nodes.iter().map(|node| NodeSample::new(node, state, &shards, at));
        let mut nodes: Vec<NodeSample> = nodes.collect();
        nodes.sort_by_key(|node| node.node_id);
        for node in nodes.iter_mut().filter(|node| !node.reachable) {
            if let Some(last) = self.nodes.iter().find(|last| last.node_id == node.node_id) {
                node.copy_last_figures(last);
            }
        }
        for shard in shards.iter_mut().filter(|shard| shard.reporting_node == 0) {
            if let Some(last) = self.shards.iter().find(|last| last.shard == shard.shard) {
                let replicas = shard.replicas;
                *shard = ShardSample { replicas, leader: 0, replicas_reachable: 0, ..last.clone() };
            }
        }
        let (gateways, moves) = (self.gateways.clone(), self.moves.clone());
        let store = StoreSummary::new(&state.nodes, &state.placement);
        ClusterSample { store, nodes, shards, gateways, moves, ..ClusterSample::default() }
    }
}

impl NodeSample {
    fn new(
        node: &list_nodes_response::Node,
        cluster: &ClusterState,
        shards: &[ShardSample],
        at: Duration,
    ) -> NodeSample {
        let state = node::state_name(node.state());
        let info = node.node.clone().unwrap_or_default();
        let status = node.status.as_ref();
        let replicas = status.iter().flat_map(|status| &status.shards);
        let led_shards = || shards.iter().filter(|shard| shard.leader == info.node_id);
        NodeSample {
            node_id: info.node_id,
            zone: node.zone.clone(),
            state,
            reachable: node.status.is_some(),
            fault: find_node_fault(node),
            traffic: TrafficRates::of_nodes([node]),
            returning: node.returning,
            leads: led_shards().count(),
            replicas: node::count_replicas(info.node_id, &cluster.placement),
            sessions_led: led_shards().map(|shard| shard.sessions).sum(),
            messages_led: led_shards().map(|shard| shard.messages).sum(),
            log_bytes: status.map(|status| status.log_bytes),
            disk_almost_full: status.map(|status| status.disk_almost_full),
            uptime_ms: status.map(|status| status.uptime_ms),
            applied: replicas.map(|replica| (replica.shard, replica.applied_index)).collect(),
            version: status.map(|status| status.version.clone()),
            alarms: status.map(|status| status.alarms.clone()).unwrap_or_default(),
            address: info.address,
            at,
        }
    }

    /// Restores the last figures of a node that does not answer. Figures that other nodes report
    /// about this node stay current.
    fn copy_last_figures(&mut self, last: &NodeSample) {
        *self = NodeSample {
            address: std::mem::take(&mut self.address),
            zone: std::mem::take(&mut self.zone),
            state: self.state,
            reachable: false,
            fault: self.fault,
            returning: self.returning,
            replicas: self.replicas,
            ..last.clone()
        };
    }

    pub(super) fn format_state(&self) -> String {
        node::format_state(self.state, self.fault)
    }
}

impl ShardSample {
    fn new(info: &v1::ShardInfo, nodes: &[list_nodes_response::Node], at: Duration) -> ShardSample {
        let report = |node: &list_nodes_response::Node| {
            let node_id = node.node.as_ref()?.node_id;
            let mut shards = node.status.as_ref()?.shards.iter();
            let status = shards.find(|status| status.shard == info.shard)?;
            info.replica_node_ids.contains(&node_id).then_some((node_id, *status))
        };
        let reports: Vec<(u64, v1::ShardStatus)> = nodes.iter().filter_map(report).collect();
        let replicas = info.replica_node_ids.len();
        // A term has at most one leader. A replica in an older term does not know the current
        // leader.
        let newest = reports.iter().map(|(_, status)| (status.term, status.leader_node_id)).max();
        let newest_leader = newest.map_or(0, |(_, leader)| leader);
        // Replicas still report the last leader after it has lost its majority.
        let has_majority = 2 * reports.len() > replicas;
        let leader = reports.iter().find(|(node, _)| *node == newest_leader && has_majority);
        let most_applied = || reports.iter().max_by_key(|(_, status)| status.applied_index);
        let Some((reporting_node, status)) = leader.or_else(most_applied) else {
            return ShardSample { shard: info.shard, replicas, at, ..ShardSample::default() };
        };
        let committed = reports.iter().map(|(_, status)| status.committed_index).max();
        let slowest = reports.iter().map(|(_, status)| status.applied_index).min();
        ShardSample {
            shard: info.shard,
            leader: leader.map_or(0, |(node, _)| *node),
            term: status.term,
            committed_index: status.committed_index,
            applied_index: status.applied_index,
            lag: committed.unwrap_or(0).saturating_sub(slowest.unwrap_or(0)),
            keys: status.values,
            memory_bytes: status.value_memory_bytes,
            sessions: status.sessions,
            messages: status.messages,
            message_bytes: status.message_bytes,
            replicas,
            replicas_reachable: reports.len(),
            reporting_node: *reporting_node,
            at,
        }
    }
}

impl ProcessSample {
    fn new(info: v1::GatewayInfo) -> ProcessSample {
        ProcessSample {
            kind: kind_name(info.kind()),
            name: info.name,
            address: info.address,
            connections: info.connections,
            load: info.load,
            lease_ms_left: info.lease_ms_left,
            alarms: info.alarms,
        }
    }
}
