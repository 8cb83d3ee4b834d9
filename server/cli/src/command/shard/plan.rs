//! `shard plan` and `shard apply`: moves that balance a cluster, shown before they are executed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use comfy_table::Table;
use serde::{Deserialize, Serialize};
use switchboard_api::v1;
use switchboard_output::format::format_node;
use switchboard_output::{
    CommandError, ErrorContext, OutputFormat, object, print_json_line, row, table, write_json_file,
};
use switchboard_sdk::Client;
use switchboard_transport::text_from_bytes;

use crate::command::moves::{EndedMoves, MoveProgress, PlannedMove, follow_moves, shard_bytes};
use crate::command::store_client::{StoreArgs, after_first_split};
use crate::limits::{PLAN_BYTES_MAX, REPLICAS_PER_SHARD};

/// Plan moves that add missing replicas, balance the cluster and empty drained nodes, without
/// executing them
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard plan
  switchboard shard plan --output-file plan.json
  switchboard shard plan --output json

A plan is valid for the current placement: `shard apply` refuses it after any other move.")]
pub(crate) struct ShardPlanArgs {
    /// File to write the plan to, for `shard apply`
    #[arg(long, value_name = "PLAN")]
    output_file: Option<PathBuf>,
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
        let client = self.store.connect().await?;
        let response = client.plan_rebalance().await?;
        let plan = MovePlan {
            placement_version: response.placement_version,
            moves: response.moves.into_iter().map(PlannedMove::from).collect(),
        };
        if let Some(path) = &self.output_file {
            write_json_file(path, &plan)?;
        }
        let nodes = client.list_nodes().await?;
        let shards = client.list_shards().await?.len();
        output.print(&plan, |plan| {
            let table = plan.to_table(&shard_bytes(&nodes));
            let advice = advise_split(&nodes, shards).map(|it| format!("\n{it}"));
            format!("{table}\n{}{}", self.describe_next_step(plan), advice.unwrap_or_default())
        })
    }

    fn describe_next_step(&self, plan: &MovePlan) -> String {
        let version = plan.placement_version;
        let adds_replicas = plan.moves.iter().any(|planned| planned.from == 0);
        let afterwards = if adds_replicas {
            "\neach move adds one missing replica: plan again afterwards"
        } else {
            ""
        };
        let step = match (plan.moves.len(), &self.output_file) {
            (0, _) => "no moves needed: the cluster is balanced".to_owned(),
            (count, Some(path)) => format!(
                "{count} moves for placement {version}; execute them with `switchboard shard apply \
                 {}`",
                path.display()
            ),
            (count, None) => format!(
                "{count} moves for placement {version}; to execute them, write the plan to a file \
                 with --output-file PLAN"
            ),
        };
        step + afterwards
    }
}

/// Says why more shards would help, if they would.
fn advise_split(nodes: &[v1::list_nodes_response::Node], shards: usize) -> Option<String> {
    let active = nodes.iter().filter(|it| it.state() == v1::NodeState::NodeActive).count();
    if shards > 0 && active > shards * REPLICAS_PER_SHARD {
        let to = active.next_power_of_two();
        return Some(format!(
            "there are too few shards to use all {active} nodes: run `switchboard shard split --to \
             {to}`, and plan again"
        ));
    }
    let mut alarms = nodes.iter().flat_map(|it| &it.status).flat_map(|it| &it.alarms);
    alarms.find(|alarm| alarm.contains("`switchboard shard split ")).cloned()
}

impl ShardApplyArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let plan = MovePlan::read(&self.plan)?;
        let client = self.store.connect().await?;
        execute_moves(&client, plan.placement_version, &plan.moves, output).await
    }
}

/// Starts moves and waits until they have ended. A `placement_version` of 0 skips the check that
/// the placement is unchanged since planning.
pub(super) async fn execute_moves(
    client: &Client,
    placement_version: u64,
    moves: &[PlannedMove],
    output: OutputFormat,
) -> Result<(), CommandError> {
    let started = Instant::now();
    if !moves.is_empty() {
        let replica_moves = moves.iter().map(|planned| v1::ReplicaMove::from(*planned)).collect();
        let request = v1::ApplyPlanRequest { placement_version, moves: replica_moves };
        after_first_split(|| client.apply_plan(request.clone())).await?;
    }
    let progress = MoveProgress::new(client, output, moves.len()).await;
    let EndedMoves { done, undone } = follow_moves(client, moves, progress).await?;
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
    Err(CommandError::new(format!("moves undone by another command: {}", undone.join(", "))))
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

    fn to_table(&self, shard_bytes: &BTreeMap<u32, u64>) -> Table {
        let mut table = table(["shard", "from node", "to node", "messages"]);
        for PlannedMove { shard, from, to } in &self.moves {
            let mib = shard_bytes.get(shard).copied().unwrap_or(0) as f64 / f64::from(1 << 20);
            table.add_row(row![
                shard,
                format_node(*from),
                format_node(*to),
                format!("{mib:.1} MiB")
            ]);
        }
        table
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
