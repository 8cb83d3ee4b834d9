//! One sample of a cluster, with its totals and alarms. A node that does not answer keeps its last
//! figures.
//!
//! Sessions and messages of a shard are counted once, as its leader reports them. Without a leader,
//! the figures come from the replica that has applied the most entries. If no replica of a shard
//! answers, the shard is not counted and causes an alarm.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use serde::{Serialize, Serializer};
use switchboard_api::v1;
use switchboard_store::{
    VisibleSecrets, load_json,
    summary::{StoreSummary, TrafficRates},
    view::{ClusterView, NodeView, Severity, ShardView, find_problems},
};

use crate::command::{cluster_poll::PollResult, gateway_ctl::kind_name, moves::MoveStatus};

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
    /// `None` if the last request for it has failed.
    #[serde(serialize_with = "serialize_load")]
    pub(super) load: Option<v1::LoadReport>,
    pub(super) totals: ClusterTotals,
    pub(super) faults: SampleFaults,
    /// The problems of the view, apart from notices.
    #[serde(skip)]
    problems: Vec<String>,
}

/// Only an operator gets the report, and an operator may read all values and users.
fn serialize_load<S: Serializer>(
    load: &Option<v1::LoadReport>,
    json: S,
) -> Result<S::Ok, S::Error> {
    let visible = VisibleSecrets { has_keys: true, has_users: true };
    load.as_ref().map(|load| load_json(load, visible)).serialize(json)
}

/// The errors of the requests that failed in this sample.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct SampleFaults {
    pub(super) store: Option<String>,
    pub(super) gateways: Option<String>,
    pub(super) moves: Option<String>,
    pub(super) load: Option<String>,
}

/// A store node's statistics. If the node does not answer, these are the last known values.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct NodeSample {
    pub(super) node_id: u64,
    pub(super) address: String,
    pub(super) zone: String,
    /// `active`, `draining` or `removed`.
    pub(super) state: &'static str,
    #[serde(skip)]
    pub(super) state_and_fault: String,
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
    pub(super) disk_free_bytes: Option<u64>,
    pub(super) memory_used_bytes: Option<u64>,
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
        let mut next = match result.to_view() {
            Ok(view) => self.with_view(view, result.at),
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
        next.load = result.load.transpose().unwrap_or_else(|error| {
            next.faults.load = Some(error);
            None
        });
        next.totals = ClusterTotals::new(&next);
        next
    }

    /// The requests a second for `shard`. `None` if the load is unknown.
    pub(super) fn request_rate(&self, shard: u32) -> Option<f64> {
        let loads = &self.load.as_ref()?.shards;
        let found = loads.binary_search_by_key(&shard, |load| load.shard);
        Some(found.map_or(0.0, |index| loads[index].requests_per_second))
    }

    fn with_view(&self, view: ClusterView, at: Duration) -> ClusterSample {
        let mut shards = Vec::from_iter(view.shards.iter().map(|it| ShardSample::new(it, at)));
        let mut nodes = Vec::from_iter(view.nodes.iter().map(|it| NodeSample::new(it, &view, at)));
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
        let gateways = self.gateways.clone();
        let moves = self.moves.clone();
        let problems =
            find_problems(&view).into_iter().filter(|it| it.severity != Severity::Notice);
        let problems = problems.map(|problem| problem.line).collect();
        ClusterSample {
            store: view.store,
            nodes,
            shards,
            gateways,
            moves,
            problems,
            ..ClusterSample::default()
        }
    }
}

impl NodeSample {
    fn new(node: &NodeView, view: &ClusterView, at: Duration) -> NodeSample {
        let led_shards = || view.shards.iter().filter(|shard| shard.leader == Some(node.node));
        NodeSample {
            node_id: node.node,
            address: node.address.clone(),
            zone: node.zone.clone(),
            state: node.state,
            state_and_fault: node.format_state(),
            reachable: node.reachable,
            fault: node.fault,
            traffic: node.traffic,
            returning: node.returning,
            leads: node.leads,
            replicas: node.replicas,
            sessions_led: led_shards().map(|shard| shard.sessions).sum(),
            messages_led: led_shards().map(|shard| shard.messages).sum(),
            log_bytes: node.log_bytes,
            disk_free_bytes: node.disk_free_bytes,
            memory_used_bytes: node.memory_used_bytes,
            disk_almost_full: node.reachable.then_some(node.disk_almost_full),
            uptime_ms: node.uptime_ms,
            applied: node.report.shards.iter().map(|it| (it.shard, it.applied_index)).collect(),
            version: node.version.clone(),
            alarms: node.report.alarms.clone(),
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
            state_and_fault: std::mem::take(&mut self.state_and_fault),
            reachable: false,
            fault: self.fault,
            returning: self.returning,
            replicas: self.replicas,
            ..last.clone()
        };
    }
}

impl ShardSample {
    fn new(shard: &ShardView, at: Duration) -> ShardSample {
        let lags = || shard.replicas.iter().filter_map(|replica| replica.lag);
        ShardSample {
            shard: shard.shard,
            leader: shard.leader.unwrap_or(0),
            term: shard.term,
            committed_index: shard.report.committed_index,
            applied_index: shard.report.applied_index,
            lag: lags().max().unwrap_or(0),
            keys: shard.keys,
            memory_bytes: shard.report.memory_bytes,
            sessions: shard.sessions,
            messages: shard.messages,
            message_bytes: shard.message_bytes,
            replicas: shard.replicas.len(),
            replicas_reachable: lags().count(),
            reporting_node: shard.reporting_node.unwrap_or(0),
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
    fn new(sample: &ClusterSample) -> ClusterTotals {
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
