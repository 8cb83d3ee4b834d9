//! `node list|add|remove|drain`: the store nodes of a cluster.

mod catch_up;
mod drain;
mod membership;

use clap::{Args, Subcommand};
use comfy_table::Table;
use serde_json::{Value, json};
use switchboard_api::v1::ShardInfo;
use switchboard_output::format::{format_bytes, format_minute, format_option};
use switchboard_output::{CommandError, OutputFormat, row, table};
use switchboard_process::telemetry;
use switchboard_sdk::Client;
use switchboard_store::view::{ClusterView, NodeView};

pub(super) use self::catch_up::ReplicaCatchUp;
use super::{cluster_poll::ClusterState, store_client::StoreArgs};

/// List, add, drain and remove store nodes
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard node list
  switchboard node add 4 10.0.0.4:7400 --zone rack-b
  switchboard node drain 2 --wait
  switchboard node remove 2")]
pub(crate) enum NodeCommand {
    List(NodeListArgs),
    Add(membership::NodeAddArgs),
    Remove(membership::NodeRemoveArgs),
    Drain(drain::NodeDrainArgs),
}

/// List the store nodes with their health, replicas and values
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard node list
  switchboard node list --store 10.0.0.2:7400 --output json")]
pub(crate) struct NodeListArgs {
    #[command(flatten)]
    store: StoreArgs,
}

impl NodeCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            NodeCommand::List(list) => {
                let client = list.store.connect_to_majority().await?;
                let view = ClusterState::fetch(&client).await?.into_view(None, Vec::new());
                let nodes = Vec::from_iter(view.nodes.iter().map(node_json));
                output.print(&nodes, |_| build_node_table(&view))
            }
            NodeCommand::Add(add) => add.run(output).await,
            NodeCommand::Remove(remove) => remove.run(output).await,
            NodeCommand::Drain(drain) => drain.run(output).await,
        }
    }
}

/// The number of replicas that the placement assigns to a node.
pub(super) fn count_replicas(node_id: u64, placement: &[ShardInfo]) -> usize {
    placement.iter().filter(|shard| shard.replica_node_ids.contains(&node_id)).count()
}

/// Says on standard error what the controller cannot do. The request itself has succeeded.
async fn print_obstacles(client: &Client) {
    for obstacle in client.placement_progress().await.unwrap_or_default().obstacles {
        telemetry::print(&format!("warning: {obstacle}"));
    }
}

/// The node's view, with the keys of `node list`. What a silent node would report itself is `null`.
pub(super) fn node_json(node: &NodeView) -> Value {
    let if_reachable = |value: Value| if node.reachable { value } else { Value::Null };
    let mut object = json!(node);
    object["node_id"] = node.node.into();
    object["disk_id"] = if_reachable(json!(node.report.disk_id));
    object["disk_almost_full"] = if_reachable(json!(node.disk_almost_full));
    object["leads"] = if_reachable(json!(node.leads));
    object["keys"] = json!(count_keys(node));
    object["messages"] = json!(count_messages(node));
    object["catch_ups"] =
        node.report.catch_ups.iter().map(|it| json!(ReplicaCatchUp::new(it))).collect();
    object
}

fn count_keys(node: &NodeView) -> Option<u64> {
    node.reachable.then(|| node.report.shards.iter().map(|shard| shard.values).sum())
}

fn count_messages(node: &NodeView) -> Option<u64> {
    node.reachable.then(|| node.report.shards.iter().map(|shard| shard.messages).sum())
}

pub(super) fn build_node_table(view: &ClusterView) -> Table {
    let has_messenger = view.store.has_messenger;
    let has_certificates = view.nodes.iter().any(|node| !node.certificates.is_empty());
    let mut columns =
        vec!["node", "address", "zone", "state", "version", "leads", "replicas", "keys"];
    columns.extend(has_messenger.then_some("messages"));
    columns.extend(["log", "up", "free disk", "memory"]);
    columns.extend(has_certificates.then_some("certificate ends"));
    let mut table = table(columns);
    for node in &view.nodes {
        let mut cells = Vec::from(row![
            node.node,
            node.address,
            node.zone,
            node.format_state(),
            format_option(node.version.as_ref()),
            format_option(node.reachable.then_some(node.leads)),
            node.replicas,
            format_option(count_keys(node)),
        ]);
        cells.extend(has_messenger.then(|| format_option(count_messages(node))));
        cells.push(format_option(node.log_bytes.map(|bytes| format!("{} MiB", bytes >> 20))));
        let last_seen = node.last_contact_ms.map(|ms| format!("until {}", format_minute(ms)));
        cells.push(format_option(
            node.uptime_ms.map(|ms| format!("{} s", ms / 1_000)).or(last_seen),
        ));
        cells.push(format_option(node.disk_free_bytes.map(format_bytes)));
        cells.push(format_option(node.memory_used_bytes.map(format_bytes)));
        let first_end = node.certificates.iter().map(|it| it.expires_at_ms).min();
        cells.extend(has_certificates.then(|| format_option(first_end.map(format_minute))));
        table.add_row(cells);
    }
    table
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::{NodeInfo, NodeState, StatusResponse, list_nodes_response};

    use super::*;

    fn view_of(node: &list_nodes_response::Node) -> ClusterView {
        let placement = vec![ShardInfo { replica_node_ids: vec![1, 2], ..Default::default() }];
        let cluster = ClusterState { nodes: vec![node.clone()], placement, ..Default::default() };
        cluster.into_view(None, Vec::new())
    }

    #[test]
    fn the_state_includes_the_fault() {
        let mut node = list_nodes_response::Node {
            state: NodeState::NodeDraining.into(),
            ..Default::default()
        };
        let format = |node: &list_nodes_response::Node| view_of(node).nodes[0].format_state();
        assert_eq!(format(&node), "draining, unreachable");
        node.status = Some(StatusResponse { disk_almost_full: true, ..Default::default() });
        assert_eq!(format(&node), "draining, disk almost full");
        node.status = Some(StatusResponse::default());
        assert_eq!(format(&node), "draining");
        node.returning = true;
        node.status = None;
        assert_eq!(format(&node), "draining, replicas of its lost disk are being removed");
    }

    #[test]
    fn an_unreachable_node_has_replicas_and_no_figures_of_its_own() {
        let node = Some(NodeInfo { node_id: 2, ..Default::default() });
        let view =
            view_of(&list_nodes_response::Node { node, last_contact_ms: 1, ..Default::default() });
        let json = node_json(&view.nodes[0]);
        assert_eq!((&json["replicas"], &json["log_bytes"]), (&1.into(), &Value::Null));
        let text = build_node_table(&view).to_string();
        assert!(text.contains(" - ") && !text.contains("0 MiB"), "{text}");
        assert!(text.contains("until 1970-01-01 00:00 UTC"), "{text}");
    }
}
