//! `shard rebalance`: plans and executes moves until the cluster is even.
//!
//! The command keeps no state. Each round is planned from the placement, so a repeat goes on where
//! an interrupted command has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use clap::Args;
use switchboard_api::v1::{self, list_nodes_response};
use switchboard_output::format::format_bytes;
use switchboard_output::{CommandError, OutputFormat, object, print_json_line, print_line};
use switchboard_process::telemetry;
use switchboard_sdk::{Client, Error};
use switchboard_store::limits::REPLICAS_PER_SHARD;
use switchboard_store::summary::{StoreSummary, find_node_fault};

use super::plan::list_remarks;
use crate::command::confirmation::ask_yes_or_no;
use crate::command::moves::{
    FailureTolerance, MoveProgress, PlannedMove, build_move_table, follow_moves, shard_bytes,
};
use crate::command::node::count_replicas;
use crate::command::store_client::{StoreArgs, wait_for_ctrl_c};
use crate::limits::LEADER_BALANCE_TIMEOUT;

const POLL_PAUSE: Duration = Duration::from_millis(300);
const REPEAT_HELP: &str = "repeat `switchboard shard rebalance` to go on";

/// Make missing copies, empty drained nodes, and even out replicas, zones and leaders
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard rebalance --dry-run
  switchboard shard rebalance
  switchboard shard rebalance --yes --output json     one JSON object per progress event

The command shows all moves with their sizes, and asks. The cluster serves requests meanwhile.
After Ctrl-C, the moves that have begun continue, and a repeat does the rest. It never splits a
shard. Exit code 1 if the cluster is not even at the end.")]
pub(crate) struct ShardRebalanceArgs {
    /// Begin the moves without asking
    #[arg(long)]
    yes: bool,
    /// Show the moves and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// The cluster at one moment, and all that a rebalance has left to do.
struct RebalanceState {
    /// Moves that have begun, also by a drain or by another command.
    running: Vec<PlannedMove>,
    plan: v1::PlanRebalanceResponse,
    nodes: Vec<list_nodes_response::Node>,
    placement: Vec<v1::ShardInfo>,
}

impl ShardRebalanceArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let mut state = RebalanceState::fetch(&client).await?;
        if self.dry_run {
            return state.print_plan(output);
        }
        let started = Instant::now();
        let mut moved = 0;
        loop {
            state.print_plan(output)?;
            if state.list_moves().is_empty() {
                break;
            }
            self.confirm()?;
            (state, moved) = until_ctrl_c(execute(&client, state, moved, output)).await?;
            if state.list_moves().is_empty() {
                break;
            }
            telemetry::print("the cluster has changed, so the rest of the plan is different");
        }
        if !state.plan.obstacles.is_empty() {
            let message = format!("the cluster is not even: {}", state.plan.obstacles.join("; "));
            return Err(CommandError::new(message).with_help(REPEAT_HELP));
        }
        if let Some(failed) = state.describe_failed_nodes() {
            return Err(CommandError::new(failed).with_help(
                "repeat the command when they are well, or move their replicas to other nodes \
                 with `switchboard node drain ID`",
            ));
        }
        let state = until_ctrl_c(wait_for_leaders(&client, state)).await?;
        print_end(&state, moved, started.elapsed(), output)
    }

    fn confirm(&self) -> Result<(), CommandError> {
        if self.yes {
            return Ok(());
        }
        if !std::io::stdin().is_terminal() {
            let error = CommandError::usage("cannot ask, because standard input is not a terminal");
            return Err(error.with_help("confirm with --yes"));
        }
        if ask_yes_or_no("Make these moves?")? {
            return Ok(());
        }
        Err(CommandError::new("declined: these moves were not begun"))
    }
}

async fn until_ctrl_c<T>(
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    tokio::select! {
        biased;
        () = wait_for_ctrl_c() => {
            Err(CommandError::new("interrupted; the moves that have begun continue").with_help(REPEAT_HELP))
        }
        result = work => result,
    }
}

/// Executes the moves of `state`, round after round. Returns when none is left, or when the next
/// round has a move that was not shown. Adds the completed moves to `moved`.
async fn execute(
    client: &Client,
    mut state: RebalanceState,
    mut moved: usize,
    output: OutputFormat,
) -> Result<(RebalanceState, usize), CommandError> {
    let shown = state.list_moves();
    let mut progress = MoveProgress::new(client, output, shown.len()).await;
    let shown = BTreeSet::from_iter(shown);
    let mut tolerance = FailureTolerance::new();
    loop {
        let next = Vec::from_iter(state.plan.moves.iter().copied().map(PlannedMove::from));
        let round = if !state.running.is_empty() {
            state.running.clone()
        } else if next.is_empty() || !next.iter().all(|planned| shown.contains(planned)) {
            progress.clear();
            return Ok((state, moved));
        } else if tolerance.check(begin_round(client, &state.plan).await)? == Some(true) {
            next
        } else {
            tokio::time::sleep(POLL_PAUSE).await;
            Vec::new()
        };
        let ended = follow_moves(client, &round, &mut progress).await?;
        moved += ended.done.len();
        if let Some(undone) = ended.undone.first() {
            progress.clear();
            let error = CommandError::new(format!("another command has undone a move: {undone}"));
            return Err(error.with_help(REPEAT_HELP));
        }
        state = RebalanceState::fetch_patiently(client).await?;
    }
}

/// Returns false if other moves have begun since the plan was made.
async fn begin_round(client: &Client, plan: &v1::PlanRebalanceResponse) -> Result<bool, Error> {
    let (placement_version, moves) = (plan.placement_version, plan.moves.clone());
    match client
        .apply_plan(v1::ApplyPlanRequest {
            placement_version,
            moves,
            refuse_split: true,
            ..Default::default()
        })
        .await
    {
        Err(Error::Rejected { reason, .. }) if reason == "PLACEMENT_MOVED_ON" => Ok(false),
        begun => begun.map(|()| true),
    }
}

/// The cluster spreads its leaders by itself, a few seconds after the replicas have moved.
async fn wait_for_leaders(
    client: &Client,
    mut state: RebalanceState,
) -> Result<RebalanceState, CommandError> {
    let started = Instant::now();
    let mut shown = "";
    while let Some(uneven) = state.find_uneven_roles() {
        if started.elapsed() > LEADER_BALANCE_TIMEOUT {
            let error = CommandError::new(format!("the replicas are even, but {uneven}"));
            return Err(
                error.with_help("`switchboard cluster status` shows which nodes have faults")
            );
        }
        if std::mem::replace(&mut shown, uneven) != uneven {
            telemetry::print(&format!("waiting: {uneven}"));
        }
        tokio::time::sleep(POLL_PAUSE).await;
        state = RebalanceState::fetch_patiently(client).await?;
    }
    Ok(state)
}

fn print_end(
    state: &RebalanceState,
    moved: usize,
    elapsed: Duration,
    output: OutputFormat,
) -> Result<(), CommandError> {
    let summary = StoreSummary::new(&state.nodes, &state.placement);
    let (seconds, nodes_may_fail) = (elapsed.as_secs_f64(), summary.nodes_may_fail);
    match output {
        OutputFormat::Json => {
            print_json_line(&object! { event: "end", moved, seconds, nodes_may_fail })
        }
        OutputFormat::Table => print_line(&format!(
            "Rebalanced with {moved} moves in {seconds:.1} s. {}.",
            summary.describe_tolerance()
        )),
    }
}

impl RebalanceState {
    async fn fetch(client: &Client) -> Result<Self, Error> {
        // In this order, a move that ends meanwhile is listed although it is done, and none is missed.
        let mut running = client.list_moves().await?;
        let plan = client.plan_rebalance().await?;
        running.extend(client.list_moves().await?);
        let running = Vec::from_iter(BTreeSet::from_iter(running.iter().map(PlannedMove::from)));
        let (nodes, map) = tokio::try_join!(client.list_nodes(), client.shard_map())?;
        Ok(Self { running, plan, nodes, placement: map.placement })
    }

    /// Outlasts an election and the restart of a node.
    async fn fetch_patiently(client: &Client) -> Result<Self, CommandError> {
        let mut tolerance = FailureTolerance::new();
        loop {
            if let Some(state) = tolerance.check(Self::fetch(client).await)? {
                return Ok(state);
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    fn list_moves(&self) -> Vec<PlannedMove> {
        let planned = self.plan.moves.iter().chain(&self.plan.later_moves).copied();
        self.running.iter().copied().chain(planned.map(PlannedMove::from)).collect()
    }

    fn print_plan(&self, output: OutputFormat) -> Result<(), CommandError> {
        let moves = self.list_moves();
        let (table, bytes) = build_move_table(&moves, &shard_bytes(&self.nodes));
        let remarks = list_remarks(&self.plan, &self.nodes);
        if output == OutputFormat::Json {
            return print_json_line(&object! { event: "plan", moves, bytes, remarks });
        }
        let plan = match moves.len() {
            0 => "no replica can move to a better place".to_owned(),
            count => format!("{table}\n{count} moves copy about {}", format_bytes(bytes)),
        };
        print_line(&[vec![plan], remarks].concat().join("\n"))
    }

    /// Names the nodes that have replicas, but are down or sick. Their copies cannot be relied on,
    /// and the cluster does not spread their share of the leaders.
    fn describe_failed_nodes(&self) -> Option<String> {
        let describe = |node: &list_nodes_response::Node| {
            let node_id = node.node.as_ref()?.node_id;
            let fault = find_node_fault(node)?;
            let has_replicas = count_replicas(node_id, &self.placement) > 0;
            has_replicas.then(|| format!("node {node_id} ({fault})"))
        };
        let failed = Vec::from_iter(self.nodes.iter().filter_map(describe));
        (!failed.is_empty()).then(|| format!("replicas are on failed nodes: {}", failed.join(", ")))
    }

    /// Names a role, such as leading, that is still spread unevenly over the healthy nodes.
    fn find_uneven_roles(&self) -> Option<&'static str> {
        let is_usable = |node: &&list_nodes_response::Node| {
            node.state() == v1::NodeState::NodeActive && find_node_fault(node).is_none()
        };
        let usable = || self.nodes.iter().filter(is_usable);
        let voters = self.nodes.iter().filter(|node| node.meta_voter).count();
        if voters < usable().count().min(REPLICAS_PER_SHARD) {
            return Some("the meta group has too few voters");
        }
        let ids = usable().filter_map(|node| Some(node.node.as_ref()?.node_id));
        (!are_leaders_even(&self.placement, ids)).then_some("the leaders are not even")
    }
}

/// True if each shard has a leader, and none of its other `usable` replicas leads two shards fewer.
fn are_leaders_even(placement: &[v1::ShardInfo], usable: impl Iterator<Item = u64>) -> bool {
    let count_led = |node| placement.iter().filter(|shard| shard.leader_node_id == node).count();
    let led = BTreeMap::from_iter(usable.map(|node| (node, count_led(node))));
    placement.iter().filter(|shard| !shard.replica_node_ids.is_empty()).all(|shard| {
        let of_leader = led.get(&shard.leader_node_id).copied().unwrap_or(0);
        let mut of_replicas = shard.replica_node_ids.iter().filter_map(|node| led.get(node));
        shard.leader_node_id != 0 && of_replicas.all(|count| count + 1 >= of_leader)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_even_if_no_transfer_to_a_usable_node_would_help() {
        let is_even = |leaders: &[u64], usable: &[u64]| {
            let shard = |leader: &u64| v1::ShardInfo {
                leader_node_id: *leader,
                replica_node_ids: vec![1, 2, 3],
                ..Default::default()
            };
            are_leaders_even(&Vec::from_iter(leaders.iter().map(shard)), usable.iter().copied())
        };
        assert!(is_even(&[1, 2, 3, 1], &[1, 2, 3, 4]), "node 4 has no replica");
        assert!(!is_even(&[1, 1, 2], &[1, 2, 3]));
        assert!(is_even(&[1, 1, 2], &[1, 2]));
        assert!(!is_even(&[1, 2, 0], &[1, 2, 3]));
    }
}
