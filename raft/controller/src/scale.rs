//! How the planner compares nodes.
//!
//! The *load* of a node is the weight of its replicas, divided by its capacity. Usually the weight is
//! the memory of a shard's values, and the capacity is the node's limit for them. The planner counts
//! replicas instead if the nodes are equal and the shards similar, so that a plan does not change with
//! each write. It also does so if it knows too little.

use std::collections::BTreeMap;

use switchboard_raft::{NodeId, NodeMemoryLimit};

use crate::view::{PlacementShard, PlacementView};

/// Nodes are equal if the largest limit is at most this multiple of the smallest.
pub(crate) const EQUAL_NODES_FACTOR: f64 = 1.05;
/// Shards are similar if the largest is at most this multiple of the smallest.
const SIMILAR_SHARDS_FACTOR: f64 = 1.25;

#[derive(Clone)]
pub(crate) struct LoadScale {
    pub(crate) counts_replicas: bool,
    /// Empty if the planner knows too little.
    limits: BTreeMap<NodeId, NodeMemoryLimit>,
    shard_count: usize,
}

impl LoadScale {
    pub(crate) fn new(view: &PlacementView) -> Self {
        let shard_count = view.shards.len();
        let mut limits = list_limits(view).unwrap_or_default();
        let keeping = limits.iter().filter(|(node, _)| view.keeps_replicas(**node));
        let capacities = keeping.map(|(_, limit)| limit.bytes_min());
        let sizes = view.shards.values().map(PlacementShard::counted_bytes);
        let counts_replicas = limits.is_empty()
            || (are_within(EQUAL_NODES_FACTOR, capacities)
                && are_within(SIMILAR_SHARDS_FACTOR, sizes));
        if counts_replicas {
            // Under a limit that grows with the replicas, chance would decide which node is the fullest.
            for limit in limits.values_mut() {
                *limit = NodeMemoryLimit::fixed(limit.bytes_min());
            }
        }
        Self { counts_replicas, limits, shard_count }
    }

    pub(crate) fn weight(&self, shard: &PlacementShard) -> f64 {
        if self.counts_replicas { 1.0 } else { shard.counted_bytes() as f64 }
    }

    /// Leaves out what a configured limit allows beyond the machine. That part grows with each
    /// replica, so no node would ever seem fuller than another.
    pub(crate) fn capacity(&self, node: NodeId) -> f64 {
        match self.limits.get(&node) {
            Some(limit) if !self.counts_replicas => limit.bytes_min().max(1) as f64,
            _ => 1.0,
        }
    }

    /// The share of its limit that a node would use with these replicas. 0 if it is unknown.
    pub(crate) fn fullness(&self, node: NodeId, replicas: usize, counted_bytes: u64) -> f64 {
        match self.limits.get(&node) {
            Some(limit) if replicas > 0 => {
                counted_bytes as f64 / limit.bytes_for(replicas, self.shard_count).max(1) as f64
            }
            _ => 0.0,
        }
    }
}

/// A node that has told no limit is taken to have the median one. Returns `None` if no node has told one.
fn list_limits(view: &PlacementView) -> Option<BTreeMap<NodeId, NodeMemoryLimit>> {
    if view.ignores_sizes {
        return None;
    }
    let mut known = Vec::from_iter(view.nodes.values().filter_map(|node| node.value_limit));
    known.sort_by_key(|limit| limit.bytes_min());
    let median = *known.get(known.len() / 2)?;
    Some(view.nodes.iter().map(|(id, node)| (*id, node.value_limit.unwrap_or(median))).collect())
}

/// Whether the largest of the sizes is at most `factor` times the smallest.
fn are_within(factor: f64, sizes: impl Iterator<Item = u64>) -> bool {
    let mut smallest = u64::MAX;
    let mut largest = 0;
    for size in sizes {
        smallest = smallest.min(size);
        largest = largest.max(size);
    }
    largest as f64 <= smallest as f64 * factor
}
