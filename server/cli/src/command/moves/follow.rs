//! Shows the progress of the controller until it has done what a command has asked for.
//!
//! The work does not depend on the command. The command polls any node, so it survives the restart of one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use switchboard_api::v1::{self, list_nodes_response::Node};
use switchboard_output::{CommandError, wait_with_progress};
use switchboard_sdk::{Client, Error};
use tokio::time::{Instant, sleep};

use super::{PlannedMove, containing_shard, progress::MoveProgress};
use crate::command::store_client::wait_for_ctrl_c;
use crate::limits::MOVES_POLL_INTERVAL;

/// A command that follows moves gives up if no node answers for this long.
const MOVES_NO_ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The command also gives up if nothing moves for this long, while the controller names an obstacle.
const MOVES_BLOCKED_TIMEOUT: Duration = Duration::from_secs(30);
/// A move counts as undone if its replica has not moved, and the move is missing from more than
/// this many polls in a row. One poll is not enough, because nodes learn at different times that a
/// move has ended and where the replica is.
const MOVES_UNLISTED_POLLS_MAX: u32 = 4;

/// What a command waits for.
#[derive(Clone, Copy)]
pub(in crate::command) enum PlacementGoal<'a> {
    /// These moves have ended.
    Moves(&'a [PlannedMove]),
    /// The rebalance with these planned moves has ended.
    Rebalance(&'a [PlannedMove]),
    /// These nodes have no replicas.
    Drain(&'a [u64]),
    /// This node has its replicas on its new disk.
    Readmission(u64),
}

#[derive(Debug, Default)]
pub(in crate::command) struct EndedMoves {
    pub(in crate::command) done: BTreeSet<PlannedMove>,
    pub(in crate::command) undone: Vec<PlannedMove>,
}

/// The answers of one poll. They come from separate calls, so they may disagree for a moment.
#[derive(Default)]
struct PlacementPoll {
    listed: v1::ListMovesResponse,
    replicas: BTreeMap<u32, Vec<u64>>,
    /// The members, if the goal names some.
    nodes: Vec<Node>,
}

impl PlacementPoll {
    async fn fetch(client: &Client, needs_nodes: bool) -> Result<Self, Error> {
        // A readmission ends in the entry that begins its moves. In this order, none is missed.
        let nodes = if needs_nodes { client.list_nodes().await? } else { Vec::new() };
        let listed = client.placement_progress().await?;
        let shards = client.shard_map().await?.placement.into_iter();
        Ok(Self {
            listed,
            replicas: shards.map(|shard| (shard.shard, shard.replica_node_ids)).collect(),
            nodes,
        })
    }

    /// `None` if the node has been removed.
    fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.iter().find(|it| it.node.as_ref().is_some_and(|it| it.node_id == id))
    }

    /// Whether a node still has replicas. Fails if it is to keep them.
    fn is_draining(&self, id: u64) -> Result<bool, CommandError> {
        match self.count_replicas(id) {
            0 => Ok(false),
            _ if self.node(id).is_some_and(|it| it.state() == v1::NodeState::NodeDraining) => {
                Ok(true)
            }
            count => Err(CommandError::new(format!(
                "the drain of node {id} was cancelled by another command; it still has {count} \
                 replicas"
            ))),
        }
    }

    fn shows_done(&self, planned: PlannedMove) -> bool {
        let shard = containing_shard(planned.shard, self.replicas.len() as u32);
        self.replicas.get(&shard).is_some_and(|nodes| planned.is_done(nodes))
    }

    fn count_replicas(&self, node: u64) -> usize {
        self.replicas.values().filter(|nodes| nodes.contains(&node)).count()
    }
}

impl PlacementGoal<'_> {
    fn nodes(&self) -> &[u64] {
        match self {
            Self::Drain(nodes) => nodes,
            Self::Readmission(node) => std::slice::from_ref(node),
            Self::Moves(_) | Self::Rebalance(_) => &[],
        }
    }

    fn includes(self, planned: PlannedMove) -> bool {
        match self {
            Self::Moves(moves) => moves.contains(&planned),
            Self::Rebalance(_) => true,
            Self::Drain(_) | Self::Readmission(_) => {
                self.nodes().contains(&planned.from) || self.nodes().contains(&planned.to)
            }
        }
    }

    /// Whether the controller has yet to begin moves for this goal.
    fn needs_more_moves(self, poll: &PlacementPoll) -> Result<bool, CommandError> {
        match self {
            Self::Moves(_) => Ok(false),
            Self::Rebalance(_) => Ok(poll.listed.is_rebalancing),
            Self::Readmission(id) => {
                Ok(poll.node(id).is_some_and(|it| it.returning || it.status.is_none()))
            }
            Self::Drain(nodes) => {
                let mut has_replicas = false;
                for node in nodes {
                    has_replicas |= poll.is_draining(*node)?;
                }
                Ok(has_replicas)
            }
        }
    }

    /// The error of a command that exits before the goal is reached.
    pub(in crate::command) fn unfinished_error(self, reason: &str) -> CommandError {
        let (work, help) = match self {
            Self::Moves(_) | Self::Readmission(_) => (
                "the moves continue".to_owned(),
                "`switchboard shard list` shows their progress; `switchboard shard abort` undoes \
                 moves whose voters have not changed yet"
                    .to_owned(),
            ),
            Self::Rebalance(_) => (
                "the rebalance continues".to_owned(),
                "`switchboard shard rebalance` shows its progress; `switchboard shard abort` ends it"
                    .to_owned(),
            ),
            Self::Drain(nodes) => (
                match nodes {
                    [node] => format!("the drain of node {node} continues"),
                    _ => "the drain of these nodes continues".to_owned(),
                },
                format!(
                    "`switchboard node list` shows its progress; `switchboard node drain {} \
                     --undo` cancels it",
                    join_ids(nodes)
                ),
            ),
        };
        CommandError::new(format!("{reason}; {work}")).with_help(help)
    }

    /// Shows the progress until the goal is reached or Ctrl-C is pressed.
    pub(in crate::command) async fn follow(
        self,
        client: &Client,
        progress: &mut MoveProgress,
    ) -> Result<EndedMoves, CommandError> {
        let polls = self.poll_until_reached(client, progress);
        let ended = tokio::select! {
            biased;
            () = wait_for_ctrl_c() => Err(self.unfinished_error("interrupted")),
            ended = wait_with_progress("replicas to move", polls) => ended,
        };
        progress.clear();
        ended
    }

    async fn poll_until_reached(
        self,
        client: &Client,
        progress: &mut MoveProgress,
    ) -> Result<EndedMoves, CommandError> {
        let mut tracker = MoveTracker::new(self);
        let mut unblocked_at = Instant::now();
        let needs_nodes = !self.nodes().is_empty();
        loop {
            // The pause also lets the asked node apply the request.
            sleep(MOVES_POLL_INTERVAL).await;
            let poll =
                ask_patiently(async || PlacementPoll::fetch(client, needs_nodes).await).await?;
            let v1::ListMovesResponse { moves, obstacles, .. } = &poll.listed;
            progress.update(moves.iter().filter(|info| self.includes((*info).into())))?;
            for (planned, outcome) in tracker.take_ended(self, &poll) {
                progress.end_move(planned, outcome)?;
            }
            if !self.needs_more_moves(&poll)? && tracker.open.is_empty() {
                return Ok(tracker.ended);
            }
            if obstacles.is_empty() || moves.iter().any(|it| it.stalled.is_empty()) {
                unblocked_at = Instant::now();
            } else if unblocked_at.elapsed() > MOVES_BLOCKED_TIMEOUT {
                return Err(self.unfinished_error(&obstacles.join("; ")));
            }
        }
    }
}

#[derive(Default)]
struct MoveTracker {
    /// Each unfinished move, with the number of polls in a row that have not listed it.
    open: BTreeMap<PlannedMove, u32>,
    ended: EndedMoves,
}

impl MoveTracker {
    fn new(goal: PlacementGoal<'_>) -> Self {
        let PlacementGoal::Moves(moves) = goal else { return Self::default() };
        Self { open: moves.iter().map(|planned| (*planned, 0)).collect(), ..Self::default() }
    }

    /// Returns the moves that have just ended, each with its outcome.
    fn take_ended(
        &mut self,
        goal: PlacementGoal<'_>,
        poll: &PlacementPoll,
    ) -> Vec<(PlannedMove, &'static str)> {
        let listed = BTreeSet::from_iter(poll.listed.moves.iter().map(PlannedMove::from));
        let mut seen = Vec::from_iter(listed.iter().filter(|planned| goal.includes(**planned)));
        if let PlacementGoal::Rebalance(planned) = goal {
            // A small shard can move between two polls.
            seen.extend(planned.iter().filter(|planned| poll.shows_done(**planned)));
        }
        let unfinished = seen.into_iter().filter(|planned| !self.ended.done.contains(planned));
        self.open.extend(unfinished.map(|planned| (*planned, 0)));

        let mut outcomes = Vec::new();
        for (planned, unlisted_polls) in std::mem::take(&mut self.open) {
            if listed.contains(&planned) {
                self.open.insert(planned, 0);
            } else if poll.shows_done(planned) {
                self.ended.done.insert(planned);
                outcomes.push((planned, "done"));
            } else if unlisted_polls < MOVES_UNLISTED_POLLS_MAX {
                self.open.insert(planned, unlisted_polls + 1);
            } else {
                self.ended.undone.push(planned);
                outcomes.push((planned, "undone"));
            }
        }
        outcomes
    }
}

/// The ids as the arguments of a command.
pub(in crate::command) fn join_ids(ids: &[u64]) -> String {
    Vec::from_iter(ids.iter().map(u64::to_string)).join(" ")
}

/// Repeats a call through an election or the restart of a node.
pub(in crate::command) async fn ask_patiently<T>(
    ask: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, CommandError> {
    let started = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(error @ Error::Rejected { .. }) => return Err(error.into()),
            Err(error) if started.elapsed() > MOVES_NO_ANSWER_TIMEOUT => {
                let seconds = MOVES_NO_ANSWER_TIMEOUT.as_secs();
                let reason = format!("no answer from any node for {seconds} s ({error})");
                return Err(PlacementGoal::Moves(&[]).unfinished_error(&reason));
            }
            Err(_) => sleep(MOVES_POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    const MOVE: PlannedMove = PlannedMove { shard: 0, from: 1, to: 4 };

    fn poll(listed: &[PlannedMove], replicas: &[u64]) -> PlacementPoll {
        let describe = |planned: &PlannedMove| v1::MoveInfo {
            replica: Some((*planned).into()),
            ..Default::default()
        };
        let mut poll = PlacementPoll::default();
        poll.listed.moves = listed.iter().map(describe).collect();
        poll.replicas.insert(0, replicas.to_vec());
        poll
    }

    #[test]
    fn a_move_of_a_drain_is_done_once_and_not_before_its_record_has_ended() {
        let goal = PlacementGoal::Drain(&[1]);
        let mut tracker = MoveTracker::new(goal);
        assert_eq!(tracker.take_ended(goal, &poll(&[MOVE], &[2, 3, 4])), []);
        assert_eq!(tracker.open.len(), 1);
        assert_eq!(tracker.take_ended(goal, &poll(&[], &[2, 3, 4])), [(MOVE, "done")]);
        assert_eq!(tracker.take_ended(goal, &poll(&[MOVE], &[2, 3, 4])), []);
        assert!(tracker.open.is_empty());
    }

    #[test]
    fn a_move_is_undone_only_after_several_polls_have_missed_it() {
        let goal = PlacementGoal::Moves(&[MOVE]);
        let mut tracker = MoveTracker::new(goal);
        for _ in 0..MOVES_UNLISTED_POLLS_MAX {
            assert_eq!(tracker.take_ended(goal, &poll(&[], &[1, 2, 3])), []);
        }
        assert_eq!(tracker.take_ended(goal, &poll(&[], &[1, 2, 3])), [(MOVE, "undone")]);
    }

    #[test]
    fn a_rebalance_counts_a_move_that_no_poll_has_listed() {
        let goal = PlacementGoal::Rebalance(&[MOVE]);
        let mut tracker = MoveTracker::new(goal);
        assert_eq!(tracker.take_ended(goal, &poll(&[], &[1, 2, 3])), []);
        assert_eq!(tracker.take_ended(goal, &poll(&[], &[2, 3, 4])), [(MOVE, "done")]);
    }

    #[tokio::test]
    async fn temporary_errors_are_tolerated_and_refusals_are_not() {
        let temporary = Error::OutcomeUnknown { message: "broken pipe".into() };
        let refusal = Error::Rejected { reason: "X".into(), message: "no".into() };
        let answers = RefCell::new([Err(temporary), Ok(()), Err(refusal)].into_iter());
        let ask = async || answers.borrow_mut().next().unwrap();
        assert!(ask_patiently(&ask).await.is_ok());
        assert!(ask_patiently(&ask).await.is_err());
    }
}
