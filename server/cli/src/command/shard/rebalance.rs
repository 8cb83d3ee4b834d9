//! `shard rebalance`: shows the plan, asks the controller to carry it out, and shows the progress.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use clap::Args;
use switchboard_api::v1::{self, list_nodes_response};
use switchboard_output::format::format_bytes;
use switchboard_output::{
    CommandError, OutputFormat, object, print_json_line, print_line, wait_for,
};
use switchboard_process::telemetry;
use switchboard_sdk::{Client, Error};
use switchboard_store::limits::REPLICAS_PER_SHARD;
use switchboard_store::summary::{StoreSummary, find_node_fault};

use super::plan::list_remarks;
use crate::command::confirmation::ask_yes_or_no;
use crate::command::moves::{
    MoveProgress, PlacementGoal, PlannedMove, ask_patiently, build_move_table, count_replicas,
    shard_bytes,
};
use crate::command::store_client::{StoreArgs, wait_for_ctrl_c};
use crate::limits::MOVES_POLL_INTERVAL;

const REPEAT_HELP: &str = "repeat `switchboard shard rebalance` to go on";
/// How long `shard rebalance` waits for the cluster to spread its leaders after the last move.
const LEADER_BALANCE_TIMEOUT: Duration = Duration::from_secs(90);

/// Make missing copies, remove surplus ones, empty drained nodes, relieve the fullest, and even out zones and leaders
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard rebalance --dry-run
  switchboard shard rebalance
  switchboard shard rebalance --yes --output json     one JSON object per progress event

The command shows all moves with their sizes, the room for data before and after, and what
limits that room. Then it asks. The cluster serves requests meanwhile. After Ctrl-C, the cluster
goes on; `shard abort` stops it. A rebalance never splits a shard.
Exit code 1 if the cluster is not even at the end.")]
pub(crate) struct ShardRebalanceArgs {
    /// Begin the moves without asking
    #[arg(long)]
    yes: bool,
    /// Show the moves and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Move replicas although a target lacks memory or disk space, or one zone gets a majority
    #[arg(long)]
    force: bool,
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
        let mut state = RebalanceState::fetch(&client, self.force).await?;
        state.print_plan(output)?;
        if self.dry_run {
            return Ok(());
        }
        let started = Instant::now();
        let mut moved = 0;
        if !state.list_moves().is_empty() {
            self.confirm()?;
            (state, moved) = self.execute(&client, state, output).await?;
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
        let state = tokio::select! {
            state = wait_for("leaders to spread", wait_for_leaders(&client, state)) => state?,
            () = wait_for_ctrl_c() => return Err(CommandError::new("interrupted; the replicas are even")),
        };
        print_end(&state, moved, started.elapsed(), output)
    }

    /// Returns the state at the end, and the number of completed moves.
    async fn execute(
        &self,
        client: &Client,
        state: RebalanceState,
        output: OutputFormat,
    ) -> Result<(RebalanceState, usize), CommandError> {
        let planned = state.list_moves();
        let mut progress = MoveProgress::new(client, output, planned.len()).await;
        ask_patiently(async || request_rebalance(client, &state.plan, self.force).await).await?;
        let ended = PlacementGoal::Rebalance(&planned).follow(client, &mut progress).await?;
        let state = ask_patiently(async || RebalanceState::fetch(client, self.force).await).await?;
        if !state.list_moves().is_empty() {
            if !planned.iter().all(|it| ended.done.contains(it)) {
                let message =
                    "the rebalance has ended early: `switchboard cluster events` says why";
                return Err(CommandError::new(message).with_help(REPEAT_HELP));
            }
            telemetry::print(
                "the shards or the nodes have changed meanwhile, so another rebalance would make \
                 further moves",
            );
        }
        Ok((state, ended.done.len()))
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

async fn request_rebalance(
    client: &Client,
    plan: &v1::PlanRebalanceResponse,
    force: bool,
) -> Result<(), Error> {
    let request = v1::ApplyPlanRequest {
        placement_version: plan.placement_version,
        moves: plan.moves.clone(),
        refuse_split: true,
        force,
        rebalance: true,
        ..Default::default()
    };
    client.apply_plan(request).await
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
        tokio::time::sleep(MOVES_POLL_INTERVAL).await;
        state = ask_patiently(async || RebalanceState::fetch(client, false).await).await?;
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
    let seconds = elapsed.as_secs_f64();
    let nodes_may_fail = summary.nodes_may_fail;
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
    async fn fetch(client: &Client, force: bool) -> Result<Self, Error> {
        // In this order, a move that ends meanwhile is listed although it is done, and none is missed.
        let mut running = client.list_moves().await?;
        let plan = client.plan_rebalance(v1::PlanRebalanceRequest { force }).await?;
        running.extend(client.list_moves().await?);
        let running = Vec::from_iter(BTreeSet::from_iter(running.iter().map(PlannedMove::from)));
        let (nodes, map) = tokio::try_join!(client.list_nodes(), client.shard_map())?;
        Ok(Self { running, plan, nodes, placement: map.placement })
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
            let if_known = |bytes: u64| Some(bytes).filter(|bytes| *bytes > 0);
            return print_json_line(&object! {
                event: "plan",
                moves,
                bytes,
                remarks,
                room_bytes_before: if_known(self.plan.room_bytes_before),
                room_bytes_after: if_known(self.plan.room_bytes_after),
            });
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
