//! Compares measurements with the expected values in `docs/operations/monitor.md`.

use switchboard_loadgen::cluster_check::CheckedLoad;

use super::ProbedNode;

/// A disk is reported as slow if its median sync time is longer than this. Every write waits for
/// syncs on a majority of the disks.
const SYNC_P50_MS_MAX: f64 = 2.0;
/// Highest acceptable p99 sync time. All writes of a commit wait for its slowest sync.
const SYNC_P99_MS_MAX: f64 = 50.0;
/// Highest acceptable median round-trip time. Leaders send heartbeats every 100 ms, so nodes must
/// be near each other.
const ROUND_TRIP_P50_MS_MAX: f64 = 10.0;
/// Highest acceptable clock offset between two nodes. A node raises its own alarm when it is more
/// than twice this far from the median of all clocks.
const CLOCK_OFFSET_MS_MAX: i64 = 250;
/// A node is reported as slower than the others if its times are longer by this factor, and by more
/// than [`SLOWER_DIFFERENCE_MS`].
const SLOWER_FACTOR: f64 = 3.0;
/// Differences between nodes below this value are not reported, however large their ratio.
const SLOWER_DIFFERENCE_MS: f64 = 0.5;

/// Describes everything that slows the cluster down.
pub(super) fn find_problems(nodes: &[ProbedNode], load: &[CheckedLoad]) -> Vec<String> {
    let mut problems = Vec::new();
    for node in nodes {
        check_reachability(node, &mut problems);
        check_disk(node, nodes, &mut problems);
        check_round_trips(node, nodes, &mut problems);
    }
    check_clocks(nodes, &mut problems);
    for load in load {
        check_load(load, &mut problems);
    }
    problems
}

fn check_reachability(node: &ProbedNode, problems: &mut Vec<String>) {
    if !node.fault.is_empty() {
        problems.push(format!("node {} was not measured: {}", node.node_id, node.fault));
    }
    for peer in node.peers.iter().filter(|peer| peer.round_trip_ms.is_none()) {
        problems.push(format!("node {} gets no answer from node {}", node.node_id, peer.node_id));
    }
}

fn check_disk(node: &ProbedNode, nodes: &[ProbedNode], problems: &mut Vec<String>) {
    let Some(sync) = &node.sync_ms else { return };
    let id = node.node_id;
    if sync.p50 > SYNC_P50_MS_MAX {
        problems.push(format!(
            "slow disk on node {id}: a sync takes {:.1} ms at p50, expected at most \
             {SYNC_P50_MS_MAX} ms; check whether its write cache is protected against power loss",
            sync.p50
        ));
    }
    if sync.p99 > SYNC_P99_MS_MAX {
        problems.push(format!(
            "disk stalls on node {id}: a sync takes {:.0} ms at p99, expected at most \
             {SYNC_P99_MS_MAX} ms; check what else writes to the disk",
            sync.p99
        ));
    }
    let others = nodes.iter().filter(|other| other.node_id != id);
    let others = others.filter_map(|other| other.sync_ms.map(|sync| sync.p50));
    if let Some(others_p50) = median(others)
        && is_slower(sync.p50, others_p50)
    {
        problems.push(format!(
            "the disk of node {id} is slower than the others: a sync takes {:.2} ms, theirs \
             {others_p50:.2} ms",
            sync.p50
        ));
    }
}

/// Checks a node's network latency, using the round trips both to and from it: a single slow round
/// trip does not show which of the two nodes is slow.
fn check_round_trips(node: &ProbedNode, nodes: &[ProbedNode], problems: &mut Vec<String>) {
    let id = node.node_id;
    let round_trips = |is_included: &dyn Fn(u64, u64) -> bool| {
        let mut p50s = Vec::new();
        for from in nodes {
            for peer in from.peers.iter().filter(|to| is_included(from.node_id, to.node_id)) {
                p50s.extend(peer.round_trip_ms.map(|round_trip| round_trip.p50));
            }
        }
        median(p50s.into_iter())
    };
    let Some(own_p50) = round_trips(&|from, to| from == id || to == id) else { return };
    if own_p50 > ROUND_TRIP_P50_MS_MAX {
        problems.push(format!(
            "node {id} is far from the others: a round trip takes {own_p50:.1} ms, expected at \
             most {ROUND_TRIP_P50_MS_MAX} ms"
        ));
    }
    if let Some(others_p50) = round_trips(&|from, to| from != id && to != id)
        && is_slower(own_p50, others_p50)
    {
        problems.push(format!(
            "node {id} answers slower than the others: a round trip takes {own_p50:.2} ms, theirs \
             {others_p50:.2} ms; check its CPU and its network"
        ));
    }
}

/// Reports excessive clock offsets. Each pair of nodes is reported once, under the node whose clock
/// is ahead.
fn check_clocks(nodes: &[ProbedNode], problems: &mut Vec<String>) {
    for node in nodes {
        for peer in node.peers.iter().filter(|peer| peer.round_trip_ms.is_some()) {
            if peer.clock_ahead_ms > CLOCK_OFFSET_MS_MAX {
                problems.push(format!(
                    "the clock of node {} is {} ms ahead of that of node {}; synchronize both with \
                     a time server",
                    peer.node_id, peer.clock_ahead_ms, node.node_id
                ));
            }
        }
    }
}

fn check_load(load: &CheckedLoad, problems: &mut Vec<String>) {
    let what = load.what;
    if load.refused > 0 {
        problems.push(format!("{} {what} were refused", load.refused));
    }
    if let Some(expected) = load.p99_ms_expected
        && load.p99_ms > expected
    {
        problems.push(format!(
            "{what} take {:.1} ms at p99, expected at most {expected} ms at this rate",
            load.p99_ms
        ));
    }
}

fn is_slower(own_ms: f64, others_ms: f64) -> bool {
    own_ms > others_ms * SLOWER_FACTOR && own_ms - others_ms > SLOWER_DIFFERENCE_MS
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::super::{ProbeQuantiles, ProbedPeer};
    use super::*;

    fn quantiles(p50: f64, p99: f64) -> Option<ProbeQuantiles> {
        Some(ProbeQuantiles { p50, p99, max: p99 })
    }

    /// Three nodes without a problem.
    fn healthy_cluster() -> Vec<ProbedNode> {
        let peer =
            |node_id| ProbedPeer { node_id, round_trip_ms: quantiles(0.2, 1.0), clock_ahead_ms: 3 };
        let node = |node_id: u64| ProbedNode {
            node_id,
            sync_ms: quantiles(0.3, 2.0),
            peers: (1..=3).filter(|other| *other != node_id).map(peer).collect(),
            ..ProbedNode::default()
        };
        (1..=3).map(node).collect()
    }

    #[test]
    fn a_healthy_cluster_has_no_problems() {
        assert_eq!(find_problems(&healthy_cluster(), &[]), Vec::<String>::new());
    }

    #[test]
    fn a_slow_disk_is_reported() {
        let mut nodes = healthy_cluster();
        nodes[1].sync_ms = quantiles(1.5, 4.0);
        let problems = find_problems(&nodes, &[]);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].contains("node 2 is slower than the others"), "{problems:?}");
        nodes[1].sync_ms = quantiles(8.0, 90.0);
        let problems = find_problems(&nodes, &[]).join("\n");
        assert!(problems.contains("slow disk") && problems.contains("stalls"), "{problems}");
    }

    #[test]
    fn a_node_with_slow_round_trips_is_reported_once() {
        let mut nodes = healthy_cluster();
        for node in &mut nodes {
            let own_id = node.node_id;
            for peer in node.peers.iter_mut().filter(|peer| own_id == 3 || peer.node_id == 3) {
                peer.round_trip_ms = quantiles(4.0, 9.0);
            }
        }
        let problems = find_problems(&nodes, &[]);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].contains("node 3 answers slower"), "{problems:?}");
    }

    #[test]
    fn clock_offsets_and_unreachable_nodes_are_reported() {
        let mut nodes = healthy_cluster();
        nodes[0].peers[1].clock_ahead_ms = 700;
        nodes[2].peers[0].clock_ahead_ms = -700;
        nodes[1].peers[0].round_trip_ms = None;
        nodes[2].fault = "no answer".to_owned();
        let problems = find_problems(&nodes, &[]);
        assert_eq!(problems.len(), 3, "{problems:?}");
        for expected in [
            "clock of node 3 is 700 ms ahead",
            "node 2 gets no answer from node 1",
            "node 3 was not measured",
        ] {
            assert!(problems.iter().any(|problem| problem.contains(expected)), "{problems:?}");
        }
    }

    #[test]
    fn refused_and_slow_load_is_reported() {
        let load = CheckedLoad {
            what: "claims",
            offered_per_s: Some(500.0),
            items_per_s: 480.0,
            p50_ms: 2.0,
            p99_ms: 80.0,
            p99_ms_expected: Some(25.0),
            refused: 7,
        };
        let problems = find_problems(&healthy_cluster(), &[load]);
        assert_eq!(problems.len(), 2, "{problems:?}");
    }
}
