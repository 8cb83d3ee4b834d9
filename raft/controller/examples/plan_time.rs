//! Measures how long the plan of a rebalance takes in the largest cluster.
//!
//! ```sh
//! cargo run --release -p switchboard-controller --example plan_time
//! ```

use std::time::Instant;

use switchboard_controller::{PlacementView, plan_rebalance};
use switchboard_engine::fs::sim::Random;
use switchboard_raft::{NodeId, NodeMemoryLimit};

const NODES: NodeId = 256;
const SHARDS: u32 = 1_024;
const GIB: u64 = 1 << 30;
const MIB: u64 = 1 << 20;

/// The first `holders` nodes have all replicas. Uneven nodes have 16 to 128 GiB for values, and a tenth
/// of the uneven shards is up to twenty times as large as the others.
fn build_cluster(holders: u64, zones: u64, is_uneven: bool) -> PlacementView {
    let mut random = Random::new(1);
    let mut view = PlacementView::default();
    for node in 1..=NODES {
        let zone = node.checked_rem(zones).map_or_else(String::new, |it| format!("zone-{it}"));
        let doublings = if is_uneven { random.below(4) } else { 0 };
        view.add_node(node, zone, NodeMemoryLimit::fixed((16 * GIB) << doublings));
    }
    for shard in 0..SHARDS {
        let first = u64::from(shard) * 3;
        let replicas = Vec::from_iter((first..first + 3).map(|it| it % holders + 1));
        let factor = if is_uneven && random.one_in(10) { 1 + random.below(20) } else { 1 };
        view.add_shard(shard, replicas, factor * (5 * MIB + random.below(MIB / 2)));
    }
    view
}

fn main() {
    println!("{NODES} nodes and {SHARDS} shards");
    println!("sizes   zones  nodes before  moves  rounds    ms  result");
    for (sizes, is_uneven) in [("even", false), ("uneven", true)] {
        for zones in [0, 3] {
            for holders in [3, 129, 255] {
                let view = build_cluster(holders, zones, is_uneven);
                let started = Instant::now();
                let plan = plan_rebalance(view, false);
                let ms = started.elapsed().as_millis();
                let moves = plan.rounds.concat().len();
                let rounds = plan.rounds.len();
                let result = &plan.remarks[0];
                println!("{sizes:7} {zones:5} {holders:13} {moves:6} {rounds:7} {ms:5}  {result}");
            }
        }
    }
}
