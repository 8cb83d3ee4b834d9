//! `GET /v1/cluster`: whether the cluster is healthy, and where the shards are.

use std::sync::Arc;

use serde_json::{Value, json};
use switchboard_admin::{
    Admin,
    view::{NodeView, ProcessView, ShardView, find_problems},
};
use switchboard_http::ApiResult;

pub(super) async fn describe(admin: Arc<Admin>) -> ApiResult {
    let view = admin.collect_view().await;
    let has_failure = find_problems(&view).iter().any(|problem| problem.is_failure);
    Ok(json!({
        "healthy": !has_failure && admin.replicas.explain_idle_cell().is_none(),
        "nodes": view.nodes.iter().map(node_json).collect::<Vec<_>>(),
        "shards": view.shards.iter().map(shard_json).collect::<Vec<_>>(),
        "gateways": view.gateways.iter().map(process_json).collect::<Vec<_>>(),
        "chats": view.chats.iter().map(process_json).collect::<Vec<_>>(),
    }))
}

fn node_json(node: &NodeView) -> Value {
    json!({
        "node": node.node,
        "address": node.address,
        "reachable": node.reachable,
        "zone": node.zone,
        "version": node.version,
        "disk_almost_full": node.disk_almost_full,
        "alarms": node.alarms,
    })
}

fn shard_json(shard: &ShardView) -> Value {
    let replicas: Vec<_> = shard.replicas.iter().map(|replica| replica.node).collect();
    json!({ "shard": shard.shard, "leader": shard.leader, "replicas": replicas })
}

fn process_json(process: &ProcessView) -> Value {
    json!({
        "name": process.name,
        "address": process.address,
        "connections": process.connections.unwrap_or(0),
        "alarms": process.alarms,
    })
}
