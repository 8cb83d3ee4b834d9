//! How much data a placement can hold, and what limits it.
//!
//! The *room* is the memory of all data, each shard counted once, at which the first node reaches a
//! limit of its memory. The *room on disk* is the same for the disks. Both assume that all shards and
//! all kinds of data grow by the same factor.

use std::{collections::BTreeMap, fmt};

use switchboard_engine::internal::format_bytes;
use switchboard_raft::NodeId;

use crate::{
    limits::REPLICAS_PER_SHARD,
    list_ids,
    scale::EQUAL_NODES_FACTOR,
    view::{PlacementShard, PlacementView, ResourceBytes},
};

/// A room is clearly larger than another if it is at least this multiple of it.
pub(crate) const CLEAR_GAIN_FACTOR: f64 = 1.15;
/// A shard is the bottleneck if it has this share of the fullest node's memory,
const LARGE_SHARD_SHARE: f64 = 0.75;
/// and this multiple of the other shards' average.
const LARGE_SHARD_FACTOR: u64 = 2;

pub(crate) struct MemoryRoom {
    pub(crate) bytes: u64,
    pub(crate) bottleneck: Bottleneck,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Bottleneck {
    /// The configured limit for the values of all shards together.
    Setting,
    Shard {
        shard: u32,
        bytes: u64,
        average_bytes: u64,
    },
    /// Each of these zones must hold a copy of every shard.
    Zones(Vec<String>),
    /// The fullest nodes, and the lowest of their limits.
    Nodes {
        nodes: Vec<NodeId>,
        limit_bytes: u64,
    },
}

pub(crate) struct DiskRoom {
    pub(crate) bytes: u64,
    pub(crate) fullest_node: NodeId,
    /// True if that disk is full before the memory of any node.
    pub(crate) is_filled_first: bool,
}

/// The data on one node.
#[derive(Default)]
struct NodeHolding {
    replicas: usize,
    size: ResourceBytes,
    /// The memory of its data when it reaches a limit.
    limit_bytes: u64,
    /// The room of the cluster, if only this node limited it.
    room_bytes: u64,
}

/// The room, as far as the nodes that have told their limits decide it. `None` if none has.
#[must_use]
pub fn measure_room_bytes(view: &PlacementView) -> Option<u64> {
    let of_nodes = list_holdings(view).values().map(|it| it.room_bytes).min()?;
    Some(of_nodes.min(measure_room_of_setting(view).unwrap_or(u64::MAX)))
}

/// Leaves out the moves in progress. Returns `None` unless each node with a replica has told its limit.
pub(crate) fn measure_room(view: &PlacementView) -> Option<MemoryRoom> {
    let holdings = list_holdings(view);
    let mut holders = view.shards.values().flat_map(|shard| &shard.replicas);
    if !holders.all(|node| holdings.contains_key(node)) {
        return None;
    }
    let (&fullest, holding) = holdings.iter().min_by_key(|(_, it)| it.room_bytes)?;
    let bytes = holding.room_bytes;
    if let Some(bytes) = measure_room_of_setting(view).filter(|of_setting| *of_setting <= bytes) {
        return Some(MemoryRoom { bytes, bottleneck: Bottleneck::Setting });
    }
    let bottleneck = find_large_shard(view, fullest, holding.size.memory)
        .or_else(|| find_small_zones(view, bytes))
        .unwrap_or_else(|| list_fullest_nodes(&holdings, bytes));
    Some(MemoryRoom { bytes, bottleneck })
}

/// Returns `None` if the room in memory is unknown, or no known disk has data.
pub(crate) fn measure_disk_room(view: &PlacementView) -> Option<DiskRoom> {
    let total = sum_sizes(view);
    let memory_room_bytes = measure_room(view)?.bytes;
    let measure = |(node, holding): (NodeId, NodeHolding)| {
        let limit_bytes = view.nodes[&node].limits.disk;
        let is_known = limit_bytes > 0 && holding.size.disk > 0;
        is_known.then(|| (scale_bytes(limit_bytes, total.disk, holding.size.disk), node))
    };
    let (bytes, fullest_node) = list_holdings(view).into_iter().filter_map(measure).min()?;
    let is_filled_first = scale_bytes(bytes, total.memory, total.disk) < memory_room_bytes;
    Some(DiskRoom { bytes, fullest_node, is_filled_first })
}

/// Leaves out the nodes that have told no limit.
fn list_holdings(view: &PlacementView) -> BTreeMap<NodeId, NodeHolding> {
    let mut holdings = BTreeMap::<NodeId, NodeHolding>::new();
    for shard in view.shards.values() {
        for node in &shard.replicas {
            let holding = holdings.entry(*node).or_default();
            holding.replicas += 1;
            holding.size = holding.size.plus(shard.counted_size());
        }
    }
    let total = sum_sizes(view);
    holdings.retain(|node, holding| {
        let Some(limit) = view.nodes.get(node).and_then(|it| it.memory_limit) else { return false };
        let ResourceBytes { values, memory, .. } = holding.size;
        let value_limit = limit.bytes_for(holding.replicas, view.shards.len());
        let state_limit = limit.state_bytes_for(holding.replicas, view.shards.len());
        holding.limit_bytes = state_limit.min(scale_bytes(value_limit, memory, values));
        holding.room_bytes = scale_bytes(holding.limit_bytes, total.memory, memory);
        true
    });
    holdings
}

/// Returns `bytes × whole / part`, or `u64::MAX` if that overflows or `part` is 0.
fn scale_bytes(bytes: u64, whole: u64, part: u64) -> u64 {
    let scaled = (u128::from(bytes) * u128::from(whole)).checked_div(part.into());
    scaled.and_then(|it| u64::try_from(it).ok()).unwrap_or(u64::MAX)
}

fn sum_sizes(view: &PlacementView) -> ResourceBytes {
    let sizes = view.shards.values().map(PlacementShard::counted_size);
    sizes.fold(ResourceBytes::default(), ResourceBytes::plus)
}

/// The memory of all data when the values reach their configured limit.
fn measure_room_of_setting(view: &PlacementView) -> Option<u64> {
    let total = sum_sizes(view);
    Some(scale_bytes(find_setting(view)?, total.memory, total.values))
}

/// The limit for all shards together, if every node has one. The leaders obey the highest.
fn find_setting(view: &PlacementView) -> Option<u64> {
    let limits = || view.nodes.values().filter_map(|node| node.memory_limit);
    if !limits().all(|limit| limit.is_configured()) {
        return None;
    }
    limits().map(|limit| limit.bytes_max).max()
}

fn find_large_shard(view: &PlacementView, node: NodeId, node_bytes: u64) -> Option<Bottleneck> {
    let (&shard, largest) = view.shards_on(node).max_by_key(|(_, it)| it.counted_size().memory)?;
    let bytes = largest.counted_size().memory;
    let other_shards = view.shards.len() as u64 - 1;
    let average_bytes = (sum_sizes(view).memory - bytes).checked_div(other_shards)?;
    let is_large = bytes as f64 >= node_bytes as f64 * LARGE_SHARD_SHARE
        && bytes / LARGE_SHARD_FACTOR >= average_bytes;
    is_large.then_some(Bottleneck::Shard { shard, bytes, average_bytes })
}

/// With two or three zones, each has a copy of every shard. So the room cannot exceed what one zone holds.
fn find_small_zones(view: &PlacementView, room_bytes: u64) -> Option<Bottleneck> {
    let nodes = Vec::from_iter(view.nodes.values().filter(|node| node.keeps_replicas()));
    let total = sum_sizes(view);
    let mut capacities = BTreeMap::<&str, f64>::new();
    let mut unnamed_zones = 0;
    for node in &nodes {
        if node.zone.is_empty() {
            unnamed_zones += 1;
        } else {
            let limit = node.memory_limit?;
            let by_values = scale_bytes(limit.bytes_min(), total.memory, total.values);
            *capacities.entry(&node.zone).or_default() += limit.default_bytes.min(by_values) as f64;
        }
    }
    let zone_count = capacities.len() + unnamed_zones;
    if nodes.len() < REPLICAS_PER_SHARD || !(2..=REPLICAS_PER_SHARD).contains(&zone_count) {
        return None;
    }
    capacities.retain(|_, capacity| *capacity < room_bytes as f64 * CLEAR_GAIN_FACTOR);
    let zones = Vec::from_iter(capacities.into_keys().map(str::to_owned));
    (!zones.is_empty()).then_some(Bottleneck::Zones(zones))
}

fn list_fullest_nodes(holdings: &BTreeMap<NodeId, NodeHolding>, room_bytes: u64) -> Bottleneck {
    let mut nodes = Vec::new();
    let mut limit_bytes = u64::MAX;
    for (node, holding) in holdings {
        if holding.room_bytes as f64 <= room_bytes as f64 * EQUAL_NODES_FACTOR {
            nodes.push(*node);
            limit_bytes = limit_bytes.min(holding.limit_bytes);
        }
    }
    Bottleneck::Nodes { nodes, limit_bytes }
}

impl fmt::Display for Bottleneck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Setting => write!(
                f,
                "the setting `limits.value_memory_bytes_max` limits the room, so further nodes add none"
            ),
            Self::Shard { shard, bytes, average_bytes } => write!(
                f,
                "shard {shard} limits the room: it has {} in memory, and the average of the \
                 others is at most {}",
                format_bytes(*bytes),
                format_bytes(*average_bytes)
            ),
            Self::Zones(zones) => {
                let names = zones.iter().map(|zone| format!("`{}`", zone.escape_debug()));
                let (verb, subject, place) = match zones.len() {
                    1 => ("limits", "it", "that zone"),
                    _ => ("limit", "each", "each of them"),
                };
                write!(
                    f,
                    "{} {verb} the room, because {subject} holds a copy of every shard: only a \
                     further node or more memory in {place} would help",
                    list_ids("zone", names)
                )
            }
            Self::Nodes { nodes, limit_bytes } => {
                let (verb, subject) = match nodes.len() {
                    1 => ("limits", "it"),
                    _ => ("limit", "the smallest of them"),
                };
                write!(
                    f,
                    "{} {verb} the room: {subject} has memory for {} of data",
                    list_ids("node", nodes.iter()),
                    format_bytes(*limit_bytes)
                )
            }
        }
    }
}
