//! `node add` and `node remove`

use clap::Args;
use switchboard_api::v1::NodeInfo;
use switchboard_output::{CommandError, OutputFormat, object, row, table};

use super::{count_replicas, print_obstacles};
use crate::command::moves::{MoveProgress, PlacementGoal};
use crate::command::store_client::StoreArgs;

/// Add a new store node to the cluster; `shard rebalance` then gives it replicas
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard node add 4 10.0.0.4:7400
  switchboard node add 4 10.0.0.4:7400 --zone rack-b
  switchboard node add 4 10.0.0.4:7400 --lost-disk --wait

The node must be running on an empty data directory: `switchboard store --data DIR --node-id 4`.
The id of a removed node cannot be used again. Replicas of a shard are placed in different zones
if possible.")]
pub(crate) struct NodeAddArgs {
    /// Id of the node, as passed to it by --node-id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Address that the node advertises, as host:port
    address: String,
    /// Failure domain of the node, such as a rack, a power supply or a data centre
    #[arg(long, value_name = "Z", default_value = "")]
    zone: String,
    /// Confirm that this member has lost its data and restarts with an empty directory
    #[arg(long)]
    lost_disk: bool,
    /// Show the moves until the node has its replicas back
    #[arg(long, requires = "lost_disk")]
    wait: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// Permanently remove a drained node from the cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard node drain 2 --wait && switchboard node remove 2

This command refuses to remove a node that still has replicas, because their shards would have
fewer copies. After the removal, stop the process of the node. Its data directory is then
useless, and its id cannot be used again.")]
pub(crate) struct NodeRemoveArgs {
    /// Id of the node
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    #[command(flatten)]
    store: StoreArgs,
}

impl NodeAddArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        // Adding a member again updates its address and zone.
        let map = client.shard_map().await?;
        let is_member = map.nodes.iter().any(|node| node.node_id == self.id);
        let state = if is_member { "updated" } else { "added" };
        let node = NodeInfo { node_id: self.id, address: self.address };
        let placement_version = client.add_node(node, &self.zone, self.lost_disk).await?;
        let replicas = count_replicas(self.id, &map.placement);
        if self.wait {
            // Progress goes to standard error, so that the result stays one JSON object.
            let mut progress = MoveProgress::new(&client, OutputFormat::Table, replicas).await;
            PlacementGoal::Readmission(self.id).follow(&client, &mut progress).await?;
        } else if self.lost_disk {
            print_obstacles(&client).await;
        }
        let next_step = if self.lost_disk && replicas > 0 && !self.wait {
            "\nthe node copies its replicas from other nodes; `switchboard shard list` shows the \
             progress"
        } else if replicas == 0 {
            "\nthe node has no replicas yet; `switchboard shard rebalance` gives it its share\n\
             if it replaces a failed node, run `switchboard node drain FAILED_ID --wait` instead"
        } else {
            ""
        };
        print_change(output, self.id, state, placement_version, next_step)
    }
}

impl NodeRemoveArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let placement_version = client.remove_node(self.id).await?;
        print_change(output, self.id, "removed", placement_version, "")
    }
}

fn print_change(
    output: OutputFormat,
    node_id: u64,
    state: &str,
    placement_version: u64,
    next_step: &str,
) -> Result<(), CommandError> {
    let placement_version_str = placement_version.to_string();
    output.print(&object! { node_id, state, placement_version, placement_version_str }, |_| {
        let mut table = table(["node", "state", "placement"]);
        table.add_row(row![node_id, state, placement_version]);
        format!("{table}{next_step}")
    })
}
