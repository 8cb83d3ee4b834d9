//! What the request of an operator would do, or why it is refused. All functions are pure.

use std::collections::BTreeMap;

use switchboard_engine::ReplicaMove;
use switchboard_raft::NodeId;

use crate::{
    error::PlacementError,
    layout::ReplicaLayout,
    limits::REPLICAS_PER_SHARD,
    planner::{plan_round, plan_rounds},
    view::PlacementView,
};

pub struct RebalancePlan {
    pub rounds: Vec<Vec<ReplicaMove>>,
    /// Why the cluster will not be even afterwards, one sentence each.
    pub obstacles: Vec<String>,
    /// By how much to multiply the shards, so that each node gets a replica and can lead one. `None` if
    /// each node gets a replica as it is.
    pub split_factor: Option<u32>,
}

#[must_use]
pub fn plan_rebalance(mut view: PlacementView, is_forced: bool) -> RebalancePlan {
    view.intent.is_rebalancing = true;
    view.intent.is_rebalance_forced = is_forced;
    let (rounds, end) = plan_rounds(&view);
    let mut obstacles = explain_unfit_targets(&end);
    obstacles.extend(plan_round(&end).obstacles.iter().map(ToString::to_string));
    RebalancePlan { rounds, obstacles, split_factor: find_split_factor(&view) }
}

/// Names the nodes that would get further replicas, if they were sound and had room.
fn explain_unfit_targets(end: &PlacementView) -> Vec<String> {
    let mut ideal = end.clone();
    ideal.intent.is_rebalance_forced = true;
    for node in ideal.nodes.values_mut() {
        node.fault = None;
        node.is_lost = false;
    }
    let (blocked, _) = plan_rounds(&ideal);
    let layout = ReplicaLayout::new(end);
    let explain = |ReplicaMove { shard, to, .. }| {
        let text = match end.fault(to) {
            Some(fault) => format!("{}, so it cannot take its replicas", fault.describe(to)),
            None => PlacementError::NoRoom(layout.find_shortage(shard, to)?).to_string(),
        };
        Some((to, text))
    };
    let by_node = BTreeMap::from_iter(blocked.into_iter().flatten().filter_map(explain));
    by_node.into_values().collect()
}

/// A failed node does not count, because the idle node may be its replacement.
fn find_split_factor(view: &PlacementView) -> Option<u32> {
    let shards = view.shards.len();
    let usable = view.nodes.values().filter(|it| it.keeps_replicas() && it.fault.is_none()).count();
    let has_idle_node = shards > 0 && usable > shards * REPLICAS_PER_SHARD;
    has_idle_node.then(|| usable.div_ceil(shards).next_power_of_two() as u32)
}

/// Plans the moves that empty a node. Fails if one of its replicas has nowhere to go. A shard without a
/// majority is left out, so that it holds up no other.
pub fn plan_drain(
    mut view: PlacementView,
    drained: NodeId,
    is_forced: bool,
) -> Result<Vec<ReplicaMove>, PlacementError> {
    view.nodes.entry(drained).or_default().is_draining = true;
    view.intent.is_rebalancing = false;
    view.intent.forced_drains.extend(is_forced.then_some(drained));
    let (rounds, end) = plan_rounds(&view);
    for obstacle in plan_round(&end).obstacles {
        if let PlacementError::CannotLeave { node, cause, .. } = &obstacle
            && *node == drained
            && !matches!(**cause, PlacementError::NoMajority)
        {
            return Err(obstacle);
        }
    }
    Ok(rounds.into_iter().flatten().filter(|moved| moved.from == drained).collect())
}

/// Refuses moves that would leave a shard without a majority that answers.
pub fn check_majorities(view: &PlacementView, moves: &[ReplicaMove]) -> Result<(), PlacementError> {
    check_each_move(view, moves, |layout, moved| {
        let nodes = layout.nodes_after(moved);
        if view.has_majority(&nodes) {
            return Ok(());
        }
        let silent = nodes.iter().copied().filter(|node| !view.answers(*node)).collect();
        Err(PlacementError::MajorityAtRisk { shard: moved.shard, nodes, silent })
    })
}

/// Refuses moves to nodes that lack the room. A move to a failed node passes, because it waits.
pub fn check_room(view: &PlacementView, moves: &[ReplicaMove]) -> Result<(), PlacementError> {
    check_each_move(view, moves, |layout, ReplicaMove { shard, to, .. }| {
        match layout.find_shortage(shard, to) {
            Some(shortage) if view.is_sound(to) => Err(PlacementError::NoRoom(shortage)),
            _ => Ok(()),
        }
    })
}

/// Refuses moves that give one zone a majority which can be avoided.
pub fn check_zones(view: &PlacementView, moves: &[ReplicaMove]) -> Result<(), PlacementError> {
    check_each_move(view, moves, |layout, moved| layout.check_zones(moved))
}

/// Skips a shard that is moving already. The meta group refuses a second move.
fn check_each_move(
    view: &PlacementView,
    moves: &[ReplicaMove],
    check: impl Fn(&ReplicaLayout<'_>, ReplicaMove) -> Result<(), PlacementError>,
) -> Result<(), PlacementError> {
    let mut layout = ReplicaLayout::new(view);
    for moved in moves {
        let placed = view.shards.get(&moved.shard);
        if placed
            .is_some_and(|it| it.moving.is_none() && it.replicas == layout.nodes_of(moved.shard))
        {
            check(&layout, *moved)?;
            layout.add_move(*moved);
        }
    }
    Ok(())
}

/// Refuses a split if a node lacks the room for the copy of one of its shards.
pub fn check_split(view: &PlacementView) -> Result<(), PlacementError> {
    let layout = ReplicaLayout::new(view);
    let shortage = view.shards.iter().find_map(|(shard, placed)| {
        placed.replicas.iter().find_map(|node| layout.find_split_shortage(*shard, *node))
    });
    shortage.map_or(Ok(()), |shortage| Err(PlacementError::NoRoom(shortage)))
}
