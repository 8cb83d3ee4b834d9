//! `node drain ID`

use std::time::Instant;

use clap::Args;
use switchboard_api::v1::DrainNodeRequest;
use switchboard_output::{CommandError, OutputFormat, object, print_json_line, print_line, row};

use super::{count_replicas, print_obstacles};
use crate::command::moves::{MoveProgress, PlacementGoal};
use crate::command::store_client::StoreArgs;

/// Move all replicas of a node to other nodes, so that it can be removed
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard node drain 2                  start the drain and return
  switchboard node drain 2 --wait           show the moves until the node is empty
  switchboard node drain 2 --undo           keep the replicas that have not moved yet

The cluster serves requests during a drain. A drain is refused if the other nodes cannot take
the replicas: each replica of a shard needs its own node. No drain is needed for a restart: a
node that is stopped hands its leadership to others.")]
pub(crate) struct NodeDrainArgs {
    /// Id of the node
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Cancel the drain
    #[arg(long, conflicts_with = "wait")]
    undo: bool,
    /// Show the moves until the node is empty
    #[arg(long)]
    wait: bool,
    /// Move replicas although a target lacks memory or disk space, or one zone gets a majority
    #[arg(long, conflicts_with = "undo")]
    force: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl NodeDrainArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let started = Instant::now();
        let client = self.store.connect_to_majority().await?;
        let replicas = count_replicas(self.id, &client.shard_map().await?.placement);
        let request = DrainNodeRequest { node_id: self.id, undo: self.undo, force: self.force };
        let placement_version = client.drain_node_with(request).await?;
        let mut state = if self.undo { "active" } else { "draining" };
        let mut moved = None;
        let mut seconds = None;
        if self.wait {
            let mut progress = MoveProgress::new(&client, output, replicas).await;
            PlacementGoal::Drain(self.id).follow(&client, &mut progress).await?;
            moved = Some(replicas);
            seconds = Some(started.elapsed().as_secs_f64());
            state = "empty";
        } else {
            print_obstacles(&client).await;
        }
        let node_id = self.id;
        let placement_version_str = placement_version.to_string();
        let drained = object! {
            event: "end", node_id, state, placement_version, placement_version_str, moved, seconds,
        };
        if output == OutputFormat::Json {
            // With `--wait`, the output is JSON lines, and this object is the last line.
            return print_json_line(&drained);
        }
        let moved = moved.map_or_else(String::new, |moved| moved.to_string());
        let seconds = seconds.map_or_else(String::new, |s| format!("{s:.1}"));
        let row = row![node_id, state, moved, seconds];
        output.print_row(&drained, ["node", "state", "moved", "seconds"], row)?;
        print_line(&match state {
            "empty" => format!("`switchboard node remove {node_id}` removes the node permanently"),
            "draining" => format!("`switchboard node drain {node_id} --wait` shows the progress"),
            _ => "the node keeps its replicas; moves that have started are completed first"
                .to_owned(),
        })
    }
}
