//! `shard list|rebalance|plan|apply|move|abort|transfer-leader|compare|split`: the shards and their replicas.

mod compare;
mod list;
mod moves;
mod plan;
mod rebalance;
mod split;

use clap::{Args, Subcommand};
use switchboard_output::{CommandError, OutputFormat, row};

use super::moves::name_containing_shards;
use super::store_client::StoreArgs;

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
    List(list::ShardListArgs),
    Rebalance(rebalance::ShardRebalanceArgs),
    Plan(plan::ShardPlanArgs),
    Apply(plan::ShardApplyArgs),
    Move(moves::ShardMoveArgs),
    Abort(moves::ShardAbortArgs),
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
