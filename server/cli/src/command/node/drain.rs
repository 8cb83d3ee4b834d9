//! `node drain`: empties nodes, so that they can be removed.

use std::{collections::BTreeSet, time::Instant};

use clap::Args;
use switchboard_api::v1::{DrainNodeRequest, DrainNodesRequest};
use switchboard_output::{
    CommandError, OutputFormat, object, print_json_line, print_line, row, table,
};
use switchboard_sdk::{Client, Error};

use crate::command::moves::{
    MoveProgress, PlacementGoal, count_replicas, join_ids, print_obstacles,
};
use crate::command::store_client::StoreArgs;

/// Move all replicas of one or more nodes to other nodes, so that they can be removed
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard node drain 2                  start the drain and return
  switchboard node drain 2 --wait           show the moves until the node is empty
  switchboard node drain 6 7 8 --wait       move no replica from one of these to another
  switchboard node drain 2 --undo           keep the replicas that have not moved yet

The cluster serves requests during a drain. A drain is refused if the other nodes cannot take
the replicas: each replica of a shard needs its own node. No drain is needed for a restart: a
node that is stopped hands its leadership to others.")]
pub(crate) struct NodeDrainArgs {
    /// Ids of the nodes
    #[arg(
        value_name = "ID",
        required = true,
        value_delimiter = ',',
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    ids: Vec<u64>,
    /// Cancel the drain
    #[arg(long, conflicts_with = "wait")]
    undo: bool,
    /// Show the moves until the nodes are empty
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
        let nodes = Vec::from_iter(BTreeSet::from_iter(self.ids.iter().copied()));
        let client = self.store.connect_to_majority().await?;
        let placement = client.shard_map().await?.placement;
        let placement_version = self.mark_nodes(&client, &nodes).await?;
        let mut state = if self.undo { "active" } else { "draining" };
        let mut seconds = None;
        if self.wait {
            let replicas = nodes.iter().map(|node| count_replicas(*node, &placement)).sum();
            let mut progress = MoveProgress::new(&client, output, replicas).await;
            PlacementGoal::Drain(&nodes).follow(&client, &mut progress).await?;
            seconds = Some(started.elapsed().as_secs_f64());
            state = "empty";
        } else {
            print_obstacles(&client).await;
        }

        let mut table = table(["node", "state", "moved", "seconds"]);
        for &node_id in &nodes {
            let moved = self.wait.then(|| count_replicas(node_id, &placement));
            if output == OutputFormat::Json {
                // The output is JSON lines, and ends with one such object for each node.
                let placement_version_str = placement_version.to_string();
                print_json_line(&object! {
                    event: "end", node_id, state, placement_version, placement_version_str, moved,
                    seconds,
                })?;
            }
            let moved = moved.map_or_else(String::new, |moved| moved.to_string());
            let seconds = seconds.map_or_else(String::new, |s| format!("{s:.1}"));
            table.add_row(row![node_id, state, moved, seconds]);
        }
        match output {
            OutputFormat::Json => Ok(()),
            OutputFormat::Table => print_line(&format!("{table}\n{}", self.name_next_step(&nodes))),
        }
    }

    /// Returns the new placement version.
    async fn mark_nodes(&self, client: &Client, nodes: &[u64]) -> Result<u64, Error> {
        let Self { undo, force, .. } = *self;
        if let [node_id] = *nodes {
            let request = DrainNodeRequest { node_id, undo, force, ..Default::default() };
            return client.drain_node(request).await;
        }
        let node_ids = nodes.to_vec();
        client.drain_nodes(DrainNodesRequest { node_ids, undo, force, ..Default::default() }).await
    }

    fn name_next_step(&self, nodes: &[u64]) -> String {
        match nodes {
            [_] if self.undo => {
                "the node keeps its replicas; moves that have started are completed first"
                    .to_owned()
            }
            _ if self.undo => {
                "the nodes keep their replicas; moves that have started are completed first"
                    .to_owned()
            }
            [node] if self.wait => {
                format!("`switchboard node remove {node}` removes the node permanently")
            }
            _ if self.wait => "`switchboard node remove ID` removes a node permanently".to_owned(),
            _ => format!("`switchboard node drain {} --wait` shows the progress", join_ids(nodes)),
        }
    }
}
