//! The controller's next steps, as a pure function of the view.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use switchboard_engine::internal::{ActiveMove, MoveStep, PlacementIntent, ReplicaMove};
use switchboard_raft::NodeId;

use crate::{
    error::PlacementError,
    layout::{ReplicaLayout, apply_move},
    limits::{MOVES_AT_ONCE_MAX, REPLICAS_PER_SHARD},
    list_ids,
    planner::{MoveRound, plan_round},
    view::{NodeFault, PlacementNode, PlacementShard, PlacementView},
};

/// How long a rebalance waits for a failed node that would get replicas.
const REBALANCE_WAIT_MAX: Duration = Duration::from_secs(60);

/// What happens next to a recorded move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveAction {
    /// Takes its next step, which is a step back if it has been aborted.
    Advance,
    /// Its target has this fault, and may recover.
    Wait(NodeId, NodeFault),
    /// A node that the move relies on has this fault, and the shard cannot wait.
    Undo(NodeId, NodeFault),
}

pub(crate) struct ControllerDecision {
    /// Moves that wait for their turn are left out.
    pub(crate) actions: Vec<(ActiveMove, MoveAction)>,
    pub(crate) new_moves: Vec<ReplicaMove>,
    /// What is left of the intent.
    pub(crate) intent: PlacementIntent,
    /// What only an operator can resolve, one sentence each.
    pub(crate) obstacles: Vec<String>,
}

pub(crate) fn decide(view: &PlacementView) -> ControllerDecision {
    let round = plan_round(view);
    let intent = update_intent(view, &round);
    let mut obstacles = Vec::from_iter(round.obstacles.iter().map(ToString::to_string));
    if !view.suspected_partition.is_empty() {
        obstacles.push(format!(
            "{} are silent together, so the network may be at fault, and their replicas are not \
             replaced. Run `switchboard node drain ID` for each that will not return",
            list_ids("node", view.suspected_partition.iter())
        ));
    }
    let (pinned, new_moves): (Vec<_>, Vec<_>) =
        round.moves.into_iter().partition(|moved| view.shards[&moved.shard].is_pinned);
    if pinned.iter().any(|moved| !view.answers(moved.from)) {
        let text = "missing copies wait for a split or a move between cells. If that makes no progress, \
                    abort it";
        obstacles.push(text.to_owned());
    }
    let actions = choose_actions(view);
    obstacles.extend(explain_stuck_moves(view, &actions));
    ControllerDecision { actions, new_moves, intent, obstacles }
}

fn update_intent(view: &PlacementView, round: &MoveRound) -> PlacementIntent {
    let mut intent = view.intent.clone();
    let has_work = !round.moves.is_empty() || view.moves().next().is_some();
    intent.is_rebalancing = intent.is_rebalancing && (has_work || may_get_work(view));
    intent.is_rebalance_forced &= intent.is_rebalancing;
    intent.forced_drains.retain(|node| view.nodes.get(node).is_some_and(|it| it.is_draining));
    let may_need_spreading = |shard: &PlacementShard| {
        shard.moving.is_some() || view.majority_zone(&shard.replicas).is_some()
    };
    intent.shards_to_spread.retain(|shard| view.shards.get(shard).is_some_and(may_need_spreading));
    let unpinned = round.shards_to_spread.iter().filter(|shard| !view.shards[shard].is_pinned);
    intent.shards_to_spread.extend(unpinned);
    intent
}

/// Whether a rebalance waits for a node that may be restarting.
fn may_get_work(view: &PlacementView) -> bool {
    let mut recovered = view.clone();
    for node in recovered.nodes.values_mut().filter(|it| it.faulty_for < REBALANCE_WAIT_MAX) {
        node.fault = None;
    }
    let awaits_target = |moved: &ReplicaMove| moved.to != 0 && !view.is_sound(moved.to);
    view.nodes.values().any(PlacementNode::has_brief_fault)
        || plan_round(&recovered).moves.iter().any(awaits_target)
}

/// At most [`MOVES_AT_ONCE_MAX`] moves copy data, those of the weakest shards first. A move that makes no
/// progress takes no turn away from another. The relief of a full node takes none from a replacement.
fn choose_actions(view: &PlacementView) -> Vec<(ActiveMove, MoveAction)> {
    let layout = ReplicaLayout::new(view);
    let nodes_of = |moving: &ActiveMove| &view.shards[&moving.replica.shard].replicas;
    let mut actions = Vec::new();
    let mut queued = Vec::new();
    let mut copying = 0;
    let is_replacing = view.moves().any(|moving| view.is_lost(moving.replica.from));
    let yields = |moving: &ActiveMove| is_replacing && view.relieves_full_node(moving.replica);
    for moving in view.moves() {
        let action = choose_action(view, &layout, moving);
        let can_copy = action == MoveAction::Advance
            && !moving.aborting
            && view.has_majority(nodes_of(moving));
        if can_copy && moving.step == MoveStep::Waiting {
            queued.push(moving.clone());
            continue;
        }
        if can_copy && moving.stalled.is_empty() && !yields(moving) {
            copying += 1;
        }
        actions.push((moving.clone(), action));
    }
    queued.sort_by_key(|it| {
        (!it.stalled.is_empty(), yields(it), view.count_sound(nodes_of(it)), it.id)
    });
    queued.truncate(MOVES_AT_ONCE_MAX.saturating_sub(copying));
    actions.extend(queued.into_iter().map(|moving| (moving, MoveAction::Advance)));
    actions
}

fn choose_action(
    view: &PlacementView,
    layout: &ReplicaLayout<'_>,
    moving: &ActiveMove,
) -> MoveAction {
    let ReplicaMove { shard, from, to } = moving.replica;
    let replicas = &view.shards[&shard].replicas;
    if moving.aborting {
        return MoveAction::Advance;
    }
    if to == 0 {
        return choose_removal_action(view, moving.replica);
    }
    if view.relieves_full_node(moving.replica)
        && moving.step < MoveStep::Changing
        && let Some(&lost) = replicas.iter().find(|node| view.is_lost(**node))
        && let Some(fault) = view.fault(lost)
    {
        return MoveAction::Undo(lost, fault);
    }
    let Some(target @ &PlacementNode { fault: Some(fault), .. }) = view.nodes.get(&to) else {
        return MoveAction::Advance;
    };
    let needs_other_move = replicas.iter().any(|node| view.gives_up_replicas(*node))
        || view.nodes.get(&from).is_some_and(|source| source.sheds_replica);
    let cannot_wait = target.is_lost || view.intent.is_rebalancing || needs_other_move;
    let must_undo = if target.is_draining {
        true
    } else if target.has_brief_fault() && !target.is_lost {
        false
    } else if from == 0 && replicas.len() < REPLICAS_PER_SHARD {
        // Only this move records that a copy is missing.
        cannot_wait && layout.choose_target(shard, from, false).is_ok()
    } else {
        // A target that an operator has chosen may return, so the move waits while that does no harm.
        cannot_wait || moving.step >= MoveStep::Changing
    };
    if must_undo { MoveAction::Undo(to, fault) } else { MoveAction::Wait(to, fault) }
}

/// A surplus copy is needed again if another one has failed since the plan.
fn choose_removal_action(view: &PlacementView, removal: ReplicaMove) -> MoveAction {
    let others = apply_move(&view.shards[&removal.shard].replicas, removal);
    let is_needed = others.len() >= REPLICAS_PER_SHARD && !view.is_surplus(removal.from, &others);
    if is_needed {
        for &node in &others {
            if let Some(fault) = view.fault(node) {
                return MoveAction::Undo(node, fault);
            }
        }
    }
    MoveAction::Advance
}

/// Names the recorded moves that neither end nor are undone by themselves.
fn explain_stuck_moves(view: &PlacementView, actions: &[(ActiveMove, MoveAction)]) -> Vec<String> {
    let mut shards_by_cause = BTreeMap::<String, Vec<u32>>::new();
    for (moving, action) in actions {
        let ReplicaMove { shard, from, .. } = moving.replica;
        let cause = match *action {
            _ if view.has_stopped(&view.shards[&shard]) => PlacementError::NoMajority.to_string(),
            MoveAction::Wait(to, fault) if from == 0 && !view.nodes[&to].has_brief_fault() => {
                format!("{}. Mend that node, or drain it", fault.describe(to))
            }
            _ => continue,
        };
        shards_by_cause.entry(cause).or_default().push(shard);
    }
    let explain = |(cause, shards): (String, Vec<u32>)| {
        format!("{} cannot move: {cause}", list_ids("shard", shards.iter()))
    };
    shards_by_cause.into_iter().map(explain).collect()
}
