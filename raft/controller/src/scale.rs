//! How the planner compares nodes.
//!
//! A replica takes memory and disk space, and it carries a part of the requests. So a node has two
//! kinds of *load*: the share that it uses of each limit, and its replicas divided by its size. Its
//! *fullness* is the highest of its shares.
//!
//! Similar shards count as equal, and so do similar nodes, so that a plan does not change with each
//! write. The scale does not depend on where the replicas are, so a move never changes it.

use std::collections::BTreeMap;

use switchboard_raft::{NodeId, NodeMemoryLimit};

use crate::{
    limits::{FAR_FULLNESS, NEAR_FULLNESS},
    view::{PlacementShard, PlacementView, Resource, ResourceBytes, Weighing},
};

/// Nodes are equal if the largest limit is at most this multiple of the smallest.
pub(crate) const EQUAL_NODES_FACTOR: f64 = 1.05;
/// Shards are similar if the largest is at most this multiple of the smallest.
const SIMILAR_SHARDS_FACTOR: f64 = 1.25;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadKind {
    Replicas,
    ShareOf(Resource),
}

#[derive(Clone)]
pub(crate) struct LoadScale {
    /// Up to this fullness, a node is far from its limits.
    pub(crate) far_fullness: f64,
    /// Beyond this fullness, a node is near a limit.
    pub(crate) near_fullness: f64,
    /// Empty if the planner knows too little, like `capacities`.
    limits: BTreeMap<NodeId, NodeMemoryLimit>,
    capacities: BTreeMap<NodeId, ResourceBytes>,
    /// The smallest capacity for values, which is the unit of a node's size.
    size_unit: u64,
    median_capacity: ResourceBytes,
    /// For each resource in which the shards are similar, their average.
    common_weights: [Option<u64>; Resource::ALL.len()],
    /// The resources in which the nodes are equal and the shards similar.
    even_resources: Vec<Resource>,
    shard_count: usize,
}

impl LoadScale {
    pub(crate) fn new(view: &PlacementView) -> Self {
        let is_tight = view.weighing == Weighing::ForMemory;
        let limits = list_limits(view).unwrap_or_default();
        let mut scale = Self {
            far_fullness: if is_tight { 0.0 } else { FAR_FULLNESS },
            near_fullness: if is_tight { 0.0 } else { NEAR_FULLNESS },
            capacities: list_capacities(view, &limits),
            limits,
            size_unit: 0,
            median_capacity: ResourceBytes::default(),
            common_weights: Resource::ALL.map(|resource| find_common_weight(view, resource)),
            even_resources: Vec::new(),
            shard_count: view.shards.len(),
        };
        for resource in Resource::ALL {
            scale.level_capacities(view, resource);
        }
        scale.size_unit = scale.capacities.values().map(|it| it.values).min().unwrap_or(0);
        if scale.counts_replicas() {
            // Under a limit that grows with the replicas, chance would decide which node is the fullest.
            for limit in scale.limits.values_mut() {
                limit.bytes_max = limit.bytes_min();
            }
        }
        scale
    }

    /// Gives equal nodes the same capacity.
    fn level_capacities(&mut self, view: &PlacementView, resource: Resource) {
        let keeping = self.capacities.iter().filter(|(node, _)| view.keeps_replicas(**node));
        let known = keeping.map(|(_, capacity)| capacity.get(resource)).filter(|bytes| *bytes > 0);
        let mut known = Vec::from_iter(known);
        known.sort_unstable();
        let Some(&median) = known.get(known.len() / 2) else {
            self.even_resources.push(resource);
            return;
        };
        *self.median_capacity.get_mut(resource) = median;
        if are_within(EQUAL_NODES_FACTOR, known.into_iter()) {
            for capacity in self.capacities.values_mut() {
                *capacity.get_mut(resource) = median;
            }
            if self.common_weights[resource as usize].is_some() {
                self.even_resources.push(resource);
            }
        }
    }

    /// True if equal numbers of replicas use equal shares of a resource, as far as is known.
    pub(crate) fn is_even(&self, resource: Resource) -> bool {
        self.even_resources.contains(&resource)
    }

    /// True if equal numbers of replicas give the most room in memory.
    pub(crate) fn counts_replicas(&self) -> bool {
        self.is_even(Resource::Values) && self.is_even(Resource::Memory)
    }

    pub(crate) fn weight(&self, shard: &PlacementShard) -> ResourceBytes {
        let mut weight = shard.counted_size();
        for resource in Resource::ALL {
            if let Some(common) = self.common_weights[resource as usize] {
                *weight.get_mut(resource) = common;
            }
        }
        weight
    }

    /// One figure for a weight: how full it makes a usual node.
    pub(crate) fn bulk(&self, weight: ResourceBytes) -> f64 {
        weight.highest_share_of(self.median_capacity)
    }

    pub(crate) fn capacity(&self, node: NodeId) -> ResourceBytes {
        self.capacities.get(&node).copied().unwrap_or_default()
    }

    /// The smallest node has the size 1. A setting that only some nodes have makes them smaller.
    pub(crate) fn size(&self, node: NodeId) -> f64 {
        match self.size_unit {
            0 => 1.0,
            unit => self.capacity(node).values as f64 / unit as f64,
        }
    }

    /// The limits at which a node with this many replicas refuses data.
    pub(crate) fn limits_with(&self, node: NodeId, replicas: usize) -> ResourceBytes {
        match self.limits.get(&node) {
            Some(limit) if replicas > 0 => ResourceBytes {
                values: limit.bytes_for(replicas, self.shard_count),
                memory: limit.state_bytes_for(replicas, self.shard_count),
                disk: self.capacity(node).disk,
            },
            _ => ResourceBytes::default(),
        }
    }
}

/// A node that has told no limit is taken to have the median one. Returns `None` if no node has told one.
fn list_limits(view: &PlacementView) -> Option<BTreeMap<NodeId, NodeMemoryLimit>> {
    if view.weighing == Weighing::ByCount {
        return None;
    }
    let mut known = Vec::from_iter(view.nodes.values().filter_map(|node| node.memory_limit));
    known.sort_by_key(|limit| limit.bytes_min());
    let median = *known.get(known.len() / 2)?;
    // A setting that all nodes share limits the cluster before any node, so no move changes its effect.
    let is_shared = known.iter().all(|limit| limit.bytes_max == median.bytes_max);
    let mut limits = BTreeMap::new();
    for (id, node) in &view.nodes {
        let mut limit = node.memory_limit.unwrap_or(median);
        if is_shared {
            limit.bytes_max = limit.bytes_max.max(limit.default_bytes);
        }
        limits.insert(*id, limit);
    }
    Some(limits)
}

/// Leaves out what a configured limit allows beyond the machine. That part grows with each replica, so
/// no node would ever seem fuller than another.
fn list_capacities(
    view: &PlacementView,
    limits: &BTreeMap<NodeId, NodeMemoryLimit>,
) -> BTreeMap<NodeId, ResourceBytes> {
    let mut capacities = BTreeMap::new();
    for (id, limit) in limits {
        let disk =
            if view.weighing == Weighing::ForMemory { 0 } else { view.nodes[id].limits.disk };
        let values = limit.bytes_min().max(1);
        capacities.insert(*id, ResourceBytes { values, memory: limit.default_bytes.max(1), disk });
    }
    capacities
}

fn find_common_weight(view: &PlacementView, resource: Resource) -> Option<u64> {
    let sizes = || view.shards.values().map(|shard| shard.counted_size().get(resource));
    let average = sizes().fold(0, u64::saturating_add) / view.shards.len().max(1) as u64;
    are_within(SIMILAR_SHARDS_FACTOR, sizes()).then_some(average)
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
