//! `node list|add|remove|drain`: the store nodes of a cluster.

mod drain;

use std::{fmt, slice, time::Duration};

use clap::{Args, Subcommand};
use comfy_table::Table;
use serde::Serialize;
use serde_json::{Value, json};
use switchboard_api::v1::{
    CatchUpStatus, NodeInfo, PlanRebalanceRequest, PlanRebalanceResponse, catch_up_status::Phase,
};
use switchboard_output::{
    CommandError, OutputFormat,
    format::{format_bytes, format_minute, format_option},
    object, row, table, wait_and_explain,
};
use switchboard_store::view::{ClusterView, NodeView};
use tokio::time::timeout;

use super::store_addresses::{append_obstacles, parse_store_address};
use super::{cluster_poll::ClusterState, store_client::StoreArgs};
use crate::command::moves::{MoveProgress, PlacementGoal, count_replicas, print_obstacles};

/// How long `node add` waits for the plan on which its advice rests.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(5);

/// List, add, drain and remove store nodes
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard node list
  switchboard node add 4 10.0.0.4:7400 --zone rack-b
  switchboard node drain 2 --wait
  switchboard node remove 2")]
pub(crate) enum NodeCommand {
    List(NodeListArgs),
    Add(NodeAddArgs),
    Remove(NodeRemoveArgs),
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
    #[arg(value_parser = parse_node_id)]
    id: u64,
    /// Address that the node advertises, as host:port
    #[arg(value_parser = parse_store_address)]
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

fn parse_node_id(text: &str) -> Result<u64, String> {
    let id = text.parse().ok().filter(|id| *id > 0);
    id.ok_or_else(|| "must be a number above 0, as in `node add 4 10.0.0.4:7400`".to_owned())
}

impl NodeAddArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        // Adding a member again updates its address and zone.
        let map = client.shard_map().await?;
        let is_member = map.nodes.iter().any(|node| node.node_id == self.id);
        let state = if is_member { "updated" } else { "added" };
        let node = NodeInfo { node_id: self.id, address: self.address.clone() };
        let awaited = async {
            let name = format!("node {}", self.id);
            Some(
                append_obstacles(&name, slice::from_ref(&self.address), client.credentials()).await,
            )
        };
        let addition = client.add_node(node, &self.zone, self.lost_disk);
        let placement_version = wait_and_explain(awaited, addition).await?;
        let replicas = count_replicas(self.id, &map.placement);
        if self.wait {
            // Progress goes to standard error, so that the result stays one JSON object.
            let mut progress = MoveProgress::new(&client, OutputFormat::Table, replicas).await;
            PlacementGoal::Readmission(self.id).follow(&client, &mut progress).await?;
        } else if self.lost_disk {
            print_obstacles(&client).await;
        }
        let remarks = if !self.lost_disk || replicas == 0 {
            let request = PlanRebalanceRequest::default();
            let plan = timeout(ADVICE_TIMEOUT, client.plan_rebalance(request)).await;
            advise_on_node(self.id, replicas, plan.ok().and_then(Result::ok))
        } else if self.wait {
            Vec::new()
        } else {
            let remark = "the node copies its replicas from other nodes; `switchboard shard list` \
                          shows the progress";
            vec![remark.to_owned()]
        };
        print_change(output, self.id, state, placement_version, &remarks)
    }
}

/// Says whether a rebalance would help, once a node has been added or has got another zone.
fn advise_on_node(
    node_id: u64,
    replicas: usize,
    plan: Option<PlanRebalanceResponse>,
) -> Vec<String> {
    let is_known = plan.as_ref().is_some_and(|plan| plan.obstacles.is_empty());
    let plan = plan.unwrap_or_default();
    let mut moves = plan.moves.iter().chain(&plan.later_moves);
    let advice = if replicas > 0 {
        if plan.moves.is_empty() {
            return Vec::new();
        }
        "`switchboard shard rebalance` would move replicas to better places"
    } else if !is_known || moves.any(|it| it.to_node_id == node_id) {
        "the node has no replicas yet; `switchboard shard rebalance` gives it its share"
    } else {
        "the node has no replicas, and `switchboard shard rebalance` would give it none"
    };
    let mut lines = vec![advice.to_owned()];
    lines.extend(plan.remarks);
    lines.extend(Some(plan.split_advice).filter(|advice| !advice.is_empty()));
    if replicas == 0 {
        let replacement =
            "if it replaces a failed node, run `switchboard node drain FAILED_ID --wait` instead";
        lines.push(replacement.to_owned());
    }
    lines
}

impl NodeRemoveArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let placement_version = client.remove_node(self.id).await?;
        print_change(output, self.id, "removed", placement_version, &[])
    }
}

fn print_change(
    output: OutputFormat,
    node_id: u64,
    state: &str,
    placement_version: u64,
    remarks: &[String],
) -> Result<(), CommandError> {
    let placement_version_str = placement_version.to_string();
    let change = object! { node_id, state, placement_version, placement_version_str, remarks };
    output.print(&change, |_| {
        let mut table = table(["node", "state", "placement"]);
        table.add_row(row![node_id, state, placement_version]);
        [&[table.to_string()], remarks].concat().join("\n")
    })
}

#[derive(Debug, Serialize)]
pub(crate) struct ReplicaCatchUp {
    node_id: u64,
    /// `None` for the meta group.
    shard: Option<u32>,
    phase: String,
    snapshot_bytes: u64,
    sent_bytes: u64,
    entries_behind: u64,
    #[serde(skip)]
    activity: String,
}

impl ReplicaCatchUp {
    pub(crate) fn new(status: &CatchUpStatus) -> Self {
        let CatchUpStatus { node_id, shard, snapshot_bytes, sent_bytes, entries_behind, .. } =
            *status;
        let size = snapshot_bytes.div_ceil(1 << 20);
        let sent = sent_bytes >> 20;
        let activity = match status.phase() {
            // The leader keeps no snapshot for a node that has refused it.
            Phase::Export if snapshot_bytes == 0 => "it waits for a snapshot".to_owned(),
            Phase::Export => format!("its leader writes a snapshot, {size} MiB so far"),
            Phase::Transfer => format!("{sent} of {size} MiB of a snapshot are sent"),
            Phase::Install => format!("it installs a snapshot of {size} MiB"),
            Phase::Log => format!("{entries_behind} entries are left"),
        };
        let phase = status.phase().as_str_name().to_lowercase();
        Self { node_id, shard, phase, snapshot_bytes, sent_bytes, entries_behind, activity }
    }
}

impl fmt::Display for ReplicaCatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = self.shard.map_or("the meta group".to_owned(), |it| format!("shard {it}"));
        write!(f, "node {} catches up on {group}: {}", self.node_id, self.activity)
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::{
        NodeState, ReplicaMove, ShardInfo, StatusResponse, list_nodes_response,
    };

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

    #[test]
    fn a_rebalance_is_advised_unless_its_plan_leaves_the_node_out() {
        let plan_for = |to_node_id| PlanRebalanceResponse {
            moves: vec![ReplicaMove { shard: 0, from_node_id: 1, to_node_id }],
            remarks: vec!["the room rises".to_owned()],
            ..Default::default()
        };
        let advise = |replicas, plan| advise_on_node(4, replicas, plan).join("\n");
        assert!(advise(0, Some(plan_for(4))).contains("gives it its share\nthe room rises"));
        assert!(advise(0, Some(plan_for(5))).contains("would give it none"));
        assert!(advise(0, None).contains("gives it its share"));
        assert!(advise(2, Some(plan_for(5))).contains("better places"));
        assert_eq!(advise(2, Some(PlanRebalanceResponse::default())), "");
    }

    #[test]
    fn a_transfer_is_shown_in_mebibytes() {
        let status = CatchUpStatus {
            shard: Some(0),
            node_id: 3,
            phase: Phase::Transfer.into(),
            snapshot_bytes: 40 << 20,
            sent_bytes: 7 << 20,
            entries_behind: 900,
        };
        let text = ReplicaCatchUp::new(&status).to_string();
        assert_eq!(text, "node 3 catches up on shard 0: 7 of 40 MiB of a snapshot are sent");
    }

    #[test]
    fn a_refused_snapshot_is_not_shown_as_being_written() {
        let status = CatchUpStatus { node_id: 3, phase: Phase::Export.into(), ..<_>::default() };
        let text = ReplicaCatchUp::new(&status).to_string();
        assert_eq!(text, "node 3 catches up on the meta group: it waits for a snapshot");
    }
}
