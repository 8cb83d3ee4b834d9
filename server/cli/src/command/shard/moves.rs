//! `shard move` and `shard abort`

use clap::Args;
use switchboard_output::{CommandError, OutputFormat, object, row};
use switchboard_sdk::Error;

use super::plan::execute_moves;
use crate::command::moves::PlannedMove;
use crate::command::store_client::StoreArgs;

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
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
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
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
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
