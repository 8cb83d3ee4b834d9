//! Builds the view from the meta group and from the last report of each node.

use std::{collections::BTreeMap, time::Duration};

use switchboard_engine::{MetaState, NodeInfo, NodeState, PlacementIntent};
use switchboard_raft::NodeId;
use tokio::time::Instant;

use crate::{
    capacity::ResourceBytes,
    host::NodeReport,
    view::{NodeFault, PlacementNode, PlacementShard, PlacementView},
};

struct NodeObservation {
    /// A node with a new disk begins without the faults of its old one.
    disk_id: [u8; 16],
    report: Option<NodeReport>,
    faulty_since: Option<Instant>,
    silent_since: Option<Instant>,
}

/// What one leader of the meta group has seen. The next one begins anew, because it may have been cut off.
#[derive(Default)]
pub(crate) struct NodeObserver {
    nodes: BTreeMap<NodeId, NodeObservation>,
}

impl NodeObserver {
    pub(crate) fn record(&mut self, member: &NodeInfo, report: Option<NodeReport>) {
        let now = Instant::now();
        let before = self.find(member);
        let faulty_since = before.and_then(|it| it.faulty_since).unwrap_or(now);
        let silent_since = before.and_then(|it| it.silent_since).unwrap_or(now);
        let is_faulty = report.as_ref().is_none_or(|report| report.fault.is_some());
        let observation = NodeObservation {
            disk_id: member.disk_id,
            faulty_since: is_faulty.then_some(faulty_since),
            silent_since: report.is_none().then_some(silent_since),
            report,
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
        let nodes = meta.nodes().map(|member| (member.node_id, self.describe_node(meta, member)));
        let shards = (0..meta.shards()).filter_map(|it| Some((it, self.describe_shard(meta, it)?)));
        let mut view = PlacementView {
            version: meta.placement().version(),
            intent,
            nodes: nodes.collect(),
            shards: shards.collect(),
            suspected_partition: Vec::new(),
        };
        view.mark_lost_nodes(replace_after);
        view
    }

    fn describe_node(&self, meta: &MetaState, member: &NodeInfo) -> PlacementNode {
        let role = meta.placement().role(member.node_id);
        let observation = self.find(member);
        let report = observation.and_then(|it| it.report.as_ref());
        let fault = if meta.placement().is_returning(member.node_id) {
            Some(NodeFault::Returning)
        } else {
            report.map_or(Some(NodeFault::Silent), |report| report.fault)
        };
        let time_since = |start: Option<Instant>| start.map_or(Duration::ZERO, |it| it.elapsed());
        PlacementNode {
            zone: role.zone,
            is_draining: role.state == NodeState::Draining,
            fault,
            faulty_for: time_since(observation.and_then(|it| it.faulty_since)),
            silent_for: time_since(observation.and_then(|it| it.silent_since)),
            is_lost: false,
            limits: report.map(|report| report.limits).unwrap_or_default(),
        }
    }

    /// Returns `None` for a shard of another cell.
    fn describe_shard(&self, meta: &MetaState, shard: u32) -> Option<PlacementShard> {
        let replicas = meta.placement().replicas(shard).filter(|nodes| !nodes.is_empty())?;
        let reports = replicas.iter().filter_map(|node| self.nodes.get(node)?.report.as_ref());
        let sizes = reports.filter_map(|report| report.replicas.get(&shard));
        Some(PlacementShard {
            replicas: replicas.to_vec(),
            moving: meta.placement().move_of(shard).cloned(),
            is_pinned: meta.is_pinned(shard),
            size: sizes.fold(ResourceBytes::default(), |max, size| max.combine(*size, u64::max)),
        })
    }
}
