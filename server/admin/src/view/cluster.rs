//! The cluster at one moment.

use serde::Serialize;
use switchboard_api::v1::{self, list_nodes_response::Node, register_request::Kind};
use switchboard_raft::NodeId;

use super::{alarms::AlarmView, node::NodeView, summary::StoreSummary};
use crate::inspection::status::replica_status;

/// What the nodes have answered.
#[derive(Clone, Debug, Default)]
pub struct ClusterReports {
    pub nodes: Vec<Node>,
    pub placement: Vec<v1::ShardInfo>,
    pub moves: Vec<v1::MoveInfo>,
    pub split: v1::SplitProgress,
    /// The live gateways and chat processes.
    pub processes: Vec<v1::GatewayInfo>,
    /// True if the leader of the meta group has listed them. Only it has their reports.
    pub are_processes_current: bool,
}

/// Field names are JSON keys.
#[derive(Debug, Default, Serialize)]
pub struct ClusterView {
    pub store: StoreSummary,
    /// `None` unless the leader and a majority of the voters answer.
    pub meta_leader: Option<NodeId>,
    /// By id.
    pub nodes: Vec<NodeView>,
    /// The shards of this cell, by number.
    pub shards: Vec<ShardView>,
    pub moves: Vec<MoveView>,
    #[serde(skip)]
    pub split: v1::SplitProgress,
    pub gateways: Vec<ProcessView>,
    pub chats: Vec<ProcessView>,
    #[serde(skip)]
    pub are_processes_current: bool,
}

#[derive(Debug, Default, Serialize)]
pub struct ShardView {
    pub shard: u32,
    pub leader: Option<NodeId>,
    /// The node that the figures are from: the leader, or else the most advanced replica.
    pub reporting_node: Option<NodeId>,
    pub term: u64,
    pub keys: u64,
    /// An estimate of what a new replica has to copy.
    pub data_bytes: u64,
    pub sessions: u64,
    pub messages: u64,
    pub message_bytes: u64,
    pub replicas: Vec<ReplicaLag>,
    /// All that the reporting node has said.
    #[serde(skip)]
    pub report: v1::ShardStatus,
}

#[derive(Debug, Serialize)]
pub struct ReplicaLag {
    pub node: NodeId,
    /// Committed entries that the replica has not applied. `None` if it does not answer.
    pub lag: Option<u64>,
}

#[derive(Debug, Default, Serialize)]
pub struct MoveView {
    pub shard: u32,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    pub step: &'static str,
    pub aborting: bool,
    /// Whether an abort would be accepted.
    pub abortable: bool,
    pub stalled: Option<String>,
    pub matched_index: u64,
    pub last_index: u64,
    pub snapshot_bytes: u64,
}

/// A gateway or chat process.
#[derive(Debug, Default, Serialize)]
pub struct ProcessView {
    pub name: String,
    pub address: String,
    /// `None` while the meta group has no leader.
    pub connections: Option<u64>,
    pub alarms: Vec<AlarmView>,
    /// True if one of the alarms means that clients are refused.
    pub refuses_clients: bool,
}

impl ClusterView {
    #[must_use]
    pub fn new(reports: &ClusterReports) -> Self {
        let ClusterReports { nodes: members, placement, .. } = reports;
        let meta_leader = find_meta_leader(members);
        let are_processes_current = reports.are_processes_current && meta_leader.is_some();
        // The shards of other cells have no replicas here.
        let own_shards = placement.iter().filter(|info| !info.replica_node_ids.is_empty());
        let mut shards = Vec::from_iter(own_shards.map(|info| ShardView::new(info, members)));
        shards.sort_by_key(|shard| shard.shard);
        let mut nodes = Vec::from_iter(members.iter().map(NodeView::new));
        nodes.sort_by_key(|node| node.node);
        for node in &mut nodes {
            node.replicas = shards.iter().filter(|it| it.replica_on(node.node).is_some()).count();
            node.leads = shards.iter().filter(|it| it.leader == Some(node.node)).count();
        }
        let list_processes = |kind: Kind| {
            let of_kind = reports.processes.iter().filter(|it| it.kind() == kind);
            of_kind.map(|it| ProcessView::new(it.clone(), are_processes_current)).collect()
        };
        let mut store = StoreSummary::new(members, placement);
        store.has_messenger |= !reports.processes.is_empty();
        Self {
            store,
            meta_leader,
            nodes,
            shards,
            moves: reports.moves.iter().cloned().map(MoveView::new).collect(),
            split: reports.split.clone(),
            gateways: list_processes(Kind::Gateway),
            chats: list_processes(Kind::Chat),
            are_processes_current,
        }
    }

    pub fn node(&self, id: NodeId) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.node == id)
    }

    pub fn move_of(&self, shard: u32) -> Option<&MoveView> {
        self.moves.iter().find(|moving| moving.shard == shard)
    }

    /// The replicas on a node.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = &ReplicaLag> {
        self.shards.iter().filter_map(move |shard| shard.replica_on(node))
    }
}

/// A node that has lost its lead may still claim it, so the claim that most nodes follow counts.
fn find_meta_leader(members: &[Node]) -> Option<NodeId> {
    let statuses = || members.iter().filter_map(|member| member.status.as_ref());
    let count_followers =
        |id: &NodeId| statuses().filter(|it| it.meta_leader_node_id == *id).count();
    let claims = statuses().filter(|it| it.meta_leader_node_id == it.node_id).map(|it| it.node_id);
    let voters = members.iter().filter(|member| member.meta_voter);
    let has_majority = is_majority(voters.map(|voter| voter.status.is_some()));
    if has_majority { claims.max_by_key(count_followers) } else { None }
}

/// Whether more than half of the values are true.
pub(super) fn is_majority(answers: impl Iterator<Item = bool>) -> bool {
    answers.map(|has_answered| if has_answered { 1 } else { -1 }).sum::<i64>() > 0
}

impl ShardView {
    fn new(info: &v1::ShardInfo, members: &[Node]) -> Self {
        let status_of = |id: NodeId| {
            let member =
                members.iter().find(|it| it.node.as_ref().is_some_and(|it| it.node_id == id))?;
            replica_status(member, info.shard)
        };
        let ids = || info.replica_node_ids.iter().copied();
        let reports = Vec::from_iter(ids().filter_map(|id| Some((id, *status_of(id)?))));
        // A term has at most one leader. A replica in an older term does not know the current one.
        let newest = reports.iter().map(|(_, status)| (status.term, status.leader_node_id)).max();
        let newest_leader = newest.map_or(0, |(_, leader)| leader);
        // Replicas still report the last leader after it has lost its majority.
        let has_majority = 2 * reports.len() > info.replica_node_ids.len();
        let leader = reports.iter().find(|(id, _)| *id == newest_leader && has_majority);
        let source = leader.or_else(|| reports.iter().max_by_key(|(_, it)| it.applied_index));
        let report = source.map(|(_, status)| *status).unwrap_or_default();
        let committed = reports.iter().map(|(_, status)| status.committed_index).max().unwrap_or(0);
        let lag_of = |node| ReplicaLag {
            node,
            lag: status_of(node).map(|status| committed.saturating_sub(status.applied_index)),
        };
        Self {
            shard: info.shard,
            leader: leader.map(|(id, _)| *id),
            reporting_node: source.map(|(id, _)| *id),
            term: report.term,
            keys: report.values,
            data_bytes: report.data_bytes,
            sessions: report.sessions,
            messages: report.messages,
            message_bytes: report.message_bytes,
            replicas: ids().map(lag_of).collect(),
            report,
        }
    }

    fn replica_on(&self, node: NodeId) -> Option<&ReplicaLag> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Whether enough replicas answer to elect a leader.
    pub fn has_majority(&self) -> bool {
        is_majority(self.replicas.iter().map(|replica| replica.lag.is_some()))
    }
}

impl MoveView {
    fn new(info: v1::MoveInfo) -> Self {
        let replica = info.replica.unwrap_or_default();
        Self {
            shard: replica.shard,
            from: Some(replica.from_node_id).filter(|node| *node != 0),
            to: Some(replica.to_node_id).filter(|node| *node != 0),
            step: match info.step() {
                v1::MoveStep::MoveWaiting => "waiting",
                v1::MoveStep::MoveCatchingUp => "catching_up",
                v1::MoveStep::MoveChanging => "changing_voters",
                v1::MoveStep::MoveHandingOver => "handing_over",
                v1::MoveStep::MoveRemoving => "removing",
            },
            aborting: info.aborting,
            abortable: !info.aborting && info.step() <= v1::MoveStep::MoveCatchingUp,
            stalled: Some(info.stalled).filter(|reason| !reason.is_empty()),
            matched_index: info.matched_index,
            last_index: info.last_index,
            snapshot_bytes: info.snapshot_bytes,
        }
    }
}

impl ProcessView {
    fn new(info: v1::GatewayInfo, is_current: bool) -> Self {
        let alarms = if is_current {
            AlarmView::list(&info.alarms, &info.alarm_names, &info.refusing_alarm_names)
        } else {
            Vec::new()
        };
        Self {
            name: info.name,
            address: info.address,
            connections: is_current.then_some(info.connections),
            refuses_clients: alarms.iter().any(|alarm| alarm.refuses_clients),
            alarms,
        }
    }
}
