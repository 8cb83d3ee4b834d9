//! `shard plan` and `shard apply`: moves that balance a cluster, shown before they are executed.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use serde::{Deserialize, Serialize};
use switchboard_api::alarm;
use switchboard_api::v1;
use switchboard_output::{
    CommandError, ErrorContext, OutputFormat, object, print_json_line, row, write_json_file,
};
use switchboard_sdk::Client;
use switchboard_transport::text_from_bytes;

use crate::command::confirmation::begin_move;
use crate::command::moves::{
    EndedMoves, MoveProgress, PlacementGoal, PlannedMove, build_move_table, shard_bytes,
};
use crate::command::store_client::StoreArgs;

/// Maximum size of a plan file for `shard apply`: enough for tens of thousands of moves.
const PLAN_BYTES_MAX: u64 = 1 << 20;

/// Plan moves that add missing replicas, balance the cluster and empty drained nodes, without
/// executing them
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard plan
  switchboard shard plan --output-file plan.json
  switchboard shard plan --output json

A plan moves at most one replica of each shard; `shard rebalance` goes on until the cluster is even.
A plan is valid for the current placement: `shard apply` refuses it after any other move.")]
pub(crate) struct ShardPlanArgs {
    /// File to write the plan to, for `shard apply`
    #[arg(long, value_name = "PLAN")]
    output_file: Option<PathBuf>,
    /// Plan moves although a target lacks memory or disk space, or one zone gets a majority
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// Execute the moves of a plan, unless the placement has changed since
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard apply plan.json
  switchboard shard apply plan.json --output json     one JSON object per progress event

The cluster executes a few moves at a time and serves requests meanwhile. Ctrl-C ends this
command, not the moves: `shard list` shows their progress, and `shard abort` undoes those whose
voters have not changed.")]
pub(crate) struct ShardApplyArgs {
    /// File written by `shard plan --output-file`
    plan: PathBuf,
    /// Move replicas although a target lacks memory or disk space, or one zone gets a majority
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// The content of a plan file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MovePlan {
    placement_version: u64,
    moves: Vec<PlannedMove>,
}

impl ShardPlanArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let response =
            client.plan_rebalance(v1::PlanRebalanceRequest { force: self.force }).await?;
        let plan = MovePlan {
            placement_version: response.placement_version,
            moves: response.moves.iter().copied().map(PlannedMove::from).collect(),
        };
        if let Some(path) = &self.output_file {
            write_json_file(path, &plan)?;
        }
        let nodes = client.list_nodes().await?;
        let is_moving = !client.list_moves().await?.is_empty();
        output.print(&plan, |plan| {
            let (table, _) = build_move_table(&plan.moves, &shard_bytes(&nodes));
            let is_last = response.later_moves.is_empty();
            let is_balanced = is_last && !is_moving && response.obstacles.is_empty();
            let mut lines = vec![table.to_string(), self.describe_next_step(plan, is_balanced)];
            lines.extend(
                (!is_last).then(|| "more moves are needed: plan again afterwards".to_owned()),
            );
            lines.extend(list_remarks(&response, &nodes));
            lines.join("\n")
        })
    }

    fn describe_next_step(&self, plan: &MovePlan, is_balanced: bool) -> String {
        let version = plan.placement_version;
        match (plan.moves.len(), &self.output_file) {
            (0, _) if is_balanced => "no moves needed: the cluster is balanced".to_owned(),
            (0, _) => "no move can begin now".to_owned(),
            (count, Some(path)) => format!(
                "{count} moves for placement {version}; execute them with `switchboard shard apply \
                 {}`",
                path.display()
            ),
            (count, None) => format!(
                "{count} moves for placement {version}; to execute them, write the plan to a file \
                 with --output-file PLAN"
            ),
        }
    }
}

/// What the moves gain, what they cannot achieve, and why more shards would help, if they would.
pub(super) fn list_remarks(
    plan: &v1::PlanRebalanceResponse,
    nodes: &[v1::list_nodes_response::Node],
) -> Vec<String> {
    let statuses = nodes.iter().flat_map(|node| &node.status);
    let mut alarms = statuses.flat_map(|status| status.alarm_names.iter().zip(&status.alarms));
    let advice = if plan.split_advice.is_empty() {
        let split_alarms = [alarm::SPLIT, alarm::SPLIT_MEMORY];
        alarms.find(|(name, _)| split_alarms.contains(&name.as_str())).map(|(_, text)| text)
    } else {
        Some(&plan.split_advice)
    };
    plan.remarks.iter().chain(&plan.obstacles).chain(advice).cloned().collect()
}

impl ShardApplyArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let plan = MovePlan::read(&self.plan)?;
        let client = self.store.connect_to_majority().await?;
        execute_moves(&client, plan.placement_version, &plan.moves, self.force, output).await
    }
}

/// Starts moves and waits until they have ended. A `placement_version` of 0 skips the check that
/// the placement is unchanged since planning.
pub(super) async fn execute_moves(
    client: &Client,
    placement_version: u64,
    moves: &[PlannedMove],
    force: bool,
    output: OutputFormat,
) -> Result<(), CommandError> {
    let started = Instant::now();
    if !moves.is_empty() {
        begin_move(|refuse_split| {
            let moves = moves.iter().copied().map(v1::ReplicaMove::from).collect();
            client.apply_plan(v1::ApplyPlanRequest {
                placement_version,
                moves,
                refuse_split,
                force,
                rebalance: false,
                ..Default::default()
            })
        })
        .await?;
    }
    let mut progress = MoveProgress::new(client, output, moves.len()).await;
    let EndedMoves { done, undone } =
        PlacementGoal::Moves(moves).follow(client, &mut progress).await?;
    let seconds = started.elapsed().as_secs_f64();
    let executed = object! { event: "end", done: done.len(), undone: undone.len(), seconds };
    match output {
        // The output is JSON lines, and this object is the last line.
        OutputFormat::Json => print_json_line(&executed)?,
        OutputFormat::Table => {
            let row = row![done.len(), undone.len(), format!("{seconds:.1}")];
            output.print_row(&executed, ["moved", "undone", "seconds"], row)?;
        }
    }
    if undone.is_empty() {
        return Ok(());
    }
    let undone: Vec<String> = undone.iter().map(ToString::to_string).collect();
    let error = CommandError::new(format!("moves were undone: {}", undone.join(", ")));
    Err(error.with_help("`switchboard cluster events` says why"))
}

impl MovePlan {
    fn read(path: &Path) -> Result<MovePlan, CommandError> {
        let failure = format!("cannot read {}", path.display());
        let mut json = Vec::new();
        let file = File::open(path).context(&failure)?;
        file.take(PLAN_BYTES_MAX + 1).read_to_end(&mut json).context(&failure)?;
        if json.len() as u64 > PLAN_BYTES_MAX {
            return Err(invalid_plan_error(path, &format!("larger than {PLAN_BYTES_MAX} bytes")));
        }
        let json = text_from_bytes(&json).context(&failure)?;
        serde_json::from_str(&json).map_err(|error| invalid_plan_error(path, &error.to_string()))
    }
}

fn invalid_plan_error(path: &Path, reason: &str) -> CommandError {
    CommandError::usage(format!("{} is not a plan: {reason}", path.display()))
        .with_help("create a plan with `switchboard shard plan --output-file PLAN`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_survives_a_round_trip_and_other_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("plan.json");
        let moves = vec![PlannedMove { shard: 1, from: 2, to: 4 }];
        let plan = MovePlan { placement_version: 7, moves };
        write_json_file(&path, &plan).unwrap();
        assert_eq!(MovePlan::read(&path).unwrap(), plan);
        let text = format!("\u{feff}{}", std::fs::read_to_string(&path).unwrap());
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved_on_windows in [utf16, text.into_bytes()] {
            std::fs::write(&path, saved_on_windows).unwrap();
            assert_eq!(MovePlan::read(&path).unwrap(), plan);
        }
        for wrong in ["", "{}", "[]", r#"{"placement_version":7,"moves":[],"more":1}"#] {
            std::fs::write(&path, wrong).unwrap();
            assert!(MovePlan::read(&path).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_file_above_the_limit_is_refused_by_its_size_wherever_it_is_cut() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("plan.json");
        // The read stops one byte past the limit, in the middle of a UTF-8 character.
        std::fs::write(&path, "é".repeat(PLAN_BYTES_MAX as usize)).unwrap();
        let error = MovePlan::read(&path).unwrap_err();
        assert!(error.message().contains("larger than"), "{}", error.message());
    }
}
