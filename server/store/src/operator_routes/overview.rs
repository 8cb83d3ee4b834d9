//! The routes that report on the cluster: its health, the overview of the console, its load, and
//! the deepest mailboxes.

use std::{collections::BTreeMap, future::ready, net::SocketAddr, sync::Arc};

use futures::future::join_all;
use serde_json::{Map, Value, json};
use switchboard_admin::{
    Admin, event_json, merge_deepest, to_audit_record,
    view::{NodeView, ProcessView, ShardView, find_problems},
};
use switchboard_api::v1::{self, deepest_mailboxes_response::Mailbox};
use switchboard_engine::internal::NodeInfo;
use switchboard_http::{ApiRequest, ApiResult, insert_user};
use switchboard_node::{EventKind, Scope};
use switchboard_raft::NodeId;
use tokio::time::timeout;

use super::audit_json;
use crate::{
    limits,
    load_json::{VisibleSecrets, load_json},
};

/// `GET /v1/cluster/overview`: everything that the console shows of the cluster, in one answer.
pub(super) async fn describe(admin: Arc<Admin>, request: ApiRequest) -> ApiResult {
    let members = admin.replicas.raft().known_nodes();
    let activity = join_all(members.iter().map(|member| poll_activity(&admin, member)));
    let (view, activity, ()) =
        tokio::join!(admin.collect_view(), activity, admin.history_keeper.refresh());
    let mut overview = json!(view);
    overview["node"] = admin.replicas.node_id().into();
    overview["now_ms"] = admin.replicas.clock().unix_ms().into();
    overview["caller"] = request.caller.describe(&admin.replicas).into();
    overview["scopes"] = request.caller.scope_names().into();
    overview["tolerance"] = view.store.describe_tolerance().into();
    overview["attention"] = json!(find_problems(&view));
    overview["activity"] = activity.into_iter().flatten().collect();
    let mut actions = admin.history.newest(Some(EventKind::Console), limits::AUDIT_RECORDS_MAX);
    let mut events = admin.history.newest(None, limits::SHOWN_EVENTS_MAX);
    if !request.caller.allows(Scope::ReadCluster) {
        // The event of a call names its caller, and may have the hash of a key that can be guessed.
        actions.clear();
        events.retain(|event| event.caller.is_empty());
    }
    overview["audit"] = actions.into_iter().map(|it| audit_json(&to_audit_record(it))).collect();
    overview["events"] = events.iter().map(event_json).collect();
    Ok(overview)
}

/// Returns `None` if the node does not answer.
async fn poll_activity(admin: &Admin, member: &NodeInfo) -> Option<Value> {
    let answer_here = |_| ready(Ok(admin.statuses.recent_activity()));
    let answer = admin.forwarder.ask_node(member.node_id, v1::ActivityRequest {}, answer_here);
    let activity = timeout(limits::STATUS_TIMEOUT, answer).await.ok()?.ok()?;
    let series = |figure: fn(&v1::ValueTraffic) -> u64| {
        Vec::from_iter(activity.value_traffic.iter().map(figure))
    };
    Some(json!({
        "node": member.node_id,
        "console_url": console_url(&member.address, &activity.http_address),
        "stored": activity.stored,
        "acknowledged": activity.acknowledged,
        "logins": activity.logins,
        "commit_p50_us": activity.commit_p50_us,
        "commit_p99_us": activity.commit_p99_us,
        "reads": series(|second| second.reads),
        "writes": series(|second| second.writes),
        "hits": series(|second| second.hits),
        "misses": series(|second| second.misses),
        "expired": series(|second| second.expired),
        "refusals": series(|second| second.refusals),
        "read_p50_us": series(|second| second.read_p50_us.into()),
        "read_p99_us": series(|second| second.read_p99_us.into()),
        "write_p50_us": series(|second| second.write_p50_us.into()),
        "write_p99_us": series(|second| second.write_p99_us.into()),
        "redis_clients": series(|second| second.redis_clients.into()),
    }))
}

/// The URL of a node's console. `None` if it listens on loopback and may be on another machine.
fn console_url(grpc_address: &str, http_address: &str) -> Option<String> {
    let http: SocketAddr = http_address.parse().ok()?;
    if http.ip().is_unspecified() {
        return Some(format!("http://{}:{}/", grpc_address.rsplit_once(':')?.0, http.port()));
    }
    let is_on_one_machine = grpc_address.parse().is_ok_and(|a: SocketAddr| a.ip().is_loopback());
    (is_on_one_machine || !http.ip().is_loopback()).then(|| format!("http://{http}/"))
}

/// `GET /v1/cluster`: whether the cluster is healthy, and where the shards are.
pub(super) async fn describe_health(admin: Arc<Admin>) -> ApiResult {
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

/// `GET /v1/cluster/load`: what is busy. It is no part of the overview, because it has secrets.
pub(super) async fn describe_load(admin: Arc<Admin>, request: ApiRequest) -> ApiResult {
    let visible = VisibleSecrets {
        has_keys: request.caller.allows(Scope::Values),
        has_users: request.caller.allows(Scope::ReadUsers),
    };
    Ok(load_json(&admin.load.collect().await, visible))
}

/// `GET /v1/cluster/mailboxes`: the mailboxes in which most messages wait.
pub(super) async fn list_deepest_mailboxes(admin: Arc<Admin>) -> ApiResult {
    Ok(admin.mailbox_search.reuse_or(search_mailboxes(&admin)).await)
}

/// Searches one replica of each shard, and merges the results.
async fn search_mailboxes(admin: &Admin) -> Value {
    let view = admin.collect_view().await;
    let mut shards_by_node = BTreeMap::<NodeId, Vec<u32>>::new();
    for shard in &view.shards {
        if let Some(node) = shard.reporting_node {
            shards_by_node.entry(node).or_default().push(shard.shard);
        }
    }
    let ask = |(node, shards)| {
        let answer_here = |it| admin.mailbox_search.find_deepest_mailboxes(it);
        admin.forwarder.ask_node(node, v1::DeepestMailboxesRequest { shards }, answer_here)
    };
    let mut deepest = Vec::new();
    let mut searched = 0;
    for response in join_all(shards_by_node.into_iter().map(ask)).await.into_iter().flatten() {
        merge_deepest(&mut deepest, response.mailboxes);
        searched += response.shards_searched as usize;
    }
    json!({
        "mailboxes": deepest.into_iter().map(mailbox_json).collect::<Vec<_>>(),
        "shards_missing": view.shards.len().saturating_sub(searched),
    })
}

fn mailbox_json(mailbox: Mailbox) -> Value {
    let device = mailbox.device.unwrap_or_default();
    let mut object = Map::new();
    insert_user(&mut object, &device.user);
    object.insert("device".to_owned(), device.device.into());
    object.insert("shard".to_owned(), mailbox.shard.into());
    object.insert("messages".to_owned(), mailbox.messages.into());
    object.insert("bytes".to_owned(), mailbox.bytes.into());
    object.insert("oldest_at_ms".to_owned(), mailbox.oldest_at_ms.into());
    Value::Object(object)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_console_is_linked_only_where_a_browser_can_reach_it() {
        for (grpc, http, url) in [
            ("store-2:7400", "0.0.0.0:7401", Some("http://store-2:7401/")),
            ("10.0.0.2:7400", "10.1.0.2:80", Some("http://10.1.0.2:80/")),
            ("127.0.0.1:7500", "[::1]:7501", Some("http://[::1]:7501/")),
            ("10.0.0.2:7400", "127.0.0.1:7401", None),
        ] {
            assert_eq!(console_url(grpc, http).as_deref(), url);
        }
    }
}
