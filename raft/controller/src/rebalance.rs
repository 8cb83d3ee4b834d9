//! The plan of a rebalance as an operator sees it: the moves, what they gain, and what else would help.

#[cfg(test)]
mod tests;

use std::{cmp::Ordering, collections::BTreeMap, fmt};

use switchboard_engine::internal::{ReplicaMove, format_bytes};
use switchboard_raft::NodeId;

use crate::{
    error::PlacementError,
    layout::ReplicaLayout,
    limits::REPLICAS_PER_SHARD,
    list_ids,
    planner::{plan_round, plan_rounds},
    room::{Bottleneck, CLEAR_GAIN_FACTOR, MemoryRoom, measure_disk_room, measure_room},
    scale::{EQUAL_NODES_FACTOR, LoadScale},
    view::{PlacementView, Resource, Weighing},
};

/// Splits are tried up to this many shards for each node,
const TRIAL_SHARDS_PER_NODE_MAX: usize = 8;
/// and up to this many in all.
const TRIAL_SHARDS_MAX: usize = 512;

pub struct RebalancePlan {
    pub rounds: Vec<Vec<ReplicaMove>>,
    /// Why the cluster will not be even afterwards, one sentence each.
    pub obstacles: Vec<String>,
    /// `None` if a node with replicas has not told its limit.
    pub room: Option<RoomChange>,
    /// What the moves gain, and what limits the room then, one sentence each.
    pub remarks: Vec<String>,
    pub split: Option<SplitAdvice>,
}

/// The memory that all data together may take, before and after a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoomChange {
    pub bytes_before: u64,
    pub bytes_after: u64,
}

impl RoomChange {
    /// A change counts only if it shows in whole MiB.
    fn direction(self) -> Ordering {
        (self.bytes_after >> 20).cmp(&(self.bytes_before >> 20))
    }

    #[must_use]
    pub fn is_gain(self) -> bool {
        self.direction().is_gt()
    }

    fn describe(self, subject: &str) -> String {
        let before = format_bytes(self.bytes_before);
        let after = format_bytes(self.bytes_after);
        let change = if before == after {
            let difference = format_bytes(self.bytes_before.abs_diff(self.bytes_after));
            format!("by {difference} to {after}")
        } else {
            format!("from {before} to {after}")
        };
        match self.direction() {
            Ordering::Greater => format!("{subject} rises {change}"),
            Ordering::Equal => format!("{subject} stays at {after}"),
            Ordering::Less => format!("warning: {subject} falls {change}"),
        }
    }
}

impl fmt::Display for RoomChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe("the room in memory"))
    }
}

/// A split that would achieve what no move can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitAdvice {
    /// By how much to multiply the shards.
    pub factor: u32,
    /// The room after the split and another rebalance. `None` if the aim is that each node gets a
    /// replica and can lead one.
    pub room_bytes: Option<u64>,
}

#[must_use]
pub fn plan_rebalance(mut view: PlacementView, is_forced: bool) -> RebalancePlan {
    view.intent.is_rebalancing = true;
    view.intent.is_rebalance_forced = is_forced;
    let (rounds, end) = plan_rounds(&view);
    let end_room = measure_room(&end);
    let room = measure_room(&view)
        .zip(end_room.as_ref())
        .map(|(before, after)| RoomChange { bytes_before: before.bytes, bytes_after: after.bytes });
    let mut remarks = Vec::from_iter(room.map(|room| room.to_string()));
    remarks.extend(end_room.as_ref().map(|room| room.bottleneck.to_string()));
    remarks.extend(explain_disk_room(&view, &end));
    let best_room = measure_best_room(&end);
    remarks.extend(explain_unused_room(&end, end_room.as_ref(), best_room.as_ref()));

    let (mut obstacles, forbidden_reliefs) = explain_unfit_targets(&end);
    obstacles.extend(plan_round(&end).obstacles.iter().map(ToString::to_string));
    remarks.extend(forbidden_reliefs);
    let split = advise_split(&end, best_room.as_ref());
    if obstacles.is_empty() && split.is_none() {
        remarks.extend(explain_idle_nodes(&end));
    }
    RebalancePlan { rounds, obstacles, room, remarks, split }
}

/// Says nothing if the memory is full before any disk, both before and after the plan.
fn explain_disk_room(view: &PlacementView, end: &PlacementView) -> Option<String> {
    let before = measure_disk_room(view)?;
    let after = measure_disk_room(end)?;
    let change = RoomChange { bytes_before: before.bytes, bytes_after: after.bytes };
    let change = change.describe("the room on disk");
    if after.is_filled_first {
        let node = after.fullest_node;
        return Some(format!("{change}, and the disk of node {node} fills before the memory does"));
    }
    before.is_filled_first.then_some(change)
}

/// The room that a rebalance gives once the memory is short.
fn measure_best_room(end: &PlacementView) -> Option<MemoryRoom> {
    let (_, best) = plan_rounds(&PlacementView { weighing: Weighing::ForMemory, ..end.clone() });
    measure_room(&best)
}

fn explain_unused_room(
    end: &PlacementView,
    room: Option<&MemoryRoom>,
    best_room: Option<&MemoryRoom>,
) -> Option<String> {
    let best_bytes = best_room?.bytes;
    let is_unused = best_bytes as f64 >= room?.bytes as f64 * CLEAR_GAIN_FACTOR;
    (is_unused && !ReplicaLayout::new(end).is_near_limit()).then(|| {
        format!(
            "no node is near a limit, so the load counts more than the room. Once a node is half \
             full, another rebalance raises the room to about {}",
            format_bytes(best_bytes)
        )
    })
}

/// Names the nodes that would get further replicas, if they were sound and had room. Returns first those
/// that have too few replicas or would add a zone, and then those that could only relieve a fuller node.
fn explain_unfit_targets(end: &PlacementView) -> (Vec<String>, Vec<String>) {
    let unfit = list_unfit_targets(end);
    if unfit.is_empty() {
        return Default::default();
    }
    let unfit_by_count =
        list_unfit_targets(&PlacementView { weighing: Weighing::ByCount, ..end.clone() });
    let mut obstacles = Vec::new();
    let mut forbidden_reliefs = Vec::new();
    for (node, UnfitTarget { text, adds_zone }) in unfit {
        if adds_zone || unfit_by_count.contains_key(&node) {
            obstacles.push(text);
        } else {
            forbidden_reliefs.push(text);
        }
    }
    (obstacles, forbidden_reliefs)
}

#[derive(Default)]
struct UnfitTarget {
    text: String,
    adds_zone: bool,
}

fn list_unfit_targets(end: &PlacementView) -> BTreeMap<NodeId, UnfitTarget> {
    let mut ideal = end.clone();
    ideal.intent.is_rebalance_forced = true;
    for node in ideal.nodes.values_mut() {
        node.fault = None;
        node.is_lost = false;
    }
    let (blocked, _) = plan_rounds(&ideal);
    if blocked.is_empty() {
        return BTreeMap::new();
    }
    let layout = ReplicaLayout::new(end);
    let mut targets = BTreeMap::<NodeId, UnfitTarget>::new();
    for moved @ ReplicaMove { shard, to, .. } in blocked.into_iter().flatten() {
        let text = match (end.fault(to), layout.find_shortage(shard, to)) {
            (Some(fault), _) => format!("{}, so it cannot take its replicas", fault.describe(to)),
            (None, Some(shortage)) => PlacementError::NoRoom(shortage).to_string(),
            (None, None) => continue,
        };
        let target = targets.entry(to).or_default();
        target.text = text;
        target.adds_zone |= layout.count_gained_zones(moved) > 0;
    }
    targets
}

/// A failed node does not count, because an idle node may be its replacement.
fn list_usable_nodes(view: &PlacementView) -> Vec<NodeId> {
    let nodes = view.nodes.keys().copied();
    nodes.filter(|node| view.keeps_replicas(*node) && view.is_sound(*node)).collect()
}

fn explain_idle_nodes(end: &PlacementView) -> Option<String> {
    let scale = LoadScale::new(end);
    if scale.counts_replicas() && scale.is_even(Resource::Disk) {
        return None;
    }
    let mut idle = list_usable_nodes(end);
    idle.retain(|node| end.shards_on(*node).next().is_none());
    let nodes = list_ids("node", idle.iter());
    (!idle.is_empty())
        .then(|| format!("a replica on {nodes} would add no room, so none goes there"))
}

fn advise_split(end: &PlacementView, room: Option<&MemoryRoom>) -> Option<SplitAdvice> {
    let shards = end.shards.len();
    let usable = list_usable_nodes(end).len();
    if shards == 0 || usable <= REPLICAS_PER_SHARD {
        return None;
    }
    if usable > shards * REPLICAS_PER_SHARD && LoadScale::new(end).counts_replicas() {
        let factor = usable.div_ceil(shards).next_power_of_two() as u32;
        return Some(SplitAdvice { factor, room_bytes: None });
    }
    let room = room?;
    if matches!(room.bottleneck, Bottleneck::Setting | Bottleneck::Zones(_))
        || measure_disk_room(end).is_some_and(|disk| disk.is_filled_first)
    {
        return None;
    }
    let shards_max = TRIAL_SHARDS_MAX.min(usable * TRIAL_SHARDS_PER_NODE_MAX);
    let mut trials = Vec::new();
    let mut factor = 2;
    while shards * factor as usize <= shards_max {
        trials.push((factor, measure_room_after_split(end, factor)?));
        factor *= 2;
    }
    // Shards cannot be merged, so the advice is the smallest split that is almost as good as any.
    let best_bytes = trials.iter().map(|(_, bytes)| *bytes).max()?;
    let (factor, bytes) = trials.into_iter().find(|(_, bytes)| {
        *bytes as f64 * EQUAL_NODES_FACTOR >= best_bytes as f64
            && *bytes as f64 >= room.bytes as f64 * CLEAR_GAIN_FACTOR
    })?;
    Some(SplitAdvice { factor, room_bytes: Some(bytes) })
}

/// The room depends only on the proportions of the shards. So each part keeps the size of the whole, and
/// the nodes' resources grow instead. Smaller parts would count as larger than they are.
fn measure_room_after_split(view: &PlacementView, factor: u32) -> Option<u64> {
    let mut split = PlacementView { shards: BTreeMap::new(), ..view.clone() };
    for (shard, placed) in &view.shards {
        split.shards.extend((0..factor).map(|part| (shard * factor + part, placed.clone())));
    }
    for node in split.nodes.values_mut() {
        node.limits = node.limits.multiply(factor.into());
    }
    measure_best_room(&split).map(|room| room.bytes)
}
