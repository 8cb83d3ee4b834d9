//! `shard compare [SHARD …]`

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use switchboard_api::v1::compare_replicas_response::{Outcome, Replica, Shard};
use switchboard_output::{CommandError, OutputFormat, object, row};

use crate::command::moves::name_containing_shards;
use crate::command::store_client::StoreArgs;

/// How long a comparison may take: every replica reads its whole state. This is repeated until all
/// replicas have read it at the same index.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(300);
/// The table shortens each hash to this many characters.
const HASH_CHARS_SHOWN: usize = 12;

/// Compare the replicas of each shard by a hash of their state; fails unless all are equal
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard compare
  switchboard shard compare 0 7 --output json

Every replica reads its whole state for this. The outcome is `unknown` if a replica is
unreachable, or if the shard is written to so often that its replicas are never at the same
index.")]
pub(crate) struct ShardCompareArgs {
    /// Shards to compare [default: all]
    shards: Vec<u32>,
    #[command(flatten)]
    store: StoreArgs,
}

impl ShardCompareArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_with_timeout(COMPARE_TIMEOUT).await?;
        let shards = client.compare_replicas(self.shards.clone()).await?;
        name_containing_shards(&client, &self.shards).await;
        let unequal = shards.iter().filter(|shard| shard.outcome() != Outcome::Equal).count();
        let columns = ["shard", "outcome", "replicas"];
        output.print_list(columns, shards.into_iter().map(to_json_and_row))?;
        match unequal {
            0 => Ok(()),
            count => Err(CommandError::new(format!(
                "{count} shards have replicas that differ or could not be compared"
            ))),
        }
    }
}

/// Formats a shard both as a JSON object and as a table row.
fn to_json_and_row(compared: Shard) -> (impl Serialize, [String; 3]) {
    let outcome = match compared.outcome() {
        Outcome::Equal => "equal",
        Outcome::Different => "different",
        Outcome::Unknown => "unknown",
    };
    let hashes: Vec<String> = compared.replicas.iter().map(format_replica).collect();
    let row = row![compared.shard, outcome, hashes.join("\n")];
    let replica = |Replica { node_id, unreachable, index, hash }: Replica| {
        object! { node_id, reachable: !unreachable, index, hash }
    };
    let replicas: Vec<_> = compared.replicas.into_iter().map(replica).collect();
    (object! { shard: compared.shard, outcome, replicas }, row)
}

fn format_replica(replica: &Replica) -> String {
    let Replica { node_id, unreachable, index, hash } = replica;
    if *unreachable {
        format!("{node_id} unreachable")
    } else {
        let hash: String = hash.chars().take(HASH_CHARS_SHOWN).collect();
        format!("{node_id}@{index} {hash}")
    }
}
