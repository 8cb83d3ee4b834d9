//! The store in a few figures, computed from what its nodes report. `cluster status`, `top` and the
//! console all begin with these.

use std::collections::BTreeMap;

use serde::Serialize;
use switchboard_api::alarm;
use switchboard_api::v1::{self, catch_up_status::Phase, list_nodes_response::Node};

use super::memory::{measure_room, read_memory, read_size};
use crate::{inspection::status::replica_status, limits::LAG_ATTENTION_ENTRIES};

/// The alarms of a node that answers but cannot be relied on, each with its description.
const SICKNESSES: &[(&str, &str)] = &[
    (alarm::DISK_STALLED, "disk stalled"),
    (alarm::DAMAGED, "damaged data"),
    (alarm::DIVERGED, "diverged data"),
    (alarm::REPLICAS_DIFFER, "replicas differ"),
    (alarm::CUT_OFF, "cut off"),
    (alarm::LINK_CUT, "link cut"),
];

/// The figures of the whole store. Field names are JSON keys.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct StoreSummary {
    /// How many more nodes may fail, whichever they are. `None` if a majority is lost already.
    pub nodes_may_fail: Option<usize>,
    /// Values in all namespaces, counted once.
    pub keys: u64,
    /// The memory of all stored data, counted once.
    pub memory_bytes: u64,
    /// Its parts. Nodes of release 0.8.0 tell only that of the values.
    pub memory_by_kind: BTreeMap<&'static str, u64>,
    /// The room: the memory of all data at which the first node refuses more, if it all grows alike.
    pub memory_bytes_max: u64,
    /// True while a node refuses data for lack of memory.
    pub is_memory_full: bool,
    /// The traffic at all nodes together.
    #[serde(flatten)]
    pub traffic: TrafficRates,
    /// True if a gateway or chat process has run, or a message was stored.
    pub has_messenger: bool,
    /// When the newest complete backup was made. `None` if no node knows of one.
    pub last_backup_ms: Option<u64>,
}

/// The traffic of the last few seconds. Field names are JSON keys.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "`v1::ValueTraffic` describes the figures")]
pub struct TrafficRates {
    pub reads_per_second: f64,
    pub writes_per_second: f64,
    pub hits_per_second: f64,
    pub misses_per_second: f64,
    pub expired_per_second: f64,
    pub refusals_per_second: f64,
    /// Each latency is that of the slowest node.
    pub read_p50_us: u32,
    pub read_p99_us: u32,
    pub write_p50_us: u32,
    pub write_p99_us: u32,
    pub redis_clients: u32,
}

impl TrafficRates {
    /// Adds up the traffic of the nodes that have answered.
    pub fn of_nodes<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let mut sum = Self::default();
        for traffic in nodes.into_iter().filter_map(|node| node.status.as_ref()?.value_traffic) {
            let rate = |count: u64| count as f64 / f64::from(traffic.seconds.max(1));
            sum.reads_per_second += rate(traffic.reads);
            sum.writes_per_second += rate(traffic.writes);
            sum.hits_per_second += rate(traffic.hits);
            sum.misses_per_second += rate(traffic.misses);
            sum.expired_per_second += rate(traffic.expired);
            sum.refusals_per_second += rate(traffic.refusals);
            sum.read_p50_us = sum.read_p50_us.max(traffic.read_p50_us);
            sum.read_p99_us = sum.read_p99_us.max(traffic.read_p99_us);
            sum.write_p50_us = sum.write_p50_us.max(traffic.write_p50_us);
            sum.write_p99_us = sum.write_p99_us.max(traffic.write_p99_us);
            sum.redis_clients += traffic.redis_clients;
        }
        sum
    }
}

impl StoreSummary {
    /// Counts each shard once, as its most advanced replica reports it.
    pub fn new(nodes: &[Node], placement: &[v1::ShardInfo]) -> Self {
        let statuses = || nodes.iter().filter_map(|node| node.status.as_ref());
        let mut summary = Self {
            nodes_may_fail: count_spare_nodes(nodes, placement),
            memory_bytes_max: measure_room(nodes, placement),
            is_memory_full: statuses()
                .flat_map(|status| &status.refusing_alarm_names)
                .any(|name| name == alarm::MEMORY),
            traffic: TrafficRates::of_nodes(nodes),
            has_messenger: statuses().any(|status| status.has_messenger),
            last_backup_ms: statuses()
                .map(|status| status.last_backup_ms)
                .filter(|it| *it > 0)
                .max(),
            ..Self::default()
        };
        for shard in placement {
            let reports = nodes.iter().filter_map(|node| replica_status(node, shard.shard));
            let Some(newest) = reports.max_by_key(|status| status.applied_index) else { continue };
            summary.keys += newest.values;
            summary.memory_bytes += read_size(newest).memory;
            for (kind, bytes) in read_memory(newest).by_kind() {
                *summary.memory_by_kind.entry(kind).or_default() += bytes;
            }
            summary.has_messenger |= newest.sessions + newest.messages > 0;
        }
        summary
    }

    /// Says in a few words how many nodes may fail.
    pub fn describe_tolerance(&self) -> String {
        match self.nodes_may_fail {
            None => "Too many nodes have failed".to_owned(),
            Some(0) => "No node may fail".to_owned(),
            Some(1) => "1 node may fail".to_owned(),
            Some(count) => format!("{count} nodes may fail"),
        }
    }
}

/// Why the cluster cannot rely on a node. `None` if the node is healthy.
pub fn find_node_fault(node: &Node) -> Option<&'static str> {
    // A node that is being readmitted gets no requests yet, so it never answers.
    if node.returning {
        return Some("replicas of its lost disk are being removed");
    }
    let Some(status) = &node.status else { return Some("unreachable") };
    status.disk_almost_full.then_some("disk almost full").or(find_sickness(status))
}

pub(crate) fn find_sickness(status: &v1::StatusResponse) -> Option<&'static str> {
    let is_raised = |name: &str| status.alarm_names.iter().any(|raised| raised == name);
    SICKNESSES.iter().find(|(name, _)| is_raised(name)).map(|(_, text)| *text)
}

/// True if a leader reports that the replica of `node_id` is too far behind to take part in commits.
/// `shard` is `None` for the meta group.
fn is_far_behind(nodes: &[Node], shard: Option<u32>, node_id: u64) -> bool {
    let statuses = nodes.iter().filter_map(|node| node.status.as_ref());
    statuses
        .flat_map(|status| &status.catch_ups)
        .filter(|it| it.shard == shard && it.node_id == node_id)
        .any(|it| it.phase() != Phase::Log || it.entries_behind >= LAG_ATTENTION_ENTRIES)
}

/// The fewest healthy voters that a shard or the meta group has beyond its majority.
fn count_spare_nodes(nodes: &[Node], placement: &[v1::ShardInfo]) -> Option<usize> {
    let id_of = |node: &Node| node.node.as_ref().map_or(0, |info| info.node_id);
    let meta_voters = Vec::from_iter(nodes.iter().filter(|node| node.meta_voter).map(id_of));
    let shards = placement.iter().map(|info| (Some(info.shard), &info.replica_node_ids));
    let groups = shards.chain([(None, &meta_voters)]);
    let count_spare = |(shard, voters): (Option<u32>, &Vec<u64>)| {
        let members = || nodes.iter().filter(|node| voters.contains(&id_of(node)));
        let majority = voters.len() / 2 + 1;
        let answering = members().filter(|node| node.status.is_some()).count();
        let healthy = members()
            .filter(|node| find_node_fault(node).is_none())
            .filter(|node| !is_far_behind(nodes, shard, id_of(node)))
            .count();
        (answering >= majority).then(|| healthy.saturating_sub(majority))
    };
    // The shards of other cells have no voters here. `None` is the least of all results.
    groups.filter(|(_, voters)| !voters.is_empty()).map(count_spare).min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u64) -> Vec<Node> {
        let node = |node_id| Node {
            node: Some(v1::NodeInfo { node_id, ..Default::default() }),
            status: Some(v1::StatusResponse::default()),
            meta_voter: true,
            ..Node::default()
        };
        (1..=count).map(node).collect()
    }

    fn nodes_may_fail(nodes: &[Node], shards: &[&[u64]]) -> Option<usize> {
        let shard =
            |ids: &&[u64]| v1::ShardInfo { replica_node_ids: ids.to_vec(), ..Default::default() };
        StoreSummary::new(nodes, &Vec::from_iter(shards.iter().map(shard))).nodes_may_fail
    }

    #[test]
    fn the_weakest_group_decides_how_many_nodes_may_fail() {
        let mut nodes = nodes(5);
        assert_eq!(nodes_may_fail(&nodes, &[&[1, 2, 3, 4, 5], &[]]), Some(2));
        assert_eq!(nodes_may_fail(&nodes, &[&[1, 2, 3], &[3, 4, 5]]), Some(1));
        assert_eq!(nodes_may_fail(&nodes, &[&[1, 2, 3], &[1]]), Some(0));
        assert_eq!(nodes_may_fail(&nodes, &[&[1, 2]]), Some(0));
        nodes[3].status = None;
        assert_eq!(nodes_may_fail(&nodes, &[&[1, 2, 3]]), Some(1));
        nodes[4].status = None;
        assert_eq!(nodes_may_fail(&nodes, &[&[1, 2, 3]]), Some(0), "the meta group");
        assert_eq!(nodes_may_fail(&nodes, &[&[1, 2, 3], &[3, 4, 5]]), None);
    }

    #[test]
    fn the_room_is_that_of_the_fullest_node_also_while_it_is_down() {
        const MIB: u64 = 1 << 20;
        let mut nodes = nodes(2);
        let mut placement = Vec::new();
        for (shard, (node, mib)) in (0..).zip(nodes.iter_mut().zip([30, 10])) {
            let messages = v1::MemoryByKind { messages: mib * MIB, ..Default::default() };
            let replica = v1::ShardStatus {
                shard,
                memory_bytes: mib * MIB,
                memory_by_kind: Some(messages),
                ..Default::default()
            };
            // Without a known machine, a node has the default limit of 4 GiB.
            node.status = Some(v1::StatusResponse {
                shards: vec![replica],
                node_value_bytes_max: 4_096 * MIB,
                memory_bytes_max: 8_192 * MIB,
                ..Default::default()
            });
            let replica_node_ids = vec![u64::from(shard) + 1];
            placement.push(v1::ShardInfo { shard, replica_node_ids, ..Default::default() });
        }
        let summary = StoreSummary::new(&nodes, &placement);
        assert_eq!([summary.memory_bytes, summary.memory_by_kind["messages"]], [40 * MIB; 2]);
        assert_eq!(summary.memory_bytes_max, 4_096 * MIB * 40 / 30);

        nodes[0].status = None;
        nodes[1].status.as_mut().unwrap().memory_bytes_max = 100 * MIB;
        assert_eq!(StoreSummary::new(&nodes, &placement).memory_bytes_max, 100 * MIB);
    }

    #[test]
    fn a_sick_node_counts_as_failed() {
        let full = v1::StatusResponse { disk_almost_full: true, ..Default::default() };
        let with_alarm = |name: &str| v1::StatusResponse {
            alarm_names: vec![name.to_owned()],
            ..Default::default()
        };
        let mut nodes = nodes(3);
        for status in SICKNESSES.iter().map(|(name, _)| with_alarm(name)).chain([full]) {
            nodes[0].status = Some(status);
            assert_eq!(nodes_may_fail(&nodes, &[&[1, 2, 3]]), Some(0));
        }
        nodes[0].status = Some(with_alarm("single"));
        assert_eq!(nodes_may_fail(&nodes, &[&[1, 2, 3]]), Some(1));
    }

    #[test]
    fn a_replica_that_catches_up_counts_as_failed() {
        for (shard, node_id, phase, entries_behind, expected) in [
            (Some(0), 3, Phase::Transfer, 1, 0),
            (None, 3, Phase::Install, 1, 0),
            (Some(0), 3, Phase::Log, LAG_ATTENTION_ENTRIES, 0),
            (Some(0), 3, Phase::Log, LAG_ATTENTION_ENTRIES - 1, 1),
            // The target of a move has no vote yet.
            (Some(0), 4, Phase::Transfer, 1, 1),
        ] {
            let catch_up = v1::CatchUpStatus {
                shard,
                node_id,
                phase: phase.into(),
                entries_behind,
                ..Default::default()
            };
            let mut nodes = nodes(4);
            nodes[3].meta_voter = false;
            nodes[0].status =
                Some(v1::StatusResponse { catch_ups: vec![catch_up], ..Default::default() });
            let found = nodes_may_fail(&nodes, &[&[1, 2, 3]]);
            assert_eq!(found, Some(expected), "node {node_id} in {phase:?}");
        }
    }
}
