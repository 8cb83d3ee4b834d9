//! Descriptions of the store's metrics, and the task that reports its state.

mod gauges;

use std::sync::Arc;

use futures::future::join;
use metrics::{describe_counter, describe_gauge, describe_histogram};
use switchboard_process::{
    Readiness,
    metrics::{report_at_scrapes, report_health},
};

use crate::store_node::StoreNode;

const COUNTERS: &[(&str, &str)] = &[
    ("switchboard_store_swept_sessions_total", "Removed sessions of ended gateways."),
    ("switchboard_store_lapsed_leases_total", "Gateway and chat processes whose lease expired."),
    ("switchboard_store_revoked_sessions_closed_total", "Connections closed after a revocation."),
    ("switchboard_store_dropped_oldest_total", "Messages dropped from full mailboxes."),
    (
        "switchboard_store_mailbox_full_total",
        "Messages and receipts that the full mailbox of a device refused.",
    ),
    (
        "switchboard_store_evicted_devices_total",
        "Idle devices removed with their mailboxes, because their user registered too many.",
    ),
    (
        "switchboard_store_kept_out_total",
        "Messages and receipts of senders who are blocked or not allowed, by reason.",
    ),
    ("switchboard_store_value_memory_full_total", "Writes of values refused at the memory limit."),
    ("switchboard_store_rpc_errors_total", "Calls that failed as a whole."),
    ("switchboard_store_http_api_errors_total", "Failed requests of back ends, by reason."),
    (
        "switchboard_store_http_api_wrong_keys_total",
        "Requests of back ends with an unknown or revoked API key.",
    ),
];

const HISTOGRAMS: &[(&str, &str)] = &[
    ("switchboard_store_commit_seconds", "Time from a proposal to its reply."),
    (
        "switchboard_store_rpc_seconds",
        "Time from a call to its response, or to the first response of a stream.",
    ),
    ("switchboard_store_http_api_seconds", "Time from a request of a back end to its response."),
];

/// Describes the metrics, and reports the state of the node at each scrape until the shutdown.
pub(crate) async fn run(store: Arc<StoreNode>, readiness: Readiness) {
    switchboard_process::metrics::recorder();
    COUNTERS.iter().for_each(|(name, text)| describe_counter!(*name, *text));
    describe_gauge!(
        "switchboard_store_revoked_sessions",
        "Connections that gateways still have to close, because their login was revoked."
    );
    describe_gauge!("switchboard_store_resp_connections", "Connections of Redis clients.");
    HISTOGRAMS.iter().for_each(|(name, text)| describe_histogram!(*name, *text));
    let (token, node) = (store.shutdown.token(), store.clone());
    let alarm_names = move || node.alarms().into_iter().map(|(name, _)| name).collect();
    let state = report_at_scrapes(move || gauges::report(&store));
    token.run_until_cancelled(join(state, report_health("store", readiness, alarm_names))).await;
}
