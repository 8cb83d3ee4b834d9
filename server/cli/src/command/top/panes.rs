//! Builds each pane as a table of text, for both the live view and a printed sample.

use switchboard_output::format::{format_bytes, format_node, format_option};
use switchboard_process::telemetry::printable_line;

use super::content::{PaneContent, RowStyle};
use super::load::{build_busiest_pane, build_slow_calls_pane};
use super::rates::ApplyRates;
use super::sample::{ClusterSample, NodeSample, ProcessSample, ShardSample};
use crate::command::moves::MoveStatus;
use crate::command::store_figures::{format_duration, format_rate};

/// A part of the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pane {
    Nodes,
    Shards,
    Gateways,
    Moves,
    Busiest,
    SlowCalls,
}

impl Pane {
    pub(super) const ALL: [Pane; 6] =
        [Pane::Nodes, Pane::Shards, Pane::Gateways, Pane::Moves, Pane::Busiest, Pane::SlowCalls];

    pub(super) fn title(self) -> &'static str {
        match self {
            Pane::Nodes => "nodes",
            Pane::Shards => "shards",
            Pane::Gateways => "gateways and chats",
            Pane::Moves => "moves",
            Pane::Busiest => "busiest in the last minute",
            Pane::SlowCalls => "slowest calls in the last minute",
        }
    }

    /// Gateways are shown only where a messenger has run.
    pub(super) fn is_shown(self, sample: &ClusterSample) -> bool {
        self != Pane::Gateways || sample.store.has_messenger
    }

    /// The table of this pane. It has a column of rates only if `rates` is given.
    pub(super) fn content(self, sample: &ClusterSample, rates: Option<&ApplyRates>) -> PaneContent {
        match self {
            Pane::Nodes => build_nodes_pane(sample, rates),
            Pane::Shards => build_shards_pane(sample, rates),
            Pane::Gateways => build_gateways_pane(sample),
            Pane::Moves => build_moves_pane(sample),
            Pane::Busiest => build_busiest_pane(sample),
            Pane::SlowCalls => build_slow_calls_pane(sample),
        }
    }
}

fn build_nodes_pane(sample: &ClusterSample, rates: Option<&ApplyRates>) -> PaneContent {
    let mut header = vec!["node", "state", "leads", "replicas", "reads/s", "writes/s", "clients"];
    let has_messenger = sample.store.has_messenger;
    if has_messenger {
        header.extend(["sessions led", "messages led"]);
    }
    header.extend(rates.map(|_| "entries/s"));
    header.extend(["log", "up", "zone", "address", "free disk", "memory"]);
    let row = |node: &NodeSample| {
        let mut cells = vec![
            node.node_id.to_string(),
            node.state_and_fault.clone(),
            node.leads.to_string(),
            node.replicas.to_string(),
            format_rate(Some(&node.traffic.reads_per_second)),
            format_rate(Some(&node.traffic.writes_per_second)),
            node.traffic.redis_clients.to_string(),
        ];
        if has_messenger {
            cells.extend([node.sessions_led.to_string(), node.messages_led.to_string()]);
        }
        cells.extend(rates.map(|rates| format_rate(rates.nodes.get(&node.node_id))));
        cells.extend([
            format_option(node.log_bytes.map(format_bytes)),
            format_option(node.uptime_ms.map(format_duration)),
            node.zone.clone(),
            node.address.clone(),
            format_option(node.disk_free_bytes.map(format_bytes)),
            format_option(node.memory_used_bytes.map(format_bytes)),
        ]);
        let style = match (node.reachable, node.fault) {
            (false, _) => RowStyle::Stale,
            (true, Some(_)) => RowStyle::Alarm,
            (true, None) => RowStyle::Normal,
        };
        (style, cells)
    };
    PaneContent { header, rows: sample.nodes.iter().map(row).collect() }
}

fn build_shards_pane(sample: &ClusterSample, rates: Option<&ApplyRates>) -> PaneContent {
    let mut header = vec!["shard", "leader", "requests/s", "term", "applied"];
    header.extend(rates.map(|_| "entries/s"));
    header.extend(["lag", "keys", "memory", "replicas"]);
    let has_messenger = sample.store.has_messenger;
    if has_messenger {
        header.extend(["sessions", "messages", "bytes"]);
    }
    let row = |shard: &ShardSample| {
        let mut cells = vec![
            shard.shard.to_string(),
            format_node(shard.leader),
            format_rate(sample.request_rate(shard.shard).as_ref()),
            shard.term.to_string(),
            shard.applied_index.to_string(),
        ];
        cells.extend(rates.map(|rates| format_rate(rates.shards.get(&shard.shard))));
        cells.extend([
            shard.lag.to_string(),
            shard.keys.to_string(),
            format_bytes(shard.memory_bytes),
            format!("{}/{}", shard.replicas_reachable, shard.replicas),
        ]);
        if has_messenger {
            cells.extend([shard.sessions, shard.messages].map(|count| count.to_string()));
            cells.push(format_bytes(shard.message_bytes));
        }
        let style = match (shard.replicas_reachable, shard.leader) {
            (0, _) => RowStyle::Stale,
            (_, 0) => RowStyle::Alarm,
            (_, _) => RowStyle::Normal,
        };
        (style, cells)
    };
    PaneContent { header, rows: sample.shards.iter().map(row).collect() }
}

fn build_gateways_pane(sample: &ClusterSample) -> PaneContent {
    let is_stale = sample.faults.gateways.is_some();
    let style = if is_stale { RowStyle::Stale } else { RowStyle::Normal };
    let row = |process: &ProcessSample| {
        let cells = vec![
            printable_line(&process.name),
            process.kind.to_owned(),
            process.connections.to_string(),
            format!("{:.0} %", process.load * 100.0),
            format!("{:.1} s", process.lease_ms_left as f64 / 1e3),
            printable_line(&process.address),
        ];
        (style, cells)
    };
    let rows = sample.gateways.iter().flatten().map(row).collect();
    PaneContent { header: vec!["name", "kind", "connections", "load", "lease", "address"], rows }
}

fn build_moves_pane(sample: &ClusterSample) -> PaneContent {
    let row = |status: &MoveStatus| {
        let MoveStatus {
            replica, step, stalled, matched_index, last_index, snapshot_bytes, ..
        } = status;
        let style = match (&sample.faults.moves, stalled.as_str()) {
            (Some(_), _) => RowStyle::Stale,
            (None, "") => RowStyle::Normal,
            (None, _) => RowStyle::Alarm,
        };
        let entry = match last_index {
            0 => String::new(),
            last => format!("{matched_index} of {last}"),
        };
        let cells = vec![
            replica.shard.to_string(),
            replica.format_nodes(),
            (*step).to_owned(),
            entry,
            format_bytes(*snapshot_bytes),
            stalled.clone(),
        ];
        (style, cells)
    };
    let rows = sample.moves.iter().flatten().map(row).collect();
    PaneContent {
        header: vec!["shard", "from -> to", "step", "entry", "snapshot", "stalled"],
        rows,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_short() {
        assert_eq!((format_bytes(0), format_bytes(1_023)), ("0 B".to_owned(), "1023 B".to_owned()));
        assert_eq!(format_bytes(1_536), "1.5 KiB");
        assert_eq!(format_bytes(64 << 20), "64.0 MiB");
        assert_eq!(format_bytes(u64::MAX), "16777216.0 TiB");
        assert_eq!(format_duration(59_999), "59 s");
        assert_eq!(format_duration(3_599_000), "59 min 59 s");
        assert_eq!(format_duration(3_600_000), "1 h 0 min");
        assert_eq!(format_duration(90_000_000), "1 d 1 h");
        let rates = [format_rate(None), format_rate(Some(&0.26)), format_rate(Some(&12.6))];
        assert_eq!(rates, ["-", "0.3", "13"]);
    }

    #[test]
    fn every_row_has_a_cell_for_each_column() {
        use super::super::test_cluster::{TestNode, poll_result};
        let nodes = [TestNode::new(1), TestNode::new(2).silent()];
        let sample = ClusterSample::new(poll_result(1, &nodes));
        for pane in Pane::ALL {
            for rates in [None, Some(&ApplyRates::default())] {
                let PaneContent { header, rows } = pane.content(&sample, rates);
                assert!(!rows.is_empty(), "{pane:?}");
                assert!(rows.iter().all(|(_, cells)| cells.len() == header.len()), "{pane:?}");
            }
        }
    }
}
