//! `shard list|rebalance|plan|apply|move|abort|transfer-leader|compare|split`: the shards and their replicas.

mod compare;
mod plan;
mod rebalance;
mod split;

use clap::{Args, Subcommand};
use plan::execute_moves;
use serde::Serialize;
use switchboard_api::v1::{
    self,
    list_shards_response::{Replica, Shard},
};
use switchboard_output::{CommandError, OutputFormat, format::format_node, object, row};
use switchboard_sdk::Error;

use super::{moves::name_containing_shards, store_client::StoreArgs};
use crate::command::moves::{MoveStatus, PlannedMove};

/// List, rebalance, compare and split shards, and move their replicas
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard shard list
  switchboard shard rebalance
  switchboard shard plan --output-file plan.json
  switchboard shard apply plan.json
  switchboard shard move 3 --from 1 --to 4
  switchboard shard abort 3
  switchboard shard transfer-leader 3 --to 2
  switchboard shard split --to 64
  switchboard shard compare")]
pub(crate) enum ShardCommand {
    List(ShardListArgs),
    Rebalance(rebalance::ShardRebalanceArgs),
    Plan(plan::ShardPlanArgs),
    Apply(plan::ShardApplyArgs),
    Move(ShardMoveArgs),
    Abort(ShardAbortArgs),
    TransferLeader(ShardTransferLeaderArgs),
    Compare(compare::ShardCompareArgs),
    Split(split::ShardSplitArgs),
}

/// Let another replica lead a shard
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard transfer-leader 3 --to 2

The cluster balances leaders by itself, so the old leader leads again after a while. Use this
command before you work on a node, or to test a transfer.")]
pub(crate) struct ShardTransferLeaderArgs {
    /// Number of the shard
    shard: u32,
    /// Node that becomes the leader
    #[arg(long, value_name = "N")]
    to: u64,
    #[command(flatten)]
    store: StoreArgs,
}

impl ShardCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            ShardCommand::List(list) => list.run(output).await,
            ShardCommand::Rebalance(rebalance) => rebalance.run(output).await,
            ShardCommand::Plan(plan) => plan.run(output).await,
            ShardCommand::Apply(apply) => apply.run(output).await,
            ShardCommand::Move(move_replica) => move_replica.run(output).await,
            ShardCommand::Abort(abort) => abort.run(output).await,
            ShardCommand::TransferLeader(transfer) => transfer.run(output).await,
            ShardCommand::Compare(compare) => compare.run(output).await,
            ShardCommand::Split(split) => split.run(output).await,
        }
    }
}

impl ShardTransferLeaderArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let shard = self.shard;
        let leader = self.to;
        client.transfer_leader(shard, leader).await?;
        name_containing_shards(&client, &[shard]).await;
        let transferred = serde_json::json!({ "shard": shard, "leader": leader });
        let row = row![shard, leader];
        output.print_row(&transferred, ["shard", "leader"], row)
    }
}

/// List the shards with their leaders, replicas and moves
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard list
  switchboard shard list --output json

A stalled move is shown with its reason; `switchboard shard abort SHARD` undoes it.")]
pub(crate) struct ShardListArgs {
    #[command(flatten)]
    store: StoreArgs,
}

impl ShardListArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let shards = client.list_shards().await?;
        // Moves cannot be listed while the meta group has no leader. The shards are shown
        // nevertheless.
        let moves = client.list_moves().await.unwrap_or_else(|error| {
            eprintln!("cannot list moves: {}", CommandError::from(error).message());
            Vec::new()
        });
        let columns =
            ["shard", "leader", "term", "messages", "sessions", "values", "replicas", "move"];
        output.print_list(columns, shards.into_iter().map(|shard| to_json_and_row(shard, &moves)))
    }
}

/// Formats a shard both as a JSON object and as a table row.
fn to_json_and_row(listed: Shard, moves: &[v1::MoveInfo]) -> (impl Serialize + use<>, [String; 8]) {
    let Shard { shard, leader_node_id: leader, term, messages, sessions, values, replicas, .. } =
        listed;
    let mut statuses = moves.iter().map(MoveStatus::from);
    let current_move = statuses.find(|status| status.replica.shard == shard);
    let replica_texts = replicas.iter().map(|replica| {
        if replica.reachable {
            format!("{}@{}", replica.node_id, replica.applied_index)
        } else {
            format!("{} unreachable", replica.node_id)
        }
    });
    let row = row![
        shard,
        format_node(leader),
        term,
        messages,
        sessions,
        values,
        replica_texts.collect::<Vec<_>>().join(", "),
        current_move.as_ref().map_or_else(String::new, describe_move)
    ];
    let replica = |replica: Replica| {
        let Replica { node_id, reachable, last_log_index, applied_index } = replica;
        object! { node_id, reachable, last_log_index, applied_index }
    };
    let replicas: Vec<_> = replicas.into_iter().map(replica).collect();
    let json =
        object! { shard, leader, term, messages, sessions, values, replicas, r#move: current_move };
    (json, row)
}

fn describe_move(status: &MoveStatus) -> String {
    let stalled = match status.stalled.as_str() {
        "" => String::new(),
        reason => format!("\nstalled: {reason}"),
    };
    format!("{} {}{stalled}", status.replica.format_nodes(), status.step)
}

/// Move a replica of a shard to another node, or add a replica
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard move 3 --from 1 --to 4
  switchboard shard move 3 --to 4                            add a replica
  switchboard shard move 3 --from 1 --to 4 --output json     one JSON object per progress event

The shard serves requests during a move, and keeps its number of copies: the old replica is
removed after the new one is complete. Ctrl-C ends this command, not the move. To stop the move,
run `switchboard shard abort 3` before the voters change.")]
pub(crate) struct ShardMoveArgs {
    /// Number of the shard
    shard: u32,
    /// Node that has the replica [default: none, which adds a replica]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Node that gets the replica
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    to: u64,
    /// Move the replica although the target lacks memory or disk space
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// Undo moves whose voters have not changed yet, and end a rebalance
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard abort 3
  switchboard shard abort                  all moves that can still be undone

A move whose voters are changing continues, unless its target has failed; move the replica back
afterwards. To stop the moves of a drain, run `switchboard node drain ID --undo`. Exit code 1 if a
move continues.")]
pub(crate) struct ShardAbortArgs {
    /// Number of the shard [default: all shards with a move]
    shard: Option<u32>,
    #[command(flatten)]
    store: StoreArgs,
}

impl ShardMoveArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let ShardMoveArgs { shard, from, to, force, store } = self;
        let from = from.unwrap_or(0);
        if from == to {
            return Err(CommandError::usage(format!(
                "--from and --to are both node {to}: choose different nodes"
            )));
        }
        let client = store.connect_to_majority().await?;
        execute_moves(&client, 0, &[PlannedMove { shard, from, to }], force, output).await
    }
}

impl ShardAbortArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let shards = match self.shard {
            Some(shard) => vec![shard],
            None => {
                if client.placement_progress().await?.is_rebalancing {
                    client.end_rebalance().await?;
                }
                let moves = client.list_moves().await?;
                moves.iter().map(|info| PlannedMove::from(info).shard).collect()
            }
        };
        let mut moves = Vec::new();
        let mut continuing = 0;
        for shard in shards {
            // Why the abort was rejected; empty if it was accepted.
            let why = match client.abort_move(shard).await {
                Ok(()) => String::new(),
                Err(Error::Rejected { message, .. }) => message,
                Err(error) => return Err(error.into()),
            };
            let aborted = why.is_empty();
            continuing += usize::from(!aborted);
            let row = row![shard, if aborted { "being undone" } else { &why }];
            moves.push((object! { shard, aborted, why }, row));
        }
        output.print_list(["shard", "outcome"], moves)?;
        match continuing {
            0 => Ok(()),
            count => Err(CommandError::new(format!("{count} moves could not be undone"))),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::command::moves::PlannedMove;

    #[test]
    fn a_move_is_shown_with_its_nodes_and_why_it_is_stalled() {
        let info = v1::MoveInfo {
            replica: Some(PlannedMove { shard: 2, from: 1, to: 4 }.into()),
            stalled: "node 4 does not answer".to_owned(),
            ..v1::MoveInfo::default()
        };
        let shard = |shard| Shard { shard, ..Shard::default() };
        let (_, [.., unmoved]) = to_json_and_row(shard(1), std::slice::from_ref(&info));
        assert_eq!(unmoved, "");
        let (_, [.., moved]) = to_json_and_row(shard(2), &[info]);
        assert!(moved.contains("1 -> 4 waiting"), "{moved}");
        assert!(moved.contains("stalled: node 4 does not answer"), "{moved}");
    }
}
