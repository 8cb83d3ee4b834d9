//! How many values a placement can hold, and what limits them.
//!
//! The *room* is the memory of all values, each counted once, at which the first node reaches its
//! limit. It assumes that all shards grow by the same factor.

use std::{collections::BTreeMap, fmt};

use switchboard_raft::NodeId;

use crate::{
    limits::REPLICAS_PER_SHARD,
    list_ids,
    scale::EQUAL_NODES_FACTOR,
    view::{PlacementShard, PlacementView},
};

/// A room is clearly larger than another if it is at least this multiple of it.
pub(crate) const CLEAR_GAIN_FACTOR: f64 = 1.15;
/// A shard is the bottleneck if it has this share of the fullest node's values,
const LARGE_SHARD_SHARE: f64 = 0.75;
/// and this multiple of the other shards' average.
const LARGE_SHARD_FACTOR: u64 = 2;

pub(crate) struct ValueRoom {
    pub(crate) bytes: u64,
    pub(crate) bottleneck: Bottleneck,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Bottleneck {
    /// The configured limit for all shards together.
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

/// The values on one node.
#[derive(Default)]
struct NodeHolding {
    replicas: usize,
    counted_bytes: u64,
    limit_bytes: u64,
    /// The room of the cluster, if only this node limited it.
    room_bytes: u64,
}

/// Leaves out the moves in progress. Returns `None` unless each node with a replica has told its limit.
pub(crate) fn measure_room(view: &PlacementView) -> Option<ValueRoom> {
    let holdings = list_holdings(view)?;
    let (&fullest, holding) = holdings.iter().min_by_key(|(_, it)| it.room_bytes)?;
    let bytes = holding.room_bytes;
    if let Some(setting) = find_setting(view).filter(|setting| *setting <= bytes) {
        return Some(ValueRoom { bytes: setting, bottleneck: Bottleneck::Setting });
    }
    let bottleneck = find_large_shard(view, fullest, holding.counted_bytes)
        .or_else(|| find_small_zones(view, bytes))
        .unwrap_or_else(|| list_fullest_nodes(&holdings, bytes));
    Some(ValueRoom { bytes, bottleneck })
}

fn list_holdings(view: &PlacementView) -> Option<BTreeMap<NodeId, NodeHolding>> {
    let mut holdings = BTreeMap::<NodeId, NodeHolding>::new();
    for shard in view.shards.values() {
        for node in &shard.replicas {
            let holding = holdings.entry(*node).or_default();
            holding.replicas += 1;
            holding.counted_bytes = holding.counted_bytes.saturating_add(shard.counted_bytes());
        }
    }
    let total_bytes = u128::from(sum_counted_bytes(view));
    for (node, holding) in &mut holdings {
        let limit = view.nodes.get(node)?.value_limit?;
        holding.limit_bytes = limit.bytes_for(holding.replicas, view.shards.len());
        let room =
            u128::from(holding.limit_bytes) * total_bytes / u128::from(holding.counted_bytes);
        holding.room_bytes = u64::try_from(room).unwrap_or(u64::MAX);
    }
    Some(holdings)
}

fn sum_counted_bytes(view: &PlacementView) -> u64 {
    view.shards.values().map(PlacementShard::counted_bytes).fold(0, u64::saturating_add)
}

/// The limit for all shards together, if every node has one. The leaders obey the highest.
fn find_setting(view: &PlacementView) -> Option<u64> {
    let limits = || view.nodes.values().filter_map(|node| node.value_limit);
    if !limits().all(|limit| limit.is_configured()) {
        return None;
    }
    limits().map(|limit| limit.bytes_max).max()
}

fn find_large_shard(view: &PlacementView, node: NodeId, node_bytes: u64) -> Option<Bottleneck> {
    let (&shard, largest) = view.shards_on(node).max_by_key(|(_, it)| it.counted_bytes())?;
    let bytes = largest.counted_bytes();
    let other_shards = view.shards.len() as u64 - 1;
    let average_bytes = (sum_counted_bytes(view) - bytes).checked_div(other_shards)?;
    let is_large = bytes as f64 >= node_bytes as f64 * LARGE_SHARD_SHARE
        && bytes / LARGE_SHARD_FACTOR >= average_bytes;
    is_large.then_some(Bottleneck::Shard { shard, bytes, average_bytes })
}

/// With two or three zones, each has a copy of every shard. So the room cannot exceed what one zone holds.
fn find_small_zones(view: &PlacementView, room_bytes: u64) -> Option<Bottleneck> {
    let nodes = Vec::from_iter(view.nodes.values().filter(|node| node.keeps_replicas()));
    let mut capacities = BTreeMap::<&str, f64>::new();
    let mut unnamed_zones = 0;
    for node in &nodes {
        if node.zone.is_empty() {
            unnamed_zones += 1;
        } else {
            *capacities.entry(&node.zone).or_default() += node.value_limit?.bytes_min() as f64;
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
                "shard {shard} limits the room: it has {} MiB of values, and the average of the \
                 others is at most {} MiB",
                bytes >> 20,
                average_bytes.div_ceil(1 << 20)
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
                    "{} {verb} the room: {subject} has memory for {} MiB of values",
                    list_ids("node", nodes.iter()),
                    limit_bytes >> 20
                )
            }
        }
    }
}
