//! `GET /v1/cluster`: whether the cluster is healthy, and where the shards are.

use std::sync::Arc;

use serde_json::{Value, json};
use switchboard_admin::Admin;
use switchboard_api::v1::{self, register_request::Kind};
use switchboard_http::ApiResult;

use super::cluster_view::ask_for_processes;

pub(super) async fn describe(admin: Arc<Admin>) -> ApiResult {
    let (nodes, shards, gateways, chats) = tokio::join!(
        admin.statuses.list_nodes(),
        admin.statuses.list_shards(),
        ask_for_processes(&admin, Kind::Gateway),
        ask_for_processes(&admin, Kind::Chat),
    );
    let (nodes, shards) = (nodes.nodes, shards.shards);
    let is_healthy = admin.replicas.shard_count().is_some()
        && admin.replicas.explain_idle_cell().is_none()
        && shards.iter().all(|shard| shard.leader_node_id != 0)
        && nodes.iter().all(|node| node.status.is_some());
    Ok(json!({
        "healthy": is_healthy,
        "nodes": nodes.iter().map(node_json).collect::<Vec<_>>(),
        "shards": shards.iter().map(shard_json).collect::<Vec<_>>(),
        "gateways": gateways?.gateways.iter().map(process_json).collect::<Vec<_>>(),
        "chats": chats?.gateways.iter().map(process_json).collect::<Vec<_>>(),
    }))
}

fn node_json(node: &v1::list_nodes_response::Node) -> Value {
    let info = node.node.clone().unwrap_or_default();
    let status = node.status.as_ref();
    json!({
        "node": info.node_id,
        "address": info.address,
        "reachable": status.is_some(),
        "zone": node.zone,
        "version": status.map(|status| &status.version),
        "disk_almost_full": status.is_some_and(|status| status.disk_almost_full),
        "alarms": status.map(|status| status.alarms.as_slice()).unwrap_or_default(),
    })
}

fn shard_json(shard: &v1::list_shards_response::Shard) -> Value {
    let leader = Some(shard.leader_node_id).filter(|node| *node != 0);
    let replicas: Vec<_> = shard.replicas.iter().map(|replica| replica.node_id).collect();
    json!({ "shard": shard.shard, "leader": leader, "replicas": replicas })
}

fn process_json(process: &v1::GatewayInfo) -> Value {
    json!({
        "name": process.name,
        "address": process.address,
        "connections": process.connections,
        "alarms": process.alarms,
    })
}
