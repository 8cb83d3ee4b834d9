//! Builds the view from the meta group and from the last report of each node.

use std::{collections::BTreeMap, time::Duration};

use switchboard_engine::internal::{MetaState, NodeInfo, NodeState, PlacementIntent};
use switchboard_raft::NodeId;
use tokio::time::Instant;

use crate::{
    host::NodeReport,
    planted_bugs,
    view::{NodeFault, PlacementNode, PlacementShard, PlacementView, ResourceBytes, Weighing},
};

/// A full node that has given up a replica gets this time to delete it, before it gives up the next.
const SHED_PAUSE: Duration = Duration::from_secs(10);

struct NodeObservation {
    /// A node with a new disk begins without the faults of its old one.
    disk_id: [u8; 16],
    report: Option<NodeReport>,
    faulty_since: Option<Instant>,
    silent_since: Option<Instant>,
    /// The silence that the other nodes had seen before `silent_since`. `None` once the node has been
    /// heard, because this leader then knows better.
    earlier_silence: Option<Duration>,
    full_since: Option<Instant>,
    /// How many replicas the placement gave the node, and when that number last fell.
    replica_count: usize,
    relieved_at: Option<Instant>,
}

impl NodeObservation {
    fn sheds_replica(&self, replica_count: usize, replace_after: Duration) -> bool {
        let is_overdue = self.full_since.is_some_and(|at| at.elapsed() >= replace_after);
        let has_freed_space = replica_count >= self.replica_count
            && self.relieved_at.is_none_or(|at| at.elapsed() >= SHED_PAUSE);
        !replace_after.is_zero() && is_overdue && has_freed_space
    }
}

/// What one leader of the meta group has seen. The next one takes over only what a majority has seen,
/// because it may have been cut off.
#[derive(Default)]
pub(crate) struct NodeObserver {
    nodes: BTreeMap<NodeId, NodeObservation>,
}

impl NodeObserver {
    /// `agreed_outage` is the silence of the member that a majority has seen so far.
    pub(crate) fn record(
        &mut self,
        meta: &MetaState,
        member: &NodeInfo,
        report: Option<NodeReport>,
        agreed_outage: Duration,
    ) {
        let now = Instant::now();
        let before = self.find(member);
        let fault = report.as_ref().map_or(Some(NodeFault::Silent), |report| report.fault);
        let is_silent = fault.is_some_and(NodeFault::is_silence);
        let is_full = fault == Some(NodeFault::DiskFull);
        let faulty_since = before.and_then(|it| it.faulty_since).unwrap_or(now);
        let silent_since = before.and_then(|it| it.silent_since).unwrap_or(now);
        let full_since = before.and_then(|it| it.full_since).unwrap_or(now);

        // The reports of the other nodes may arrive after the first poll.
        let earlier_silence = if self.nodes.contains_key(&member.node_id) {
            before.and_then(|it| it.earlier_silence)
        } else {
            Some(Duration::ZERO)
        };
        let reported = agreed_outage.saturating_sub(now - silent_since);
        let takes_over = is_silent && !planted_bugs::ELECTION_FORGETS_SILENCE.is_planted();

        let replica_count = count_replicas(meta, member.node_id);
        let was_relieved = before.is_some_and(|it| replica_count < it.replica_count);
        let observation = NodeObservation {
            disk_id: member.disk_id,
            report,
            faulty_since: fault.is_some().then_some(faulty_since),
            silent_since: is_silent.then_some(silent_since),
            earlier_silence: if takes_over {
                earlier_silence.map(|it| it.max(reported))
            } else {
                None
            },
            full_since: is_full.then_some(full_since),
            replica_count,
            relieved_at: if was_relieved {
                Some(now)
            } else {
                before.and_then(|it| it.relieved_at)
            },
        };
        self.nodes.insert(member.node_id, observation);
    }

    fn find(&self, member: &NodeInfo) -> Option<&NodeObservation> {
        self.nodes.get(&member.node_id).filter(|it| it.disk_id == member.disk_id)
    }

    pub(crate) fn has_polled_all(&self, meta: &MetaState) -> bool {
        meta.nodes().all(|member| self.find(member).is_some())
    }

    /// A node that has not been polled counts as silent.
    pub(crate) fn build_view(
        &self,
        meta: &MetaState,
        intent: PlacementIntent,
        replace_after: Duration,
    ) -> PlacementView {
        let describe = |member| self.describe_node(meta, member, replace_after);
        let nodes = BTreeMap::from_iter(meta.nodes().map(|it| (it.node_id, describe(it))));
        let shards = (0..meta.shards()).filter_map(|it| Some((it, self.describe_shard(meta, it)?)));
        let mut view = PlacementView {
            version: meta.placement().version(),
            weighing: Weighing::AsReported,
            intent,
            nodes,
            shards: shards.collect(),
            suspected_partition: Vec::new(),
        };
        view.mark_lost_nodes(replace_after);
        view
    }

    fn describe_node(
        &self,
        meta: &MetaState,
        member: &NodeInfo,
        replace_after: Duration,
    ) -> PlacementNode {
        let role = meta.placement().role(member.node_id);
        let observation = self.find(member);
        let report = observation.and_then(|it| it.report.as_ref());
        let fault = if meta.placement().is_returning(member.node_id) {
            Some(NodeFault::Returning)
        } else {
            report.map_or(Some(NodeFault::Silent), |report| report.fault)
        };
        let time_since = |start: Option<Instant>| start.map_or(Duration::ZERO, |it| it.elapsed());
        let earlier_silence = observation.and_then(|it| it.earlier_silence).unwrap_or_default();
        let sheds_replica = |observation: &NodeObservation| {
            observation.sheds_replica(count_replicas(meta, member.node_id), replace_after)
        };
        PlacementNode {
            zone: role.zone,
            is_draining: role.state == NodeState::Draining,
            fault,
            faulty_for: earlier_silence + time_since(observation.and_then(|it| it.faulty_since)),
            silent_for: earlier_silence + time_since(observation.and_then(|it| it.silent_since)),
            sheds_replica: fault == Some(NodeFault::DiskFull)
                && observation.is_some_and(sheds_replica),
            is_lost: false,
            limits: report.map(|report| report.limits).unwrap_or_default(),
            memory_limit: report.and_then(|report| report.memory_limit),
            machine_bytes: report.map_or(0, |report| report.machine_bytes),
        }
    }

    /// Returns `None` for a shard of another cell.
    fn describe_shard(&self, meta: &MetaState, shard: u32) -> Option<PlacementShard> {
        let replicas = meta.placement().replicas(shard).filter(|nodes| !nodes.is_empty())?;
        let reports = replicas.iter().filter_map(|node| self.nodes.get(node)?.report.as_ref());
        let undivided = reports.clone().filter_map(|report| report.undivided_bytes.get(&shard));
        let sizes = reports.filter_map(|report| report.replicas.get(&shard));
        Some(PlacementShard {
            replicas: replicas.to_vec(),
            moving: meta.placement().move_of(shard).cloned(),
            is_pinned: meta.is_pinned(shard),
            size: sizes.fold(ResourceBytes::default(), |max, size| max.combine(*size, u64::max)),
            undivided_bytes: undivided.copied().max().unwrap_or(0),
        })
    }
}

fn count_replicas(meta: &MetaState, node: NodeId) -> usize {
    meta.placement().shards_on(node).len()
}
