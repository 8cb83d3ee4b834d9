//! The panes of the busiest keys, users and clients, and of the slowest calls.

use std::cmp::Reverse;

use switchboard_api::v1;
use switchboard_output::format::{format_time, format_user};
use switchboard_process::telemetry::printable_line;

use super::{
    content::{PaneContent, RowStyle},
    sample::ClusterSample,
};

/// The pane has this many keys, and as many users and clients. The JSON has more.
const BUSIEST_OF_A_KIND: usize = 5;

/// All kinds are sorted together, so that a cause stands in the first rows. Names come last, because
/// they can be long.
pub(super) fn build_busiest_pane(sample: &ClusterSample) -> PaneContent {
    let mut rows = Vec::new();
    for (place, reason) in explain_gaps(sample) {
        let cells = ["unknown", "-", "-", &place, reason].map(str::to_owned);
        rows.push((RowStyle::Alarm, cells.into()));
    }
    if let Some(load) = &sample.load {
        for BusyRow { kind, requests, place, name } in list_busiest(load) {
            let share = format_share(requests, load);
            rows.push((
                RowStyle::Normal,
                vec![kind.into(), requests.to_string(), share, place, name],
            ));
        }
    }
    PaneContent { header: vec!["busiest", "requests", "share", "where", "name"], rows }
}

/// Whose load is missing, and why.
fn explain_gaps(sample: &ClusterSample) -> Vec<(String, &str)> {
    let mut gaps = Vec::from_iter(sample.faults.load.as_deref().map(|it| ("-".to_owned(), it)));
    if let Some(load) = &sample.load {
        for node in &load.silent_node_ids {
            gaps.push((format!("node {node}"), "it does not answer"));
        }
    }
    gaps
}

struct BusyRow {
    kind: &'static str,
    requests: u64,
    place: String,
    name: String,
}

fn list_busiest(load: &v1::LoadReport) -> Vec<BusyRow> {
    let mut rows = Vec::new();
    for (kind, targets) in [("key", &load.keys), ("user", &load.users)] {
        for busy in targets.iter().take(BUSIEST_OF_A_KIND) {
            let place = format!("shard {}", busy.shard);
            let name = format_target(busy.target.as_ref());
            rows.push(BusyRow { kind, requests: busy.requests, place, name });
        }
    }
    for busy in load.clients.iter().take(BUSIEST_OF_A_KIND) {
        let v1::LoadClient { interface, host, name } = busy.client.clone().unwrap_or_default();
        let place = busy.busiest_connection.as_ref().map_or("-".to_owned(), |it| {
            format!("{} at node {}: {}", it.address, it.node_id, format_share(it.requests, load))
        });
        let name = join_words([&interface, &host, &name]);
        rows.push(BusyRow { kind: "client", requests: busy.requests, place, name });
    }
    rows.sort_by_key(|row| Reverse(row.requests));
    rows
}

pub(super) fn build_slow_calls_pane(sample: &ClusterSample) -> PaneContent {
    let row = |call: &v1::SlowCall| {
        let v1::LoadClient { interface, name, .. } = call.client.clone().unwrap_or_default();
        let cells = vec![
            printable_line(&call.command),
            format!("{:.0} ms", call.duration_us as f64 / 1e3),
            call.node_id.to_string(),
            join_words([&interface, &call.address, &name]),
            format_target(call.target.as_ref()),
            format_time(call.at_ms),
        ];
        (RowStyle::Normal, cells)
    };
    let rows = sample.load.iter().flat_map(|load| &load.slow_calls).map(row).collect();
    let header = vec!["slowest call", "took", "node", "client", "key or user", "ended"];
    PaneContent { header, rows }
}

fn format_share(requests: u64, load: &v1::LoadReport) -> String {
    format!("{:.0} %", 100.0 * requests as f64 / load.requests.max(1) as f64)
}

fn join_words(words: [&str; 3]) -> String {
    printable_line(&Vec::from_iter(words.into_iter().filter(|word| !word.is_empty())).join(" "))
}

fn format_target(target: Option<&v1::LoadTarget>) -> String {
    let v1::LoadTarget { user, namespace, key, key_bytes, .. } =
        target.cloned().unwrap_or_default();
    let Some(key) = key else { return printable_line(&format_user(&user)) };
    let mut text = format_user(&key);
    if key.len() < key_bytes as usize {
        text.push('…');
    }
    for (label, name) in [("namespace", namespace), ("user", user)] {
        if !name.is_empty() {
            text += &format!(" ({label} {})", format_user(&name));
        }
    }
    printable_line(&text)
}
