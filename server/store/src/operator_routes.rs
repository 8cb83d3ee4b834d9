//! The operators' routes of the HTTP API, which the console uses too.

mod actions;
mod keys;
mod overview;
mod plans;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::http::Method;
use futures::FutureExt as _;
use serde_json::{Value, json};
use switchboard_admin::{Admin, errors, to_audit_record};
use switchboard_api::v1;
use switchboard_http::{ApiCaller, BoundRoute, Route};
use switchboard_node::{EventKind, Scope};
use tonic::Status;

static ROUTES: [Route<Admin>; 9] = [
    Route {
        method: Method::GET,
        path: "/v1/cluster",
        scope: Scope::ReadCluster,
        answer: |admin, _| overview::describe_health(admin).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/cluster/overview",
        scope: Scope::ReadCluster,
        answer: |admin, request| overview::describe(admin, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/cluster/load",
        scope: Scope::ReadCluster,
        answer: |admin, request| overview::describe_load(admin, request).boxed(),
    },
    Route {
        method: Method::GET,
        path: "/v1/cluster/mailboxes",
        scope: Scope::ReadUsers,
        answer: |admin, _| overview::list_deepest_mailboxes(admin).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/plans",
        scope: Scope::ReadCluster,
        answer: |admin, request| actions::plan(admin, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/actions",
        scope: Scope::OperateCluster,
        answer: |admin, request| actions::execute(admin, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/keys/find",
        scope: Scope::Values,
        answer: |admin, request| keys::find(admin, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/keys/show",
        scope: Scope::Values,
        answer: |admin, request| keys::show(admin, request).boxed(),
    },
    Route {
        method: Method::POST,
        path: "/v1/cluster/keys/delete",
        scope: Scope::Values,
        answer: |admin, request| keys::delete(admin, request).boxed(),
    },
];

/// Returns the routes, for the router of the node.
pub(crate) fn bind_routes(admin: &Arc<Admin>) -> Vec<BoundRoute> {
    ROUTES.iter().map(|route| route.bind(admin)).collect()
}

/// Carries out an action and records how it has ended. Returns its result with the record.
async fn run_audited<T: Send + 'static>(
    admin: &Arc<Admin>,
    caller: ApiCaller,
    summary: String,
    action: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<(T, v1::AuditRecord), Status> {
    let admin = admin.clone();
    let mut event = EventKind::Console.event(summary).by(caller.name(&admin.replicas)).warning();
    event.api_key_id = caller.key_id().unwrap_or_default();
    let call = admin.shutdown.hold();
    // A task of its own, so that the record is written even if the client disconnects.
    let audited = tokio::spawn(async move {
        let _call = call;
        let result = action.await;
        event.error = result.as_ref().err().map(|e| e.message().to_owned()).unwrap_or_default();
        let record = to_audit_record(admin.history.record(event));
        Ok((result?, record))
    });
    audited.await.map_err(|error| errors::internal(error.to_string()))?
}

fn audit_json(record: &v1::AuditRecord) -> Value {
    json!({
        "at_ms": record.at_ms,
        "node": record.node_id,
        "caller": record.caller,
        "summary": record.summary,
        "error": Some(&record.error).filter(|error| !error.is_empty()),
    })
}
