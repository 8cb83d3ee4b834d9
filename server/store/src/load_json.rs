//! The load of a cluster as JSON, for the HTTP API, the console and `top`.

use serde_json::{Map, Value, json};
use switchboard_api::v1;
use switchboard_http::{insert_bytes, insert_user};

/// Which secrets the reader of a report may see.
#[derive(Clone, Copy, Debug)]
pub struct VisibleSecrets {
    /// Keys, with their namespaces.
    pub has_keys: bool,
    /// The ids of users, also as the owners of values.
    pub has_users: bool,
}

/// A list that the reader may not see is `null`.
#[must_use]
pub fn load_json(report: &v1::LoadReport, visible: VisibleSecrets) -> Value {
    let list_targets = |targets: &[v1::BusyTarget]| {
        Vec::from_iter(targets.iter().map(|target| busy_target_json(target, visible)))
    };
    json!({
        "requests": report.requests,
        "shards": Vec::from_iter(report.shards.iter().map(shard_json)),
        "keys": visible.has_keys.then(|| list_targets(&report.keys)),
        "users": visible.has_users.then(|| list_targets(&report.users)),
        "clients": Vec::from_iter(report.clients.iter().map(client_json)),
        "slow_calls": Vec::from_iter(report.slow_calls.iter().map(|it| call_json(it, visible))),
        "silent_nodes": report.silent_node_ids,
        "old_nodes": [],
    })
}

fn shard_json(load: &v1::ShardLoad) -> Value {
    json!({
        "shard": load.shard,
        "requests": load.requests,
        "requests_per_second": load.requests_per_second,
    })
}

/// All keys and users of a report pass through this function.
fn target_json(target: Option<&v1::LoadTarget>, visible: VisibleSecrets) -> Value {
    let mut object = Map::new();
    let Some(target) = target else { return object.into() };
    if visible.has_keys
        && let Some(key) = &target.key
    {
        insert_bytes(&mut object, "key", key);
        object.insert("key_bytes".to_owned(), target.key_bytes.into());
        insert_bytes(&mut object, "namespace", &target.namespace);
    }
    if visible.has_users && !target.user.is_empty() {
        insert_user(&mut object, &target.user);
    }
    object.into()
}

fn busy_target_json(busy: &v1::BusyTarget, visible: VisibleSecrets) -> Value {
    let mut object = target_json(busy.target.as_ref(), visible);
    object["shard"] = busy.shard.into();
    object["requests"] = busy.requests.into();
    object
}

fn client_json(busy: &v1::BusyClient) -> Value {
    let v1::LoadClient { interface, host, name } = busy.client.clone().unwrap_or_default();
    let connection = busy
        .busiest_connection
        .as_ref()
        .map(|it| json!({ "node": it.node_id, "address": it.address, "requests": it.requests }));
    json!({
        "interface": interface,
        "host": host,
        "name": name,
        "requests": busy.requests,
        "busiest_connection": connection,
    })
}

fn call_json(call: &v1::SlowCall, visible: VisibleSecrets) -> Value {
    let v1::LoadClient { interface, name, .. } = call.client.clone().unwrap_or_default();
    let mut object = target_json(call.target.as_ref(), visible);
    object["command"] = call.command.as_str().into();
    object["duration_us"] = call.duration_us.into();
    object["at_ms"] = call.at_ms.into();
    object["node"] = call.node_id.into();
    object["client"] = json!({ "interface": interface, "address": call.address, "name": name });
    object
}
