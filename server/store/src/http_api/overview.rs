//! `GET /v1/cluster/overview`: everything that the console shows of the cluster, in one answer.

use std::{net::SocketAddr, sync::Arc};

use futures::future::join_all;
use serde_json::{Value, json};
use switchboard_api::v1;
use switchboard_engine::NodeInfo;
use tokio::time::timeout;

use super::{ApiResult, HttpApi, attention, cluster_view::ClusterView, request::ApiRequest};
use crate::{limits, store_node::StoreNode};

pub(super) async fn describe(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let store = &*api.store;
    let members = store.raft_node.known_nodes();
    let activity = join_all(members.iter().map(|member| poll_activity(store, member)));
    let (view, activity) = tokio::join!(ClusterView::collect(store), activity);
    let mut overview = json!(view);
    overview["node"] = store.raft_node.node_id().into();
    overview["now_ms"] = store.clock.unix_ms().into();
    overview["caller"] = request.caller.describe(store).into();
    overview["scopes"] = request.caller.scope_names().into();
    overview["attention"] = json!(attention::find_items(&view));
    overview["activity"] = activity.into_iter().flatten().collect();
    overview["audit"] = store.audit.records().iter().map(audit_json).collect();
    Ok(overview)
}

/// Returns `None` if the node does not answer, or runs a release that does not know the request.
async fn poll_activity(store: &StoreNode, member: &NodeInfo) -> Option<Value> {
    let answer = store.ask_node(member.node_id, v1::ActivityRequest {});
    let activity = timeout(limits::STATUS_TIMEOUT, answer).await.ok()?.ok()?;
    store.audit.merge(activity.audit);
    Some(json!({
        "node": member.node_id,
        "console_url": console_url(&member.address, &activity.http_address),
        "stored": activity.stored,
        "acknowledged": activity.acknowledged,
        "logins": activity.logins,
        "commit_p50_us": activity.commit_p50_us,
        "commit_p99_us": activity.commit_p99_us,
    }))
}

pub(super) fn audit_json(record: &v1::AuditRecord) -> Value {
    json!({
        "at_ms": record.at_ms,
        "node": record.node_id,
        "caller": record.caller,
        "summary": record.summary,
        "error": Some(&record.error).filter(|error| !error.is_empty()),
    })
}

/// Where the console of a node is. `None` if it is on the loopback of what may be another machine.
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
