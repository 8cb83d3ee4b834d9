//! Moves of replicas, and the commands that wait until moves have ended.
//!
//! The cluster executes moves independently of the command that started them. The command polls any
//! node, so it survives the restart of a node.

mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use comfy_table::Table;
use serde::{Deserialize, Serialize};
use switchboard_api::{limits::SHARDS_DEFAULT, v1};
use switchboard_process::telemetry;
use switchboard_sdk::{Client, Error};
use tokio::time::Instant;

pub(super) use self::progress::{MoveProgress, shard_bytes};
use super::store_client::wait_for_ctrl_c;
use switchboard_output::format::{format_bytes, format_node};
use switchboard_output::{CommandError, row, table};

/// Interval at which the progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The command gives up if no node answers for this long. The moves continue.
const NO_ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// A move counts as undone if its replica has not moved, and the move is missing from more than
/// this many polls in a row. One poll is not enough, because nodes learn at different times that a
/// move has ended and where the replica is.
const UNLISTED_POLLS_MAX: u32 = 4;

/// A replica that moves between nodes. If `from` is 0, the shard gets an additional replica. If
/// `to` is 0, the shard loses a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PlannedMove {
    pub(super) shard: u32,
    pub(super) from: u64,
    pub(super) to: u64,
}

/// The progress of a move. Field names are JSON keys.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct MoveStatus {
    #[serde(flatten)]
    pub(super) replica: PlannedMove,
    pub(super) step: &'static str,
    /// Why the move makes no progress; empty if it does.
    pub(super) stalled: String,
    pub(super) begun_at_ms: u64,
    pub(super) matched_index: u64,
    pub(super) last_index: u64,
    pub(super) snapshot_bytes: u64,
}

/// Moves that have ended.
#[derive(Debug, Default)]
pub(super) struct EndedMoves {
    pub(super) done: Vec<PlannedMove>,
    pub(super) undone: Vec<PlannedMove>,
}

impl From<v1::ReplicaMove> for PlannedMove {
    fn from(replica: v1::ReplicaMove) -> PlannedMove {
        PlannedMove { shard: replica.shard, from: replica.from_node_id, to: replica.to_node_id }
    }
}

impl From<PlannedMove> for v1::ReplicaMove {
    fn from(planned: PlannedMove) -> v1::ReplicaMove {
        v1::ReplicaMove { shard: planned.shard, from_node_id: planned.from, to_node_id: planned.to }
    }
}

impl From<&v1::MoveInfo> for PlannedMove {
    fn from(info: &v1::MoveInfo) -> PlannedMove {
        info.replica.unwrap_or_default().into()
    }
}

impl From<&v1::MoveInfo> for MoveStatus {
    fn from(info: &v1::MoveInfo) -> MoveStatus {
        MoveStatus {
            replica: info.into(),
            step: step_name(info),
            stalled: info.stalled.clone(),
            begun_at_ms: info.begun_at_ms,
            matched_index: info.matched_index,
            last_index: info.last_index,
            snapshot_bytes: info.snapshot_bytes,
        }
    }
}

impl std::fmt::Display for PlannedMove {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "shard {}: {}", self.shard, self.format_nodes())
    }
}

impl PlannedMove {
    /// Formats the source and destination nodes, such as `1 -> 4`.
    pub(super) fn format_nodes(self) -> String {
        format!("{} -> {}", format_node(self.from), format_node(self.to))
    }

    /// Whether `replicas`, the shard's current nodes, show that this move is complete.
    fn is_done(self, replicas: &[u64]) -> bool {
        (self.to == 0 || replicas.contains(&self.to)) && !replicas.contains(&self.from)
    }
}

/// A table of moves with the size of each, and the bytes that all of them copy.
pub(super) fn build_move_table(
    moves: &[PlannedMove],
    shard_bytes: &BTreeMap<u32, u64>,
) -> (Table, u64) {
    let mut table = table(["shard", "from node", "to node", "size"]);
    let mut total = 0;
    for PlannedMove { shard, from, to } in moves {
        let bytes = shard_bytes.get(shard).copied().unwrap_or(0);
        table.add_row(row![shard, format_node(*from), format_node(*to), format_bytes(bytes)]);
        total += bytes;
    }
    (table, total)
}

/// Returns the name of a move's current step.
pub(super) fn step_name(info: &v1::MoveInfo) -> &'static str {
    if info.aborting {
        return "being undone";
    }
    match info.step() {
        v1::MoveStep::MoveWaiting => "waiting",
        v1::MoveStep::MoveCatchingUp => "catching up",
        v1::MoveStep::MoveChanging => "changing voters",
        v1::MoveStep::MoveHandingOver => "handing over",
        v1::MoveStep::MoveRemoving => "removing",
    }
}

/// The shard that answers for `named`. A cluster with the default number of shards accepts the
/// numbers up to 15, although it has only `count`.
fn containing_shard(named: u32, count: u32) -> u32 {
    if named < count { named } else { named.saturating_mul(count) / SHARDS_DEFAULT }
}

/// Says on standard error which shards have answered for those that the cluster does not have.
pub(super) async fn name_containing_shards(client: &Client, named: &[u32]) {
    let Ok(map) = client.shard_map().await else { return };
    for named in named.iter().filter(|named| **named >= map.shards) {
        let shard = containing_shard(*named, map.shards);
        telemetry::print(&format!(
            "shard {named} is a part of shard {shard}, which answers for it"
        ));
    }
}

/// Builds the error for a command that exits while its moves are still running.
fn unfinished_moves_error(reason: &str) -> CommandError {
    CommandError::new(format!("{reason}; the moves continue")).with_help(
        "`switchboard shard list` shows their progress; `switchboard shard abort` undoes moves \
         whose voters have not changed yet",
    )
}

/// Shows the progress of moves until all have ended or Ctrl-C is pressed.
pub(super) async fn follow_moves(
    client: &Client,
    moves: &[PlannedMove],
    progress: &mut MoveProgress,
) -> Result<EndedMoves, CommandError> {
    let ended = tokio::select! {
        ended = poll_moves(client, moves, progress) => ended,
        () = wait_for_ctrl_c() => Err(unfinished_moves_error("interrupted")),
    };
    ended.inspect_err(|_| progress.clear())
}

async fn poll_moves(
    client: &Client,
    moves: &[PlannedMove],
    progress: &mut MoveProgress,
) -> Result<EndedMoves, CommandError> {
    // Each unfinished move, with the number of consecutive polls that did not list it.
    let mut open: BTreeMap<PlannedMove, u32> = moves.iter().map(|planned| (*planned, 0)).collect();
    let mut ended = EndedMoves::default();
    let mut tolerance = FailureTolerance::new();
    loop {
        let state = list_moves_and_replicas(client).await;
        if let Some((infos, replicas)) = tolerance.check(state)? {
            progress.update(infos.iter().filter(|info| open.contains_key(&(*info).into())))?;
            for (planned, unlisted_polls) in std::mem::take(&mut open) {
                let is_listed = infos.iter().any(|info| PlannedMove::from(info) == planned);
                let shard = containing_shard(planned.shard, replicas.len() as u32);
                let is_done = replicas.get(&shard).is_some_and(|nodes| planned.is_done(nodes));
                let unlisted_polls = if is_listed { 0 } else { unlisted_polls + 1 };
                if is_done && !is_listed {
                    progress.end_move(planned, "done")?;
                    ended.done.push(planned);
                } else if unlisted_polls > UNLISTED_POLLS_MAX {
                    progress.end_move(planned, "undone")?;
                    ended.undone.push(planned);
                } else {
                    open.insert(planned, unlisted_polls);
                }
            }
            if open.is_empty() {
                return Ok(ended);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The nodes with a replica, by shard.
type ReplicasByShard = BTreeMap<u32, Vec<u64>>;

async fn list_moves_and_replicas(
    client: &Client,
) -> Result<(Vec<v1::MoveInfo>, ReplicasByShard), Error> {
    let moves = client.list_moves().await?;
    let map = client.shard_map().await?;
    let replicas = map.placement.into_iter().map(|shard| (shard.shard, shard.replica_node_ids));
    Ok((moves, replicas.collect()))
}

/// Tolerates temporary errors, for example during an election or while a node restarts.
pub(super) struct FailureTolerance {
    last_answer: Instant,
}

impl FailureTolerance {
    pub(super) fn new() -> FailureTolerance {
        FailureTolerance { last_answer: Instant::now() }
    }

    /// Returns `None` for a temporary error, and fails if there was no answer for
    /// [`NO_ANSWER_TIMEOUT`].
    pub(super) fn check<T>(&mut self, answer: Result<T, Error>) -> Result<Option<T>, CommandError> {
        match answer {
            Ok(answer) => {
                self.last_answer = Instant::now();
                Ok(Some(answer))
            }
            Err(error @ Error::Rejected { .. }) => Err(error.into()),
            Err(error) if self.last_answer.elapsed() > NO_ANSWER_TIMEOUT => {
                let seconds = NO_ANSWER_TIMEOUT.as_secs();
                Err(unfinished_moves_error(&format!(
                    "no answer from any node for {seconds} s ({error})"
                )))
            }
            Err(_) => Ok(None),
        }
    }
}

/// Shows the progress of a node's drain until the node is empty or Ctrl-C is pressed. Returns the
/// number of replicas that the node had.
pub(super) async fn follow_node_drain(
    client: &Client,
    node_id: u64,
    mut progress: MoveProgress,
) -> Result<usize, CommandError> {
    let drained = tokio::select! {
        drained = poll_drain(client, node_id, &mut progress) => drained,
        () = wait_for_ctrl_c() => Err(CommandError::new(format!(
            "interrupted; the drain of node {node_id} continues"
        ))
        .with_help(format!(
            "`switchboard node list` shows its progress; `switchboard node drain {node_id} --undo` \
             cancels it"
        ))),
    };
    progress.clear();
    drained
}

async fn poll_drain(
    client: &Client,
    node_id: u64,
    progress: &mut MoveProgress,
) -> Result<usize, CommandError> {
    let mut tolerance = FailureTolerance::new();
    let mut drain_moves = DrainMoves::default();
    let mut initial_replicas = None;
    loop {
        let state = fetch_drain_progress(client, node_id).await;
        if let Some(drain) = tolerance.check(state)? {
            let DrainProgress { moves, shards, state } = &drain;
            let initial_replicas = *initial_replicas.get_or_insert(shards.len());
            progress.set_remaining(shards.len(), initial_replicas);
            progress.update(moves.iter().filter(|info| drain_moves.add((*info).into())))?;
            for planned in drain_moves.take_done(shards) {
                progress.end_move(planned, "done")?;
            }
            if drain.has_ended() {
                return Ok(initial_replicas);
            }
            if !shards.is_empty() && *state != v1::NodeState::NodeDraining {
                return Err(CommandError::new(format!(
                    "the drain of node {node_id} was cancelled by another command; it still has {} \
                     replicas",
                    shards.len()
                )));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The moves of a drain. A move may still be listed after its replica has left the node, because
/// the moves and the placement come from separate calls.
#[derive(Default)]
struct DrainMoves {
    open_by_shard: BTreeMap<u32, PlannedMove>,
    done_shards: BTreeSet<u32>,
}

impl DrainMoves {
    /// Records a listed move. Returns false if it is already done.
    fn add(&mut self, planned: PlannedMove) -> bool {
        let is_open = !self.done_shards.contains(&planned.shard);
        if is_open {
            self.open_by_shard.insert(planned.shard, planned);
        }
        is_open
    }

    /// Removes and returns the moves whose shards have no replica on the node any more.
    fn take_done(&mut self, shards_on_node: &[u32]) -> Vec<PlannedMove> {
        let done = self.open_by_shard.extract_if(.., |shard, _| !shards_on_node.contains(shard));
        let done: Vec<_> = done.map(|(_, planned)| planned).collect();
        self.done_shards.extend(done.iter().map(|planned| planned.shard));
        done
    }
}

struct DrainProgress {
    /// The moves that take a replica off the node.
    moves: Vec<v1::MoveInfo>,
    /// Shards that have a replica on the node.
    shards: Vec<u32>,
    state: v1::NodeState,
}

impl DrainProgress {
    /// A replica stops voting before its move ends, and the node can be removed only after that.
    fn has_ended(&self) -> bool {
        self.shards.is_empty() && self.moves.is_empty()
    }
}

async fn fetch_drain_progress(client: &Client, node_id: u64) -> Result<DrainProgress, Error> {
    let (moves, replicas) = list_moves_and_replicas(client).await?;
    let nodes = client.list_nodes().await?;
    let node =
        nodes.iter().find(|node| node.node.as_ref().is_some_and(|info| info.node_id == node_id));
    let shards = replicas.into_iter().filter(|(_, nodes)| nodes.contains(&node_id));
    Ok(DrainProgress {
        moves: moves.into_iter().filter(|info| PlannedMove::from(info).from == node_id).collect(),
        shards: shards.map(|(shard, _)| shard).collect(),
        state: node.map_or(v1::NodeState::NodeRemoved, |node| node.state()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_done_when_the_new_replica_exists_and_the_old_one_does_not() {
        let planned = PlannedMove { shard: 3, from: 1, to: 4 };
        assert!(planned.is_done(&[2, 3, 4]));
        assert!(!planned.is_done(&[1, 2, 3, 4]));
        assert!(!planned.is_done(&[1, 2, 3]));
        assert!(PlannedMove { from: 0, ..planned }.is_done(&[1, 2, 4]), "an additional replica");
        assert!(PlannedMove { to: 0, ..planned }.is_done(&[2, 3]), "one replica less");
        assert_eq!(planned.to_string(), "shard 3: 1 -> 4");
        assert_eq!(PlannedMove { to: 0, ..planned }.format_nodes(), "1 -> none");
    }

    #[test]
    fn a_drain_ends_with_its_last_move_and_not_with_its_last_vote() {
        let (moves, state) = (vec![v1::MoveInfo::default()], v1::NodeState::NodeDraining);
        let mut drain = DrainProgress { moves, shards: Vec::new(), state };
        assert!(!drain.has_ended());
        drain.moves.clear();
        assert!(drain.has_ended());
        drain.shards.push(3);
        assert!(!drain.has_ended());
    }

    #[test]
    fn a_move_of_a_drain_is_done_once_even_if_it_is_listed_again() {
        let (mut moves, planned) =
            (DrainMoves::default(), PlannedMove { shard: 3, from: 1, to: 4 });
        assert!(moves.add(planned));
        assert_eq!(moves.take_done(&[3]), []);
        assert_eq!(moves.take_done(&[]), [planned]);
        assert!(!moves.add(planned));
        assert_eq!(moves.take_done(&[]), []);
    }

    #[test]
    fn temporary_errors_are_tolerated_and_refusals_are_not() {
        let mut tolerance = FailureTolerance::new();
        let temporary = Error::OutcomeUnknown { message: "broken pipe".into() };
        assert!(tolerance.check::<()>(Err(temporary)).is_ok_and(|answer| answer.is_none()));
        let refusal = Error::Rejected { reason: "X".into(), message: "no".into() };
        assert!(tolerance.check::<()>(Err(refusal)).is_err());
    }
}
