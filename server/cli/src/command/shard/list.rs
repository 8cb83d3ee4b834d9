//! `shard list`

use clap::Args;
use serde::Serialize;
use switchboard_api::v1;
use switchboard_api::v1::list_shards_response::{Replica, Shard};
use switchboard_output::format::format_node;
use switchboard_output::{CommandError, OutputFormat, object, row};

use crate::command::moves::MoveStatus;
use crate::command::store_client::StoreArgs;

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
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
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
