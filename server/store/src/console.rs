//! Serves the files of the operators' console. They contain nothing of the cluster, except for the
//! status table. The console gets its data from the HTTP API, which checks who asks.

use std::{fmt::Write as _, sync::Arc};

use axum::{
    Router,
    http::header,
    response::{IntoResponse, Response},
    routing::get,
};
use switchboard_admin::NodeStatuses;
use switchboard_api::v1::StatusResponse;

const PAGE: &str = include_str!("../console/index.html");
/// The place in [`PAGE`] for the status table.
const STATUS_MARK: &str = "<!-- status -->";

/// Scripts and styles come only from the files below, and requests go only to this node. Trusted
/// Types make the browser refuse text as HTML. No other page may show the console in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors \
                      'none'; require-trusted-types-for 'script'";

macro_rules! console_files {
    ($($kind:literal: $($name:literal)*,)*) => {
        /// The files below `/console/`: name, content type, contents.
        const FILES: &[(&str, &str, &str)] =
            &[$($(($name, $kind, include_str!(concat!("../console/", $name))),)*)*];
    };
}

console_files! {
    "image/svg+xml": "icon.svg",
    "text/css; charset=utf-8": "base.css" "cluster.css" "panels.css",
    "text/javascript; charset=utf-8": "access.js" "actions.js" "api.js" "attention.js" "charts.js"
        "dom.js" "format.js" "keys.js" "load.js" "login.js" "main.js" "moves.js" "nodes.js"
        "tables.js" "users.js",
}

pub(crate) fn router(statuses: Arc<NodeStatuses>) -> Router {
    let page = async move || {
        let page = PAGE.replacen(STATUS_MARK, &render_status(&statuses.status()), 1);
        respond("text/html; charset=utf-8", page)
    };
    let mut router = Router::new().route("/", get(page));
    for &(name, kind, contents) in FILES {
        let file = async move || respond(kind, contents);
        router = router.route(&format!("/console/{name}"), get(file));
    }
    router
}

fn respond(kind: &'static str, body: impl IntoResponse) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        // Otherwise a browser might mix files from different releases.
        (header::CACHE_CONTROL, "no-store"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    (headers, body).into_response()
}

/// Renders the status of this node, for programs and for browsers without JavaScript. Programs may
/// depend on the markup. None of the values come from users, so they need no escaping.
fn render_status(status: &StatusResponse) -> String {
    let node = status.node_id;
    let version = &status.version;
    let uptime = status.uptime_ms / 1000;
    let log_mib = status.log_bytes >> 20;
    let mut html = format!(
        "<h1>Node {node}</h1><p>version {version} · up {uptime} s · log {log_mib} MiB in {} \
         segments · <a href=metrics>metrics</a></p><table><tr><th>shard<th>term<th>leader\
         <th>applied<th>checkpoint<th>users<th>sessions<th>messages<th>bytes",
        status.log_segments
    );
    for shard in &status.shards {
        // Writing to a String cannot fail.
        let _ = write!(
            html,
            "<tr><td>{}<td>{}<td>{}<td>{}<td>{}<td>{}<td>{}<td>{}<td>{}",
            shard.shard,
            shard.term,
            shard.leader_node_id,
            shard.applied_index,
            shard.checkpoint_index,
            shard.users,
            shard.sessions,
            shard.messages,
            shard.message_bytes
        );
    }
    html + "</table>"
}
