//! What the leaders propose during a hand-over. The state refuses a step that is outdated or
//! repeated.

use std::sync::Arc;

use switchboard_engine::internal::{
    Command, HandOver, HandOverCommand, HandOverPhase, KeyRouting, META_GROUP, MetaState,
    ShardRange, SplitCommand,
};
use tokio_util::sync::CancellationToken;

use super::departure::CopySource;
use super::monitor::{HandOverMonitor, are_copies_ready, has_working_majority};
use crate::group::Group;
use crate::local_node::GroupTable;
use crate::tasks::join_all;

/// The steps of a trim that a leader proposes before it looks at its other groups.
const TRIM_STEPS_PER_ROUND: usize = 32;

/// The task that advances the hand-overs of the groups that this node leads.
pub(crate) struct StepProposer {
    groups: Arc<GroupTable>,
    monitor: Arc<HandOverMonitor>,
}

impl StepProposer {
    pub(crate) fn new(groups: Arc<GroupTable>, monitor: Arc<HandOverMonitor>) -> Self {
        Self { groups, monitor }
    }

    /// Proposes steps until the node shuts down. Also frees the snapshot of a move that has ended.
    pub(crate) async fn run(self, source: Arc<CopySource>, stop: CancellationToken) {
        let lead = async {
            loop {
                self.propose_next().await;
                source.drop_unused_export();
                super::pause(self.groups.meta(), false).await;
            }
        };
        stop.run_until_cancelled(lead).await;
    }

    async fn propose_next(&self) {
        let groups = self.groups.all();
        let current = self
            .groups
            .read_meta(|meta| meta.split().map(|it| (it.range, meta.group_of(it.range))));
        let steps = groups.iter().filter(|group| group.is_leader()).map(|group| async move {
            let own_turn = current.filter(|(_, id)| *id == group.id()).map(|(range, _)| range);
            let command = match group.shard().hand_over() {
                _ if group.id() == META_GROUP => {
                    Command::Split(self.choose_split_step(current?.0).await?)
                }
                Some(it) if it.is_move() => Command::HandOver(self.choose_move_step(group)?),
                None if own_turn.is_none() => Command::HandOver(self.choose_move_step(group)?),
                Some(it) if matches!(it.phase, HandOverPhase::Trimming(_)) => {
                    return trim(group, it.id).await;
                }
                Some(it) => Command::HandOver(self.choose_step(group, it, own_turn).await?),
                None => {
                    let range = own_turn.filter(|range| group.shard().range().covers(*range))?;
                    let can_begin = has_working_majority(
                        &self.monitor.poll_nodes(range.successor_group()).await,
                    );
                    can_begin.then_some(Command::HandOver(HandOverCommand::Begin(range)))?
                }
            };
            group.propose(self.add_key_routing(command.clone())).ok()?.await.ok()?;
            tracing::debug!(group = group.id(), ?command, "step of a hand-over");
            // The next entry tells the followers at once that the step is committed.
            group.propose(vec![Command::Tick]).ok().map(drop)
        });
        join_all(steps).await;
    }

    /// Tells the shard of hash tags before a hand-over, because they decide which values it keeps.
    fn add_key_routing(&self, command: Command) -> Vec<Command> {
        use HandOverCommand::{Begin, BeginMove};
        let is_begin = matches!(command, Command::HandOver(Begin(_) | BeginMove(_)));
        let has_tags = self.groups.read_meta(MetaState::key_routing) == KeyRouting::HashTag;
        if is_begin && has_tags { vec![Command::UseHashTags, command] } else { vec![command] }
    }

    async fn choose_split_step(&self, range: ShardRange) -> Option<SplitCommand> {
        let replicas = self.monitor.poll_nodes(range.successor_group()).await;
        let is_in_other_cell = replicas.is_empty();
        if self.is_doubled(range) {
            (is_in_other_cell || replicas.iter().any(|(_, it)| it.is_done))
                .then_some(SplitCommand::Advance(range))
        } else {
            (is_in_other_cell || are_copies_ready(&replicas, |id| id != 0))
                .then_some(SplitCommand::Double(range))
        }
    }

    async fn choose_step(
        &self,
        group: &Group,
        hand_over: HandOver,
        own_turn: Option<ShardRange>,
    ) -> Option<HandOverCommand> {
        let HandOver { id, range, predecessor, phase, .. } = hand_over;
        match phase {
            HandOverPhase::Copying if own_turn != Some(range) => Some(HandOverCommand::Abort(id)),
            HandOverPhase::Copying => {
                let replicas = self.monitor.poll_nodes(range.successor_group()).await;
                if !has_working_majority(&replicas) {
                    // The log would grow for as long as the copies fail.
                    return Some(HandOverCommand::Abort(id));
                }
                let can_seal = self.is_doubled(range) && are_copies_ready(&replicas, |it| it == id);
                can_seal.then_some(HandOverCommand::Seal(id))
            }
            HandOverPhase::Sealed if group.id() == predecessor => {
                let replicas = self.monitor.poll_nodes(range.successor_group()).await;
                replicas
                    .iter()
                    .any(|(_, it)| it.has_taken_over)
                    .then_some(HandOverCommand::Trim(id))
            }
            _ => Some(HandOverCommand::Trim(id)),
        }
    }

    /// Follows the decisions in the map of cells. An outdated map only lacks decisions, so it
    /// causes no wrong step.
    fn choose_move_step(&self, group: &Group) -> Option<HandOverCommand> {
        let hand_over = group.shard().hand_over();
        self.groups.read_meta(|meta| {
            let map = meta.cells()?;
            let departure =
                map.departure.as_ref().filter(|it| meta.group_of(it.range()) == group.id());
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

    fn is_doubled(&self, range: ShardRange) -> bool {
        self.groups.shard_count() > Some(range.shards())
    }
}

/// Frees some records that the shard no longer owns. Returns early, so other groups get a turn.
async fn trim(group: &Group, id: u64) -> Option<()> {
    for _ in 0..TRIM_STEPS_PER_ROUND {
        group.shard().hand_over().filter(|it| it.id == id)?;
        let (command, pieces) = group.shard().plan_trim(id);
        if !group.propose_pieces(vec![Command::HandOver(command)], pieces).await {
            return None;
        }
    }
    Some(())
}
