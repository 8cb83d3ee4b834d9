//! The cluster as this node sees it at one moment.
//!
//! Collecting it never fails, because it is needed most when parts of the cluster are down. What
//! the leader of the meta group cannot tell comes from this node's replica of that group.

use std::{collections::BTreeMap, future::ready};

use futures::future::join_all;
use serde::Serialize;
use switchboard_admin::{Admin, replica_status};
use switchboard_api::v1::{
    self, list_nodes_response, list_shards_response, register_request::Kind,
};
use switchboard_raft::NodeId;
use tokio::time::timeout;
use tonic::Status;

use crate::{
    limits,
    summary::{StoreSummary, find_node_fault},
};

#[derive(Debug, Default, Serialize)]
pub(super) struct ClusterView {
    pub(super) store: StoreSummary,
    /// `None` unless the leader and a majority of the voters answer.
    pub(super) meta_leader: Option<NodeId>,
    pub(super) nodes: Vec<NodeView>,
    /// By shard number.
    pub(super) shards: Vec<ShardView>,
    pub(super) moves: Vec<MoveView>,
    #[serde(skip)]
    pub(super) split: v1::SplitProgress,
    pub(super) gateways: Vec<ProcessView>,
    pub(super) chats: Vec<ProcessView>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct NodeView {
    pub(super) node: NodeId,
    pub(super) address: String,
    pub(super) zone: String,
    pub(super) reachable: bool,
    pub(super) draining: bool,
    /// The node has lost its disk, and is getting its replicas back.
    pub(super) returning: bool,
    pub(super) meta_voter: bool,
    pub(super) version: Option<String>,
    pub(super) uptime_ms: Option<u64>,
    pub(super) log_bytes: Option<u64>,
    pub(super) disk_almost_full: bool,
    /// Why the cluster cannot rely on the node.
    pub(super) fault: Option<&'static str>,
    pub(super) alarms: Vec<String>,
    #[serde(skip)]
    pub(super) alarm_names: Vec<String>,
    /// The node can read a newer storage format than the cluster writes.
    #[serde(skip)]
    pub(super) reads_newer_format: bool,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct ShardView {
    pub(super) shard: u32,
    pub(super) leader: Option<NodeId>,
    /// The node that the figures are from: the leader, or else the most advanced replica.
    pub(super) reporting_node: Option<NodeId>,
    pub(super) term: u64,
    pub(super) keys: u64,
    /// An estimate of what a new replica has to copy.
    pub(super) data_bytes: u64,
    pub(super) sessions: u64,
    pub(super) messages: u64,
    pub(super) message_bytes: u64,
    pub(super) replicas: Vec<ReplicaLag>,
}

#[derive(Debug, Serialize)]
pub(super) struct ReplicaLag {
    pub(super) node: NodeId,
    /// Committed entries that the replica has not applied. `None` if it does not answer.
    pub(super) lag: Option<u64>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct MoveView {
    pub(super) shard: u32,
    pub(super) from: Option<NodeId>,
    pub(super) to: Option<NodeId>,
    pub(super) step: &'static str,
    pub(super) aborting: bool,
    /// Whether an abort would be accepted.
    pub(super) abortable: bool,
    pub(super) stalled: Option<String>,
    pub(super) matched_index: u64,
    pub(super) last_index: u64,
    pub(super) snapshot_bytes: u64,
}

/// A gateway or chat process.
#[derive(Debug, Default, Serialize)]
pub(super) struct ProcessView {
    pub(super) name: String,
    pub(super) address: String,
    /// `None` while the meta group has no leader.
    pub(super) connections: Option<u64>,
    pub(super) alarms: Vec<String>,
}

impl ClusterView {
    /// Asks all nodes at the same time, and waits at most [`limits::STATUS_TIMEOUT`].
    pub(super) async fn collect(admin: &Admin) -> Self {
        let members = admin.replicas.raft().known_nodes().into_iter().map(|member| async move {
            let status = admin.statuses.poll_status(member.node_id).await;
            admin.statuses.describe_member(member, status)
        });
        let list = |kind: Kind| v1::ListRequest { kind: kind.into(), ..Default::default() };
        let (members, split, moves, gateways, chats) = tokio::join!(
            join_all(members),
            admin.placement.split_progress(),
            timeout(limits::STATUS_TIMEOUT, admin.mover.ask_for_moves()),
            timeout(limits::STATUS_TIMEOUT, ask_for_processes(admin, Kind::Gateway)),
            timeout(limits::STATUS_TIMEOUT, ask_for_processes(admin, Kind::Chat)),
        );
        let nodes: Vec<_> = members.iter().map(NodeView::new).collect();
        let meta_leader = admin.replicas.meta().leader().filter(|leader| {
            let voters = nodes.iter().filter(|node| node.meta_voter);
            nodes.iter().any(|node| node.node == *leader && node.reachable)
                && is_majority(voters.map(|voter| voter.reachable))
        });
        let processes = |answer: Option<v1::ListResponse>, kind| {
            let answer = answer.filter(|_| meta_leader.is_some());
            let is_current = answer.is_some();
            let listed = answer.unwrap_or_else(|| admin.leases.list_processes(list(kind))).gateways;
            listed.into_iter().map(|process| ProcessView::new(process, is_current)).collect()
        };
        let members_by_id: BTreeMap<_, _> = nodes.iter().map(|n| n.node).zip(&members).collect();
        let shards = admin.statuses.describe_shards(&members).shards;
        let moves =
            moves.ok().and_then(Result::ok).unwrap_or_else(|| admin.mover.list_moves()).moves;
        let place = |shard: &list_shards_response::Shard| v1::ShardInfo {
            shard: shard.shard,
            leader_node_id: shard.leader_node_id,
            replica_node_ids: shard.replicas.iter().map(|replica| replica.node_id).collect(),
        };
        Self {
            store: StoreSummary::new(&members, &Vec::from_iter(shards.iter().map(place))),
            meta_leader,
            split,
            shards: shards.iter().map(|shard| ShardView::new(shard, &members_by_id)).collect(),
            moves: moves.into_iter().map(MoveView::new).collect(),
            gateways: processes(gateways.ok().and_then(Result::ok), Kind::Gateway),
            chats: processes(chats.ok().and_then(Result::ok), Kind::Chat),
            nodes,
        }
    }

    pub(super) fn node(&self, id: NodeId) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.node == id)
    }

    pub(super) fn move_of(&self, shard: u32) -> Option<&MoveView> {
        self.moves.iter().find(|moving| moving.shard == shard)
    }

    /// The replicas on a node.
    pub(super) fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = &ReplicaLag> {
        let replicas = self.shards.iter().flat_map(|shard| &shard.replicas);
        replicas.filter(move |replica| replica.node == node)
    }
}

/// Asks the leader of the meta group for the live processes of a kind.
pub(super) async fn ask_for_processes(
    admin: &Admin,
    kind: Kind,
) -> Result<v1::ListResponse, Status> {
    let request = v1::ListRequest { kind: kind.into(), ..Default::default() };
    admin.forwarder.ask_meta_leader(request, |it| ready(Ok(admin.leases.list_processes(it)))).await
}

/// Whether more than half of the values are true.
pub(super) fn is_majority(answers: impl Iterator<Item = bool>) -> bool {
    answers.map(|has_answered| if has_answered { 1 } else { -1 }).sum::<i64>() > 0
}

impl NodeView {
    fn new(member: &list_nodes_response::Node) -> Self {
        let info = member.node.clone().unwrap_or_default();
        let status = member.status.as_ref();
        Self {
            node: info.node_id,
            address: info.address,
            zone: member.zone.clone(),
            reachable: status.is_some(),
            draining: member.state() == v1::NodeState::NodeDraining,
            returning: member.returning,
            meta_voter: member.meta_voter,
            version: status.map(|status| status.version.clone()),
            uptime_ms: status.map(|status| status.uptime_ms),
            log_bytes: status.map(|status| status.log_bytes),
            disk_almost_full: status.is_some_and(|status| status.disk_almost_full),
            alarms: status.map(|status| status.alarms.clone()).unwrap_or_default(),
            alarm_names: status.map(|status| status.alarm_names.clone()).unwrap_or_default(),
            fault: find_node_fault(member),
            reads_newer_format: status.is_some_and(|s| s.format_newest > s.format_active),
        }
    }
}

impl ShardView {
    fn new(
        listed: &list_shards_response::Shard,
        members: &BTreeMap<NodeId, &list_nodes_response::Node>,
    ) -> Self {
        let nodes = || listed.replicas.iter().map(|replica| replica.node_id);
        let status_of = |node: NodeId| replica_status(members.get(&node)?, listed.shard);
        let reports = || nodes().filter_map(|node| Some((node, status_of(node)?)));
        let leader = Some(listed.leader_node_id).filter(|node| *node != 0);
        let source = reports().max_by_key(|(node, s)| (Some(*node) == leader, s.applied_index));
        let figures = source.map(|(_, status)| *status).unwrap_or_default();
        let lag_of = |node| ReplicaLag {
            node,
            lag: status_of(node).map(|s| figures.committed_index.saturating_sub(s.applied_index)),
        };
        Self {
            shard: listed.shard,
            leader,
            reporting_node: source.map(|(node, _)| node),
            term: figures.term,
            keys: figures.values,
            data_bytes: figures.data_bytes.max(figures.message_bytes),
            sessions: figures.sessions,
            messages: figures.messages,
            message_bytes: figures.message_bytes,
            replicas: nodes().map(lag_of).collect(),
        }
    }

    /// Whether enough replicas answer to elect a leader.
    pub(super) fn has_majority(&self) -> bool {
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
    /// Only the leader of the meta group has current reports of a process.
    fn new(info: v1::GatewayInfo, is_current: bool) -> Self {
        Self {
            name: info.name,
            address: info.address,
            connections: is_current.then_some(info.connections),
            alarms: if is_current { info.alarms } else { Vec::new() },
        }
    }
}

#[cfg(test)]
impl ClusterView {
    /// A healthy cluster of nodes 1 to `nodes`, with a gateway and a chat process. Each of its four
    /// shards has replicas on nodes 1, 2 and 3, which lead in turn.
    pub(super) fn for_test(nodes: NodeId) -> Self {
        let node =
            |node| NodeView { node, reachable: true, meta_voter: true, ..NodeView::default() };
        let shard = |shard: u32| ShardView {
            shard,
            leader: Some(u64::from(shard) % 3 + 1),
            replicas: (1..=3).map(|node| ReplicaLag { node, lag: Some(0) }).collect(),
            ..ShardView::default()
        };
        Self {
            store: StoreSummary { has_messenger: true, ..StoreSummary::default() },
            meta_leader: Some(1),
            nodes: (1..=nodes).map(node).collect(),
            shards: (0..4).map(shard).collect(),
            moves: Vec::new(),
            split: v1::SplitProgress::default(),
            gateways: vec![ProcessView::default()],
            chats: vec![ProcessView::default()],
        }
    }

    /// Changes the view to the moment after a node has died.
    pub(super) fn lose_node(&mut self, lost: NodeId) {
        self.nodes.iter_mut().for_each(|node| node.reachable &= node.node != lost);
        self.meta_leader = self.meta_leader.filter(|leader| *leader != lost);
        for shard in &mut self.shards {
            shard.replicas.iter_mut().filter(|r| r.node == lost).for_each(|r| r.lag = None);
            shard.leader = shard.leader.filter(|leader| *leader != lost && shard.has_majority());
        }
    }
}
