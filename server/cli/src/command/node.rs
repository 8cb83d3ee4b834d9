//! `node list|add|remove|drain`: the store nodes of a cluster.

mod catch_up;
mod drain;
mod membership;

use clap::{Args, Subcommand};
use comfy_table::Table;
use serde::Serialize;
use switchboard_api::v1::{NodeState, ShardInfo, StatusResponse, list_nodes_response};
use switchboard_output::format::format_option;
use switchboard_output::{CommandError, OutputFormat, row, table};
use switchboard_sdk::Client;
use switchboard_store::summary::{StoreSummary, find_node_fault};

use super::store_client::StoreArgs;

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

/// A node of the cluster. Figures that the node reports itself are `None` if it does not answer.
#[derive(Debug, Serialize)]
pub(super) struct NodeStatus {
    pub(super) node_id: u64,
    address: String,
    pub(super) reachable: bool,
    /// `active`, `draining` or `removed`.
    state: &'static str,
    /// Why the cluster cannot rely on the node.
    fault: Option<&'static str>,
    /// Whether the node lost its disk and the cluster is still removing its old replicas.
    returning: bool,
    /// Whether the node votes in the meta group.
    meta_voter: bool,
    /// May be empty.
    zone: String,
    version: Option<String>,
    disk_id: Option<String>,
    /// Whether only the reserved disk space is left.
    disk_almost_full: Option<bool>,
    uptime_ms: Option<u64>,
    /// Number of replicas according to the placement.
    pub(super) replicas: usize,
    leads: Option<usize>,
    keys: Option<u64>,
    messages: Option<u64>,
    log_bytes: Option<u64>,
    /// Problems of the node that an operator must correct.
    pub(super) alarms: Vec<String>,
    /// The replicas on other nodes that catch up with a leader on this one.
    pub(super) catch_ups: Vec<catch_up::ReplicaCatchUp>,
}

impl NodeCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            NodeCommand::List(list) => {
                let client = list.store.connect_to_majority().await?;
                let (nodes, store) = list_nodes(&client).await?;
                output.print(&nodes, |nodes| build_node_table(nodes, store.has_messenger))
            }
            NodeCommand::Add(add) => add.run(output).await,
            NodeCommand::Remove(remove) => remove.run(output).await,
            NodeCommand::Drain(drain) => drain.run(output).await,
        }
    }
}

pub(super) async fn list_nodes(
    client: &Client,
) -> Result<(Vec<NodeStatus>, StoreSummary), CommandError> {
    let responses = tokio::try_join!(client.list_nodes(), client.shard_map());
    let (nodes, map) = responses?;
    let store = StoreSummary::new(&nodes, &map.placement);
    Ok((nodes.into_iter().map(|node| NodeStatus::new(node, &map.placement)).collect(), store))
}

/// The number of replicas that the placement assigns to a node.
pub(super) fn count_replicas(node_id: u64, placement: &[ShardInfo]) -> usize {
    placement.iter().filter(|shard| shard.replica_node_ids.contains(&node_id)).count()
}

impl NodeStatus {
    fn new(node: list_nodes_response::Node, placement: &[ShardInfo]) -> NodeStatus {
        let state = state_name(node.state());
        let fault = find_node_fault(&node);
        let (info, status) = (node.node.unwrap_or_default(), node.status);
        let status = status.as_ref();
        let leads = |status: &StatusResponse| {
            status.shards.iter().filter(|shard| shard.leader_node_id == info.node_id).count()
        };
        let messages =
            |status: &StatusResponse| status.shards.iter().map(|shard| shard.messages).sum();
        NodeStatus {
            node_id: info.node_id,
            reachable: status.is_some(),
            state,
            fault,
            returning: node.returning,
            meta_voter: node.meta_voter,
            zone: node.zone,
            leads: status.map(leads),
            replicas: count_replicas(info.node_id, placement),
            keys: status.map(|status| status.shards.iter().map(|shard| shard.values).sum()),
            messages: status.map(messages),
            version: status.map(|status| status.version.clone()),
            disk_id: status.map(|status| status.disk_id.clone()),
            disk_almost_full: status.map(|status| status.disk_almost_full),
            uptime_ms: status.map(|status| status.uptime_ms),
            log_bytes: status.map(|status| status.log_bytes),
            alarms: status.map(|status| status.alarms.clone()).unwrap_or_default(),
            catch_ups: status
                .iter()
                .flat_map(|it| &it.catch_ups)
                .map(catch_up::ReplicaCatchUp::new)
                .collect(),
            address: info.address,
        }
    }

    fn format_state(&self) -> String {
        format_state(self.state, self.fault)
    }
}

pub(super) fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::NodeActive => "active",
        NodeState::NodeDraining => "draining",
        NodeState::NodeRemoved => "removed",
    }
}

/// The state of a node, followed by its fault.
pub(super) fn format_state(state: &str, fault: Option<&str>) -> String {
    fault.map_or_else(|| state.to_owned(), |fault| format!("{state}, {fault}"))
}

pub(super) fn build_node_table(nodes: &[NodeStatus], has_messenger: bool) -> Table {
    let mut columns =
        vec!["node", "address", "zone", "state", "version", "leads", "replicas", "keys"];
    columns.extend(has_messenger.then_some("messages"));
    columns.extend(["log", "up"]);
    let mut table = table(columns);
    for node in nodes {
        let mut cells = Vec::from(row![
            node.node_id,
            node.address,
            node.zone,
            node.format_state(),
            format_option(node.version.as_ref()),
            format_option(node.leads),
            node.replicas,
            format_option(node.keys),
        ]);
        cells.extend(has_messenger.then(|| format_option(node.messages)));
        cells.push(format_option(node.log_bytes.map(|bytes| format!("{} MiB", bytes >> 20))));
        cells.push(format_option(node.uptime_ms.map(|ms| format!("{} s", ms / 1_000))));
        table.add_row(cells);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_includes_the_fault() {
        let mut node = list_nodes_response::Node {
            state: NodeState::NodeDraining.into(),
            ..Default::default()
        };
        let format =
            |node: &list_nodes_response::Node| NodeStatus::new(node.clone(), &[]).format_state();
        assert_eq!(format(&node), "draining, unreachable");
        node.status = Some(StatusResponse { disk_almost_full: true, ..Default::default() });
        assert_eq!(format(&node), "draining, disk almost full");
        node.status = Some(StatusResponse::default());
        assert_eq!(format(&node), "draining");
        (node.returning, node.status) = (true, None);
        assert_eq!(format(&node), "draining, replicas of its lost disk are being removed");
    }

    #[test]
    fn an_unreachable_node_has_replicas_and_no_figures_of_its_own() {
        let info = Some(switchboard_api::v1::NodeInfo { node_id: 2, ..Default::default() });
        let node = list_nodes_response::Node { node: info, ..Default::default() };
        let shard = ShardInfo { replica_node_ids: vec![1, 2], ..Default::default() };
        let unreachable = NodeStatus::new(node, &[shard]);
        assert_eq!((unreachable.replicas, unreachable.log_bytes), (1, None));
        let text = build_node_table(&[unreachable], true).to_string();
        assert!(text.contains(" - ") && !text.contains("0 MiB"), "{text}");
    }
}
