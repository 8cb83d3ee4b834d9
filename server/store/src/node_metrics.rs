//! Describes the store's metrics, and reads those of the node's state at each scrape.

use std::{sync::Arc, time::Duration};

use futures::future::join;
use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge};
use parking_lot::Mutex;
use switchboard_admin::{
    Admin,
    view::{ClusterProblem, Severity, find_problems, summary::StoreSummary},
};
use switchboard_node::{NodeExpiries, NodeValues, Replicas};
use switchboard_process::{
    Readiness,
    budget::{ClientBudget, CutReason},
    metrics::{report_at_scrapes, report_health},
};
use switchboard_raft::Group;

use crate::limits::{METRICS_TRAFFIC_SECONDS, METRICS_VIEW_INTERVAL};

/// Counters of events. Those that are read at a scrape must also be described at that scrape.
const COUNTERS: &[(&str, &str)] = &[
    (
        "switchboard_store_dropped_connection_events_total",
        "Events of connections that were dropped, because too many waited for the webhook.",
    ),
    (
        "switchboard_store_dropped_wake_ups_total",
        "Wake-ups that were dropped, because too many waited for a chat process.",
    ),
    (
        "switchboard_store_unreported_entries_total",
        "Log entries that were not searched for wake-ups or events, because the node was too busy.",
    ),
    ("switchboard_store_swept_sessions_total", "Removed sessions of ended gateways."),
    ("switchboard_store_lapsed_leases_total", "Gateway and chat processes whose lease expired."),
    ("switchboard_store_revoked_sessions_closed_total", "Connections closed after a revocation."),
    (
        "switchboard_store_dropped_notices_total",
        "Notices that no worker acknowledged within their lifetime.",
    ),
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
    ("switchboard_store_unannounced_total", "Messages of `Enqueue` about which no chat was told."),
    (
        "switchboard_store_dropped_receipts_total",
        "Delivery receipts dropped because the process of a node had no memory left.",
    ),
    (
        "switchboard_store_memory_full_total",
        "Messages, receipts, logins and other calls refused at the memory limit.",
    ),
    ("switchboard_store_value_memory_full_total", "Writes of values refused at the memory limit."),
    (
        "switchboard_store_resp_refusals_total",
        "Refused commands of Redis clients, by name and cause.",
    ),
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

/// Describes the metrics, and reports the state of the node at each scrape. Does not return.
pub(crate) async fn report_metrics(admin: Arc<Admin>, readiness: Readiness) {
    COUNTERS.iter().for_each(|(name, text)| describe_counter!(*name, *text));
    describe_gauge!(
        "switchboard_store_revoked_sessions",
        "Connections that gateways still have to close, because their login was revoked."
    );
    describe_gauge!("switchboard_store_resp_connections", "Connections of Redis clients.");
    metrics::describe_counter!(
        "switchboard_store_resp_divided_steps_total",
        "Commands and transactions of Redis clients that ran in parts."
    );
    HISTOGRAMS.iter().for_each(|(name, text)| describe_histogram!(*name, *text));

    let statuses = admin.statuses.clone();
    let alarm_names = move || statuses.alarms().into_iter().map(|(name, _)| name).collect();
    let state = report_at_scrapes(move || {
        report_state(&admin.replicas);
        report_traffic(&admin.values);
        report_notices(&admin.expiries);
        report_client_memory(admin.values.client_budget());
    });
    join(state, report_health("store", readiness, alarm_names)).await;
}

const GAUGES: &[(&str, &str)] = &[
    ("switchboard_store_sessions", "Sessions in a shard, including those of ended gateways."),
    ("switchboard_store_mailbox_messages", "Messages in the mailboxes of a shard."),
    ("switchboard_store_mailbox_bytes", "Bytes of message bodies in the mailboxes of a shard."),
    ("switchboard_store_dedup_ids", "Message ids kept by a shard to detect duplicates."),
    (
        "switchboard_store_dedup_horizon_seconds",
        "How far back a shard detects duplicate message ids.",
    ),
    ("switchboard_store_log_retained_bytes", "Bytes of log that a shard still needs."),
    (
        "switchboard_store_clock_alarms",
        "Jumps of the clock that a shard has kept out of its log time.",
    ),
    (
        "switchboard_store_applied_index",
        "Log index of the last entry of a shard applied on this node.",
    ),
    (
        "switchboard_store_checkpoint_index",
        "Log index of the latest checkpoint of a shard on this node.",
    ),
    ("switchboard_store_revocations", "Revoked logins that a shard remembers."),
    ("switchboard_store_reports", "Reports of users that wait in a shard for the back end."),
    ("switchboard_store_values", "Values in a shard."),
    (
        "switchboard_store_value_memory_bytes",
        "Memory that counts against a shard's limit for values.",
    ),
    ("switchboard_store_value_memory_limit_bytes", "The limit for the values of all shards."),
    (
        "switchboard_store_value_latency_seconds",
        "Percentiles of the time to answer a read or a write of values, over the last minute.",
    ),
    (
        "switchboard_store_notices",
        "Expired values of a namespace that wait for a worker, in the shards that this node leads.",
    ),
    ("switchboard_store_notice_memory_bytes", "Memory of these notices."),
    (
        "switchboard_store_oldest_notice_seconds",
        "Time since the oldest of these notices has expired.",
    ),
    ("switchboard_store_client_memory_bytes", "Memory of the requests and replies of clients."),
    ("switchboard_store_client_memory_limit_bytes", "The limit for the memory of clients."),
    ("switchboard_store_client_waiting_calls", "Calls that wait for the memory of clients."),
    ("switchboard_store_waiting_file_reads", "Reads of clients that wait for a thread."),
    ("switchboard_store_processes", "Live gateway and chat processes."),
    (
        "switchboard_store_leader",
        "1 if this node leads a shard or the meta group and reaches a majority, otherwise 0.",
    ),
    ("switchboard_store_term", "Term of a shard, which rises with each election."),
    ("switchboard_store_voters", "Replicas of a shard that vote."),
    ("switchboard_store_disk_almost_full", "1 while the disk has only its reserve left."),
    (
        "switchboard_store_moves",
        "Unfinished moves. Only the leader of the meta group reports them.",
    ),
    (
        "switchboard_store_moves_stalled",
        "Stalled moves, as the leader of the meta group sees them.",
    ),
];

fn report_state(replicas: &Replicas) {
    GAUGES.iter().for_each(|(name, text)| describe_gauge!(*name, *text));
    describe_counter!(
        "switchboard_store_expired_total",
        "Messages and receipts of a shard that expired before a device acknowledged them."
    );
    gauge!("switchboard_store_disk_almost_full").set(u8::from(replicas.is_disk_almost_full()));
    report_disk(replicas);
    let set_leader = |shard: String, is_leader: bool| {
        gauge!("switchboard_store_leader", "shard" => shard).set(u8::from(is_leader));
    };
    let leads = |group: &Group| group.is_leader() && !replicas.has_lost_majority(group);
    let shards = replicas.shard_table();
    // Shards without a replica here are reported too, because all their replicas may be down.
    for (shard, replica) in shards
        .iter()
        .enumerate()
        .filter(|(shard, _)| replicas.other_cell_of(*shard as u32).is_none())
    {
        set_leader(shard.to_string(), replica.as_deref().is_some_and(leads));
        if let Some(replica) = replica
            && !replicas.shares_replica(shard as u32, replica)
        {
            report_replica(&shard.to_string(), replica);
        }
    }
    let leads_meta = leads(replicas.meta());
    if !shards.is_empty() {
        set_leader("meta".to_owned(), leads_meta);
        let voters = replicas.meta().status().voters.len();
        gauge!("switchboard_store_voters", "shard" => "meta").set(voters as f64);
    }
    replicas.read_meta(|meta| {
        let live = meta.gateways().filter(|process| process.live).count();
        gauge!("switchboard_store_processes").set(live as f64);
        if leads_meta {
            let moves = || meta.placement().moves();
            let stalled = moves().filter(|moving| !moving.stalled.is_empty()).count();
            gauge!("switchboard_store_moves").set(moves().count() as f64);
            gauge!("switchboard_store_moves_stalled").set(stalled as f64);
        }
    });
}

fn report_disk(replicas: &Replicas) {
    describe_counter!("switchboard_store_syncs_total", "Syncs of the log that have ended.");
    // The exporter's counters are whole numbers, so this sum is a gauge.
    describe_gauge!("switchboard_store_sync_seconds", "Time that all syncs of the log have taken.");
    let waiting_reads = replicas.raft().log().read_pool().count_waiting();
    gauge!("switchboard_store_waiting_file_reads").set(waiting_reads as f64);
    let progress = replicas.raft().log().write_progress();
    counter!("switchboard_store_syncs_total").absolute(progress.syncs);
    gauge!("switchboard_store_sync_seconds").set(progress.sync_time.as_secs_f64());
}

fn report_client_memory(budget: &ClientBudget) {
    describe_counter!(
        "switchboard_store_client_refused_calls_total",
        "Calls that were refused, because the memory of clients was in use."
    );
    describe_counter!(
        "switchboard_store_client_connections_cut_total",
        "Connections of clients that were closed during a request or a reply, by reason."
    );
    let pressure = budget.pressure();
    gauge!("switchboard_store_client_memory_bytes").set(budget.bytes() as f64);
    gauge!("switchboard_store_client_memory_limit_bytes").set(budget.bytes_max() as f64);
    gauge!("switchboard_store_client_waiting_calls").set(pressure.waiting_calls() as f64);
    counter!("switchboard_store_client_refused_calls_total").absolute(pressure.refused_calls());
    for reason in CutReason::ALL {
        counter!("switchboard_store_client_connections_cut_total", "reason" => reason.label())
            .absolute(pressure.cuts(reason));
    }
}

fn report_traffic(values: &NodeValues) {
    let totals = values.traffic().totals();
    for (name, text, total) in [
        (
            "switchboard_store_value_reads_total",
            "Reads of values by clients of this node.",
            totals.reads,
        ),
        (
            "switchboard_store_value_writes_total",
            "Writes of values by clients of this node.",
            totals.writes,
        ),
        ("switchboard_store_value_hits_total", "Keys that reads have found.", totals.hits),
        ("switchboard_store_value_misses_total", "Keys that reads have not found.", totals.misses),
        (
            "switchboard_store_value_refusals_total",
            "Errors sent to clients of values.",
            totals.refusals,
        ),
        (
            "switchboard_store_values_expired_total",
            "Expired values, counted by the leader.",
            totals.expired,
        ),
    ] {
        describe_counter!(name, text);
        counter!(name).absolute(total);
    }
    let recent = values.traffic().sum_of_last(METRICS_TRAFFIC_SECONDS);
    for (operation, percentile, us) in [
        ("read", "50", recent.read_p50_us),
        ("read", "99", recent.read_p99_us),
        ("write", "50", recent.write_p50_us),
        ("write", "99", recent.write_p99_us),
    ] {
        let labels = [("operation", operation), ("percentile", percentile)];
        gauge!("switchboard_store_value_latency_seconds", &labels).set(f64::from(us) / 1e6);
    }
    gauge!("switchboard_store_value_memory_limit_bytes").set(values.memory_bytes_max() as f64);
}

/// Only a namespace with a rule gets a label, and the number of rules is limited.
fn report_notices(expiries: &NodeExpiries) {
    for backlog in expiries.measure_backlogs() {
        let gauge = |name: &'static str| gauge!(name, "namespace" => backlog.namespace.clone());
        gauge("switchboard_store_notices").set(backlog.notices as f64);
        gauge("switchboard_store_notice_memory_bytes").set(backlog.memory_bytes as f64);
        gauge("switchboard_store_oldest_notice_seconds").set(backlog.oldest_age.as_secs_f64());
    }
}

fn report_replica(shard: &str, group: &Group) {
    let raft = group.status();
    let state = group.shard().stats();
    let gauge = |name: &'static str| gauge!(name, "shard" => shard.to_owned());
    let set = |name: &'static str, value: u64| gauge(name).set(value as f64);
    set("switchboard_store_sessions", state.sessions);
    set("switchboard_store_mailbox_messages", state.messages);
    set("switchboard_store_mailbox_bytes", state.message_bytes);
    counter!("switchboard_store_expired_total", "shard" => shard.to_owned())
        .absolute(group.shard().expired_messages());
    set("switchboard_store_dedup_ids", state.dedup_ids);
    set("switchboard_store_revocations", group.shard().revocation_count() as u64);
    set("switchboard_store_reports", group.shard().report_count() as u64);
    let values = group.shard().value_stats();
    set("switchboard_store_values", values.values);
    set("switchboard_store_value_memory_bytes", values.memory_bytes);
    let horizon = Duration::from_millis(state.dedup_horizon_ms);
    gauge("switchboard_store_dedup_horizon_seconds").set(horizon.as_secs_f64());
    set("switchboard_store_log_retained_bytes", raft.log_bytes);
    set("switchboard_store_clock_alarms", raft.clock_alarms);
    set("switchboard_store_applied_index", raft.applied.map_or(0, |id| id.index));
    set("switchboard_store_checkpoint_index", raft.checkpoint.map_or(0, |id| id.index));
    set("switchboard_store_term", raft.term);
    set("switchboard_store_voters", raft.voters.len() as u64);
}

/// Reports the view of the cluster. Only one node does, so that the cluster is asked only once.
/// Does not return.
pub(crate) async fn report_view(admin: Arc<Admin>) {
    let latest = Arc::new(Mutex::new(None));
    let scraped = latest.clone();
    let report = report_at_scrapes(move || {
        if let Some((store, problems)) = &*scraped.lock() {
            set_gauges(store, Vec::as_slice(problems));
        }
    });
    let collect = async {
        loop {
            tokio::time::sleep(METRICS_VIEW_INTERVAL).await;
            let mut figures = None;
            if admin.history_keeper.is_spokesman() {
                let view = admin.collect_view().await;
                figures = Some((view.store.clone(), find_problems(&view)));
            }
            *latest.lock() = figures;
        }
    };
    tokio::join!(report, collect);
}

fn set_gauges(store: &StoreSummary, problems: &[ClusterProblem]) {
    describe_gauge!("switchboard_cluster_problems", "Problems of the cluster, by severity.");
    for (severity, label) in [
        (Severity::Critical, "critical"),
        (Severity::Warning, "warning"),
        (Severity::Notice, "notice"),
    ] {
        let count = problems.iter().filter(|problem| problem.severity == severity).count();
        gauge!("switchboard_cluster_problems", "severity" => label).set(count as f64);
    }
    describe_gauge!("switchboard_cluster_failing", "1 while `cluster status` fails.");
    let is_failing = problems.iter().any(|problem| problem.is_failure);
    gauge!("switchboard_cluster_failing").set(u8::from(is_failing));
    describe_gauge!(
        "switchboard_cluster_refusing",
        "1 while a node, a gateway or a chat process refuses clients."
    );
    let is_refusing = problems.iter().any(|problem| problem.refuses_clients);
    gauge!("switchboard_cluster_refusing").set(u8::from(is_refusing));
    describe_gauge!(
        "switchboard_cluster_memory_bytes",
        "Memory of the stored data, by kind. Each shard counts once."
    );
    for (kind, bytes) in &store.memory_by_kind {
        gauge!("switchboard_cluster_memory_bytes", "kind" => *kind).set(*bytes as f64);
    }
    describe_gauge!(
        "switchboard_cluster_room_bytes",
        "Memory of the stored data at which the first node refuses more."
    );
    gauge!("switchboard_cluster_room_bytes").set(store.memory_bytes_max as f64);
    if let Some(at_ms) = store.last_backup_ms {
        describe_gauge!(
            "switchboard_cluster_last_backup_timestamp_seconds",
            "When the newest complete backup was made, in Unix seconds."
        );
        gauge!("switchboard_cluster_last_backup_timestamp_seconds").set(at_ms as f64 / 1e3);
    }
}
