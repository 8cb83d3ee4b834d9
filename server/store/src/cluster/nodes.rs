//! The status of this node and of the other nodes.

use std::{collections::BTreeSet, net::SocketAddr};

use futures::future::join_all;
use switchboard_api::v1::{self, list_nodes_response};
use switchboard_engine::{MetaState, NodeInfo, NodeState, log::SpaceLevel};
use switchboard_raft::NodeId;

use crate::{limits, peers::membership::hex, store_node::StoreNode};

impl StoreNode {
    /// The status of this node and of its replicas.
    pub(crate) fn status(&self) -> v1::StatusResponse {
        let shards = self.local_shards().into_iter().map(|(shard, group)| {
            let (raft, mut state) = (group.status(), group.shard().stats());
            if self.shares_replica(shard, &group) {
                (state.users, state.sessions, state.messages, state.message_bytes) = (0, 0, 0, 0);
            }
            v1::ShardStatus {
                shard,
                term: raft.term,
                leader_node_id: raft.leader.unwrap_or(0),
                last_log_index: raft.last_index.unwrap_or(0),
                committed_index: raft.committed.map_or(0, |id| id.index),
                applied_index: raft.applied.map_or(0, |id| id.index),
                checkpoint_index: raft.checkpoint.map_or(0, |id| id.index),
                purged_index: raft.purged.map_or(0, |id| id.index),
                users: state.users,
                sessions: state.sessions,
                messages: state.messages,
                message_bytes: state.message_bytes,
                dedup_horizon_ms: state.dedup_horizon_ms,
                log_time_ms: state.log_time_ms,
            }
        });
        let shards = shards.collect();
        let log = self.raft_node.log().stats();
        let formats = self.raft_node.formats();
        v1::StatusResponse {
            node_id: self.raft_node.node_id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            disk_id: hex(&self.raft_node.disk_id()),
            uptime_ms: u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            log_segments: log.segments as u64,
            log_bytes: log.bytes_total,
            disk_almost_full: self.is_disk_almost_full(),
            nodes: self.raft_node.meta().shard().meta(node_infos),
            shards,
            format_oldest: formats.oldest,
            format_newest: formats.newest,
            format_active: self.active_format(),
            meta_leader_node_id: self.raft_node.meta().leader().unwrap_or(0),
            alarms: self.alarms().into_iter().map(|(_, text)| text).collect(),
        }
    }

    /// Whether the disk has only its reserve left, or less.
    pub(crate) fn is_disk_almost_full(&self) -> bool {
        self.raft_node.log().space().level != SpaceLevel::Ample
    }

    /// Returns the problems on this node that need an operator's attention, each with a name and a
    /// text.
    pub(crate) fn alarms(&self) -> Vec<(&'static str, String)> {
        let mut alarms = self.peers.alarms();
        alarms.extend(self.explain_inactive_cell().map(|text| ("cell", text.to_owned())));
        let own = self
            .raft_node
            .known_nodes()
            .into_iter()
            .find(|n| n.node_id == self.raft_node.node_id());
        let is_unspecified = |address: &String| {
            address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
        };
        if let Some(address) = own.map(|own| own.address).filter(is_unspecified) {
            let text = format!(
                "other machines cannot connect to {address}, which this node advertises: set \
                 `advertise` to an address that they reach"
            );
            alarms.push(("advertise", text));
        }
        if self.raft_node.meta().status().clock_leaping {
            let text = "the clock of this machine differs from those of most nodes, or was set \
                        ahead: synchronise all of them with a time server";
            alarms.push(("clock", text.to_owned()));
        }
        alarms
    }

    /// Lists every member, with its status if the member responds.
    pub(crate) async fn list_nodes(&self) -> v1::ListNodesResponse {
        let members = self.raft_node.known_nodes();
        let nodes = members.into_iter().map(|member| async move {
            let status = self.ask_node(member.node_id, v1::StatusRequest {}).await.ok();
            self.describe_member(member, status)
        });
        v1::ListNodesResponse { nodes: join_all(nodes).await }
    }

    /// Adds what the meta group knows of a member to the status that the member has reported.
    pub(crate) fn describe_member(
        &self,
        member: NodeInfo,
        status: Option<v1::StatusResponse>,
    ) -> list_nodes_response::Node {
        let node_id = member.node_id;
        let (role, returning) =
            self.raft_node.meta().shard().meta(|meta| {
                (meta.placement().role(node_id), meta.placement().is_returning(node_id))
            });
        let state = match role.state {
            NodeState::Active => v1::NodeState::NodeActive,
            NodeState::Draining => v1::NodeState::NodeDraining,
            NodeState::Removed => v1::NodeState::NodeRemoved,
        };
        list_nodes_response::Node {
            node: Some(v1::NodeInfo { node_id, address: member.address }),
            status,
            state: state.into(),
            zone: role.zone,
            returning,
            meta_voter: self.raft_node.meta().status().voters.contains(&node_id),
        }
    }

    /// The rates and latencies of this node, and the actions of operators that it knows of.
    pub(crate) fn recent_activity(&self) -> v1::ActivityResponse {
        v1::ActivityResponse {
            audit: self.audit.records(),
            http_address: self.http_address.to_string(),
            ..self.activity.report(std::time::Instant::now())
        }
    }

    /// Asks `node` for its status. Returns `None` on an error or after [`limits::STATUS_TIMEOUT`].
    pub(crate) async fn poll_status(&self, node: NodeId) -> Option<v1::StatusResponse> {
        let status = self.ask_node(node, v1::StatusRequest {});
        tokio::time::timeout(limits::STATUS_TIMEOUT, status).await.ok()?.ok()
    }

    /// Polls the given nodes and returns those that do not respond in time.
    pub(crate) async fn find_unresponsive(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> BTreeSet<NodeId> {
        let unresponsive = nodes
            .into_iter()
            .map(|node| async move { self.poll_status(node).await.is_none().then_some(node) });
        join_all(unresponsive).await.into_iter().flatten().collect()
    }
}

/// The nodes that the meta group has recorded.
pub(super) fn node_infos(meta: &MetaState) -> Vec<v1::NodeInfo> {
    let info =
        |node: &NodeInfo| v1::NodeInfo { node_id: node.node_id, address: node.address.clone() };
    meta.nodes().map(info).collect()
}
