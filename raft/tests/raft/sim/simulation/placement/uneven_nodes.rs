//! Runs in which an operator rebalances nodes of different sizes, while the shards grow.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use super::cluster::ControlledCluster;
use super::commands::OperatorCommand;
use super::lost_copies::assert_seeds_pass;
use crate::sim::invariants::{CheckResult, Violation, check_history, violation};

const MIB: u64 = 1 << 20;
/// The limit for values of nodes 1 to 6, in MiB. The first three begin with all replicas.
const LIMITS_MIB: [u64; 6] = [1_000, 1_000, 400, 100, 4_000, 2_000];
const SMALLEST_NODE: u64 = 4;
/// In each millisecond, one of the shards grows by up to this much.
const GROWTH_BYTES_MAX: u64 = 8 << 10;
const REBALANCE_MS_MAX: u64 = 30_000;

impl ControlledCluster<'_> {
    /// Returns the number of moves. If the nodes tell no limits, the controller counts replicas.
    fn run_growing_rebalance(&mut self, tells_limits: bool) -> Result<usize, Violation> {
        self.unfitness = None;
        self.repair("spare nodes", Self::offer_all_nodes)?;
        self.repair("voters of the meta group", |it, _| it.has_sound_meta_voters())?;
        self.value_sizes.lock().shard_bytes = BTreeMap::from([(0, 20 * MIB), (1, 5 * MIB)]);
        if tells_limits {
            self.value_sizes.lock().limits = (1..).zip(LIMITS_MIB.map(|mib| mib * MIB)).collect();
        }

        let mut move_ids = BTreeSet::new();
        for elapsed_ms in 0..REBALANCE_MS_MAX {
            if move_ids.is_empty() && elapsed_ms % 1_000 == 0 {
                self.give(OperatorCommand::Rebalance);
            }
            let shard = self.sim.random.below(2) as u32;
            let growth = self.sim.random.below(GROWTH_BYTES_MAX);
            *self.value_sizes.lock().shard_bytes.entry(shard).or_default() += growth;
            self.step(true)?;
            let Some(meta) = self.meta() else { continue };
            move_ids.extend(meta.placement().moves().map(|it| (it.id, it.replica.shard)));
            let is_idle = meta.is_placement_settled() && self.is_rebalancing() == Some(false);
            if is_idle && !move_ids.is_empty() {
                return Ok(move_ids.len());
            }
        }
        let details = format!("{} moves so far", move_ids.len());
        Err(Violation { invariant: "end of a rebalance", details })
    }

    fn check_smallest_node_is_empty(&mut self) -> CheckResult {
        let shards = self.meta().map(|meta| meta.placement().shards_on(SMALLEST_NODE));
        if shards != Some(Vec::new()) {
            return violation("room", format!("the smallest node has the shards {shards:?}"));
        }
        self.sim.recover()?;
        check_history(&self.sim.history).map(drop)
    }
}

#[test]
fn a_rebalance_of_uneven_nodes_ends_while_the_shards_grow() {
    let moves = Cell::new(0);
    assert_seeds_pass("uneven_nodes", |cluster| {
        moves.set(moves.get().max(cluster.run_growing_rebalance(true)?));
        cluster.check_smallest_node_is_empty()
    });
    let counted_moves = Cell::new(0);
    assert_seeds_pass("uneven_nodes", |cluster| {
        counted_moves.set(counted_moves.get().max(cluster.run_growing_rebalance(false)?));
        Ok(())
    });
    println!("at most {} moves by size, and {} by count", moves.get(), counted_moves.get());
    assert!(moves.get() <= 2 * counted_moves.get());
}
