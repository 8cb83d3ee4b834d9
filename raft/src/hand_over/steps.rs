//! What the leaders propose during a hand-over. The state refuses a step that is outdated or repeated.

use futures::future::join_all;
use switchboard_engine::{
    Command, HandOver, HandOverCommand, HandOverPhase, META_GROUP, ShardRange, SplitCommand,
};

use crate::NodeId;
use crate::group::Group;
use crate::node::Node;
use crate::openraft::transport::HandOverProgress;

pub(super) async fn propose_next(node: &Node) {
    let groups = node.groups();
    let current =
        node.meta().shard().meta(|meta| meta.split().map(|it| (it.range, meta.group_of(it.range))));
    let steps = groups.iter().filter(|group| group.is_leader()).map(|group| async move {
        let own_turn = current.filter(|(_, id)| *id == group.id()).map(|(range, _)| range);
        let command = match group.shard().hand_over() {
            _ if group.id() == META_GROUP => {
                Command::Split(choose_split_step(node, current?.0).await?)
            }
            Some(it) if it.is_move() => Command::HandOver(choose_move_step(node, group)?),
            None if own_turn.is_none() => Command::HandOver(choose_move_step(node, group)?),
            Some(it) => Command::HandOver(choose_step(node, group, it, own_turn).await?),
            None => {
                let range = own_turn.filter(|range| group.shard().range().covers(*range))?;
                let can_begin =
                    has_working_majority(&node.poll_hand_over(range.successor_group()).await);
                can_begin.then_some(Command::HandOver(HandOverCommand::Begin(range)))?
            }
        };
        group.propose(vec![command.clone()]).ok()?.await.ok()?;
        tracing::debug!(group = group.id(), ?command, "step of a hand-over");
        // The next entry tells the followers at once that the step is committed.
        group.propose(vec![Command::Tick]).ok().map(drop)
    });
    join_all(steps).await;
}

async fn choose_split_step(node: &Node, range: ShardRange) -> Option<SplitCommand> {
    let replicas = node.poll_hand_over(range.successor_group()).await;
    let is_in_other_cell = replicas.is_empty();
    if is_doubled(node, range) {
        (is_in_other_cell || replicas.iter().any(|(_, it)| it.is_done))
            .then_some(SplitCommand::Advance(range))
    } else {
        (is_in_other_cell || are_copies_ready(&replicas, |id| id != 0))
            .then_some(SplitCommand::Double(range))
    }
}

async fn choose_step(
    node: &Node,
    group: &Group,
    hand_over: HandOver,
    own_turn: Option<ShardRange>,
) -> Option<HandOverCommand> {
    let HandOver { id, range, predecessor, phase, .. } = hand_over;
    match phase {
        HandOverPhase::Copying if own_turn != Some(range) => Some(HandOverCommand::Abort(id)),
        HandOverPhase::Copying => {
            let replicas = node.poll_hand_over(range.successor_group()).await;
            if !has_working_majority(&replicas) {
                // The log would grow for as long as the copies fail.
                return Some(HandOverCommand::Abort(id));
            }
            let can_seal = is_doubled(node, range) && are_copies_ready(&replicas, |it| it == id);
            can_seal.then_some(HandOverCommand::Seal(id))
        }
        HandOverPhase::Sealed if group.id() == predecessor => {
            let replicas = node.poll_hand_over(range.successor_group()).await;
            replicas.iter().any(|(_, it)| it.has_taken_over).then_some(HandOverCommand::Trim(id))
        }
        _ => Some(HandOverCommand::Trim(id)),
    }
}

/// Follows the decisions in the map of cells. An outdated map has none, so it causes no wrong step.
fn choose_move_step(node: &Node, group: &Group) -> Option<HandOverCommand> {
    let hand_over = group.shard().hand_over();
    node.meta().shard().meta(|meta| {
        let map = meta.cells()?;
        let departure = map.departure.as_ref().filter(|it| meta.group_of(it.range()) == group.id());
        let departure = departure.map(|it| it.successor);
        let Some(HandOver { id, successor, phase, .. }) = hand_over else {
            return departure.map(HandOverCommand::BeginMove);
        };
        match phase {
            _ if successor == group.id() => Some(HandOverCommand::Trim(id)),
            HandOverPhase::Copying if !map.is_decided(successor) => None,
            HandOverPhase::Copying if departure == Some(successor) => {
                Some(HandOverCommand::Seal(id))
            }
            HandOverPhase::Copying => Some(HandOverCommand::Abort(id)),
            _ => None,
        }
    })
}

fn is_doubled(node: &Node, range: ShardRange) -> bool {
    node.shard_count() > Some(range.shards())
}

pub(crate) fn has_working_majority(replicas: &[(NodeId, HandOverProgress)]) -> bool {
    2 * replicas.iter().filter(|(_, it)| it.failure.is_empty()).count() > replicas.len()
}

/// Waits for every node that works, because one without a copy would need a snapshot later.
pub(crate) fn are_copies_ready(
    replicas: &[(NodeId, HandOverProgress)],
    is_wanted: impl Fn(u64) -> bool,
) -> bool {
    has_working_majority(replicas)
        && replicas.iter().all(|(_, it)| is_wanted(it.copied_for) || !it.failure.is_empty())
}
