//! `GET /v1/cluster/overview`: everything that the console shows of the cluster, in one answer.

use std::{future::ready, net::SocketAddr, sync::Arc};

use futures::future::join_all;
use serde_json::{Value, json};
use switchboard_admin::{Admin, event_json, to_audit_record, view::find_problems};
use switchboard_api::v1;
use switchboard_engine::NodeInfo;
use switchboard_http::{ApiRequest, ApiResult};
use switchboard_node::EventKind;
use tokio::time::timeout;

use super::audit::audit_json;
use crate::limits;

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
    let actions = admin.history.newest(Some(EventKind::Console), limits::AUDIT_RECORDS_MAX);
    overview["audit"] = actions.into_iter().map(|it| audit_json(&to_audit_record(it))).collect();
    let events = admin.history.newest(None, limits::SHOWN_EVENTS_MAX);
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
