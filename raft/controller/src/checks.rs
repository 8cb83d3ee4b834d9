//! What the request of an operator would do, or why it is refused. All functions are pure.

use std::collections::BTreeSet;

use switchboard_engine::internal::ReplicaMove;
use switchboard_raft::{NodeId, SplitMemory};

use crate::{
    error::PlacementError,
    layout::ReplicaLayout,
    planner::{plan_round, plan_rounds},
    view::PlacementView,
};

/// Plans the moves that empty some nodes. Fails if one of their replicas has nowhere to go. A shard
/// without a majority is left out, so that it holds up no other.
pub fn plan_drain(
    mut view: PlacementView,
    drained: &BTreeSet<NodeId>,
    is_forced: bool,
) -> Result<Vec<ReplicaMove>, PlacementError> {
    for node in drained {
        view.nodes.entry(*node).or_default().is_draining = true;
    }
    view.intent.is_rebalancing = false;
    if is_forced {
        view.intent.forced_drains.extend(drained);
    }
    let (rounds, end) = plan_rounds(&view);
    for obstacle in plan_round(&end).obstacles {
        if let PlacementError::CannotLeave { node, cause, .. } = &obstacle
            && drained.contains(node)
            && !matches!(**cause, PlacementError::NoMajority)
        {
            return Err(obstacle);
        }
    }
    Ok(rounds.into_iter().flatten().filter(|moved| drained.contains(&moved.from)).collect())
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

/// Refuses a split of each shard into `factor` if a node lacks the memory or the disk space.
pub fn check_split(view: &PlacementView, factor: u32) -> Result<(), PlacementError> {
    for (&node, member) in &view.nodes {
        let mut memory = SplitMemory::new(member.machine_bytes);
        for shard in view.shards.values().filter(|shard| shard.replicas.contains(&node)) {
            memory.add_replica(shard.size.memory, shard.undivided_bytes);
        }
        memory
            .check(factor)
            .map_err(|shortage| PlacementError::NoMemoryForSplit { node, shortage })?;
    }
    let layout = ReplicaLayout::new(view);
    let shortage = view.shards.iter().find_map(|(shard, placed)| {
        placed.replicas.iter().find_map(|node| layout.find_split_shortage(*shard, *node))
    });
    shortage.map_or(Ok(()), |shortage| Err(PlacementError::NoRoom(shortage)))
}
