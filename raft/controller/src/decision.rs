//! The controller's next steps, as a pure function of the view.

#[cfg(test)]
mod tests;

use switchboard_engine::{ActiveMove, MoveStep, PlacementIntent, ReplicaMove};

use crate::{
    layout::ReplicaLayout,
    limits::{MOVES_AT_ONCE_MAX, REBALANCE_WAIT_MAX},
    lists::list_ids,
    planner::{MoveRound, plan_round},
    view::{NodeFault, PlacementNode, PlacementShard, PlacementView},
};

/// What happens next to a recorded move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveAction {
    /// Takes its next step, which is a step back if it has been aborted.
    Advance,
    /// Its target has this fault, and may recover.
    Wait(NodeFault),
    /// Its target has this fault, and the shard cannot wait.
    Undo(NodeFault),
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
    ControllerDecision { actions: choose_actions(view), new_moves, intent, obstacles }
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
/// progress takes no turn away from another.
fn choose_actions(view: &PlacementView) -> Vec<(ActiveMove, MoveAction)> {
    let layout = ReplicaLayout::new(view);
    let nodes_of = |moving: &ActiveMove| &view.shards[&moving.replica.shard].replicas;
    let mut actions = Vec::new();
    let mut queued = Vec::new();
    let mut copying = 0;
    for moving in view.moves() {
        let action = choose_action(view, &layout, moving);
        let can_copy = action == MoveAction::Advance
            && !moving.aborting
            && view.has_majority(nodes_of(moving));
        if can_copy && moving.step == MoveStep::Waiting {
            queued.push(moving.clone());
            continue;
        }
        if can_copy && moving.stalled.is_empty() {
            copying += 1;
        }
        actions.push((moving.clone(), action));
    }
    queued.sort_by_key(|it| (!it.stalled.is_empty(), view.count_sound(nodes_of(it)), it.id));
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
    let target = view.nodes.get(&to).filter(|_| !moving.aborting);
    let Some(target @ &PlacementNode { fault: Some(fault), .. }) = target else {
        return MoveAction::Advance;
    };
    let needs_other_move = view.shards[&shard]
        .replicas
        .iter()
        .any(|node| !view.keeps_replicas(*node) || view.fault(*node) == Some(NodeFault::Returning));
    let must_undo = if target.is_draining {
        true
    } else if target.has_brief_fault() && !target.is_lost {
        false
    } else if view.intent.is_rebalancing || needs_other_move {
        true
    } else if from == 0 {
        // Only this move records that the shard is to get a further copy.
        target.is_lost && layout.choose_target(shard, from, false).is_ok()
    } else {
        // An operator has chosen the target, so the move waits while that does no harm.
        target.is_lost || moving.step >= MoveStep::Changing
    };
    if must_undo { MoveAction::Undo(fault) } else { MoveAction::Wait(fault) }
}
