//! Fake poll results for tests. The cluster has two shards, each with a replica on every node.

use std::time::Duration;

use switchboard_api::v1::{self, list_nodes_response};

use crate::command::cluster_poll::{ClusterState, PollResult};

/// A node for tests.
#[derive(Debug, Clone)]
pub(super) struct TestNode {
    id: u64,
    applied: u64,
    leader: u64,
    term: u64,
    up_ms: u64,
    is_silent: bool,
}

impl TestNode {
    /// A node that has been up for an hour and follows node 1 in term 1.
    pub(super) fn new(id: u64) -> TestNode {
        TestNode { id, applied: 10, leader: 1, term: 1, up_ms: 3_600_000, is_silent: false }
    }

    /// Sets the applied index of both replicas. Each has one message per entry, and one session per
    /// ten entries.
    pub(super) fn applied(self, applied: u64) -> TestNode {
        TestNode { applied, ..self }
    }

    /// Sets the leader that the node reports.
    pub(super) fn led_by(self, leader: u64, term: u64) -> TestNode {
        TestNode { leader, term, ..self }
    }

    pub(super) fn up_ms(self, up_ms: u64) -> TestNode {
        TestNode { up_ms, ..self }
    }

    /// Makes the node unresponsive.
    pub(super) fn silent(self) -> TestNode {
        TestNode { is_silent: true, ..self }
    }

    fn to_response(&self) -> list_nodes_response::Node {
        let shard = |shard| v1::ShardStatus {
            shard,
            term: self.term,
            leader_node_id: self.leader,
            committed_index: self.applied,
            applied_index: self.applied,
            sessions: self.applied / 10,
            messages: self.applied,
            message_bytes: self.applied * 256,
            ..v1::ShardStatus::default()
        };
        let status = v1::StatusResponse {
            node_id: self.id,
            uptime_ms: self.up_ms,
            log_bytes: 64 << 20,
            shards: vec![shard(0), shard(1)],
            meta_leader_node_id: self.leader,
            ..v1::StatusResponse::default()
        };
        let address = format!("10.0.0.{}:7400", self.id);
        list_nodes_response::Node {
            node: Some(v1::NodeInfo { node_id: self.id, address }),
            status: (!self.is_silent).then_some(status),
            meta_voter: true,
            zone: format!("rack-{}", self.id),
            ..list_nodes_response::Node::default()
        }
    }
}

/// Builds the poll result for a cluster of `nodes`, with one gateway and a stalled move.
pub(super) fn poll_result(at_s: u64, nodes: &[TestNode]) -> PollResult {
    let ids: Vec<u64> = nodes.iter().map(|node| node.id).collect();
    let shard = |shard| v1::ShardInfo { shard, leader_node_id: 1, replica_node_ids: ids.clone() };
    let gateway = v1::GatewayInfo {
        name: "gateway-1".to_owned(),
        // A gateway inside an application needs no chat process.
        address: switchboard_api::NO_ADDRESS.to_owned(),
        live: true,
        connections: 1_234,
        ..v1::GatewayInfo::default()
    };
    let stalled_move = v1::MoveInfo {
        replica: Some(v1::ReplicaMove { shard: 1, from_node_id: 1, to_node_id: 4 }),
        stalled: "node 4 does not answer".to_owned(),
        ..v1::MoveInfo::default()
    };
    PollResult {
        at: Duration::from_secs(at_s),
        cluster: Ok(ClusterState {
            nodes: nodes.iter().map(TestNode::to_response).collect(),
            placement: vec![shard(0), shard(1)],
            ..ClusterState::default()
        }),
        gateways: Ok(vec![gateway]),
        moves: Ok(vec![stalled_move]),
        load: Some(Ok(load_with_hot_key("cart:7"))),
    }
}

/// One client makes most requests, all for `key`. One of them was slow.
pub(super) fn load_with_hot_key(key: &'static str) -> v1::LoadReport {
    let key_bytes = key.len() as u32;
    let target = Some(v1::LoadTarget { key: Some(key.into()), key_bytes, ..Default::default() });
    let client = Some(v1::LoadClient {
        interface: "redis".to_owned(),
        host: "10.0.2.1".to_owned(),
        name: "shop".to_owned(),
    });
    let address = "10.0.2.1:5000".to_owned();
    let connection = v1::BusyConnection { node_id: 1, address: address.clone(), requests: 700 };
    v1::LoadReport {
        requests: 1_000,
        shards: vec![v1::ShardLoad { shard: 1, requests_per_second: 777.0, ..Default::default() }],
        keys: vec![v1::BusyTarget { target: target.clone(), shard: 1, requests: 900 }],
        clients: vec![v1::BusyClient {
            client: client.clone(),
            requests: 950,
            busiest_connection: Some(connection),
        }],
        slow_calls: vec![v1::SlowCall {
            command: "evalsha".to_owned(),
            duration_us: 250_000,
            target,
            client,
            address,
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// The result if the store does not answer at all.
pub(super) fn no_answer(at_s: u64) -> PollResult {
    let error = || "connection refused".to_owned();
    let at = Duration::from_secs(at_s);
    PollResult {
        at,
        cluster: Err(error()),
        gateways: Err(error()),
        moves: Err(error()),
        load: Some(Err(error())),
    }
}
