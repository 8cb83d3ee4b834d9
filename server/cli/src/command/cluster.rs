//! `cluster prepare|init|status|check|upgrade`

mod check;
mod prepare;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_api::v1;
use switchboard_output::{CommandError, OutputFormat, object, row, table, with_alarms};
use switchboard_store::{config::parse_peer, summary::StoreSummary};

use super::{
    gateway_ctl::{RegisteredProcess, list_processes},
    node::{NodeStatus, build_node_table, list_nodes},
    store_client::StoreArgs,
    store_figures::describe_store,
};

/// Timeout for creating a cluster. It is long, because members are added to one shard at a time.
const INIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Prepare or create a cluster of store nodes, check it, or upgrade its format
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard cluster prepare --out sessions \\
      --node 1=10.0.0.1 --node 2=10.0.0.2 --node 3=10.0.0.3
  switchboard cluster init --store 10.0.0.1:7400 \\
      --peers 1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400
  switchboard cluster status
  switchboard cluster check perf")]
pub(crate) enum ClusterCommand {
    Prepare(prepare::ClusterPrepareArgs),
    Init(ClusterInitArgs),
    Status(ClusterStatusArgs),
    #[command(subcommand)]
    Check(check::CheckCommand),
    Upgrade(ClusterUpgradeArgs),
}

/// Create a cluster of new store nodes, or give a cluster new addresses; repeat the command if it was interrupted
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster init --store 10.0.0.1:7400 \\
      --peers 1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400
  switchboard cluster init \\
      --peers 1=127.0.0.1:7400,2=127.0.0.1:7500,3=127.0.0.1:7600 --shards 4

Each node must be running as `switchboard store --data DIR --node-id N` with its own N. The node
given by --store must be one of the peers.

If the nodes already form a cluster, the command tells them their new addresses, and changes
nothing else. A majority of the nodes must answer.")]
pub(crate) struct ClusterInitArgs {
    /// All members as ID=HOST:PORT, each with the address that it advertises
    #[arg(
        long,
        value_name = "1=A,2=A,3=A",
        value_delimiter = ',',
        required = true,
        value_parser = parse_peer
    )]
    peers: Vec<v1::NodeInfo>,
    /// Number of shards: a power of two that can only be raised later [default: the setting of the
    /// node given by --store, or else 1]
    #[arg(long, value_name = "N")]
    shards: Option<u32>,
    #[command(flatten)]
    store: StoreArgs,
}

/// Show how many nodes may fail, the figures of the store, all nodes, and the problems that an
/// operator must correct; fails if a node is unreachable or a shard has no leader
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster status
  switchboard cluster status --store 10.0.0.2:7400 --output json")]
pub(crate) struct ClusterStatusArgs {
    #[command(flatten)]
    store: StoreArgs,
}

#[derive(Debug, Serialize)]
struct CreatedCluster {
    cluster_id: String,
    shards: u32,
    nodes: usize,
}

#[derive(Debug, Serialize)]
struct ClusterStatus {
    #[serde(flatten)]
    store: StoreSummary,
    shards: usize,
    shards_without_leader: Vec<u32>,
    nodes_unreachable: Vec<u64>,
    nodes: Vec<NodeStatus>,
    /// Problems that an operator must correct, each with the name of its process.
    alarms: Vec<String>,
}

impl ClusterCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            ClusterCommand::Prepare(prepare) => prepare.run(output),
            ClusterCommand::Init(init) => init.run(output).await,
            ClusterCommand::Status(status) => status.run(output).await,
            ClusterCommand::Check(check) => check.run(output).await,
            ClusterCommand::Upgrade(upgrade) => upgrade.run(output).await,
        }
    }
}

impl ClusterInitArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.client(INIT_TIMEOUT)?;
        let peers = self.peers;
        let nodes = peers.len();
        let request = v1::InitClusterRequest { peers, shards: self.shards.unwrap_or(0) };
        let mut init = std::pin::pin!(client.init_cluster(request));
        let created = tokio::select! {
            created = &mut init => created?,
            // The client keeps trying for a long time, because the node may still be starting.
            () = self.store.warn_if_unreachable() => init.await?,
        };
        for node in &created.unreachable_node_ids {
            switchboard_process::telemetry::print(&format!(
                "node {node} does not answer, and keeps its old address: when it runs again, use \
                 `switchboard node add {node} ADDRESS`"
            ));
        }
        let (cluster_id, shards) = (created.cluster_id, created.shards);
        let created = CreatedCluster { cluster_id, shards, nodes };
        let row = row![created.cluster_id, created.nodes, created.shards];
        output.print_row(&created, ["cluster", "nodes", "shards"], row)
    }
}

impl ClusterStatusArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let (nodes, store) = list_nodes(&client).await?;
        let shards = client.list_shards().await?;
        let leaderless = shards.iter().filter(|shard| shard.leader_node_id == 0);
        let unreachable = nodes.iter().filter(|node| !node.reachable);
        let of_node = |node: &NodeStatus| {
            let id = node.node_id;
            node.alarms.iter().map(move |alarm| format!("node {id}: {alarm}")).collect::<Vec<_>>()
        };
        // Gateways and chats cannot be listed while the meta group has no leader.
        let processes = list_processes(&client, false).await.unwrap_or_default();
        let of_processes = processes.iter().flat_map(RegisteredProcess::format_alarms);
        let status = ClusterStatus {
            store,
            shards: shards.len(),
            shards_without_leader: leaderless.map(|shard| shard.shard).collect(),
            nodes_unreachable: unreachable.map(|node| node.node_id).collect(),
            alarms: nodes.iter().flat_map(of_node).chain(of_processes).collect(),
            nodes,
        };
        output.print(&status, |status| {
            let table = build_node_table(&status.nodes, status.store.has_messenger);
            let nodes = with_alarms(&table, status.alarms.iter().cloned());
            let text = format!("{}\n{nodes}", describe_store(&status.store));
            let catch_ups = status.nodes.iter().flat_map(|node| &node.catch_ups);
            catch_ups.fold(text, |text, catch_up| format!("{text}\n{catch_up}"))
        })?;
        match status.faults().as_slice() {
            [] => Ok(()),
            faults => Err(CommandError::new(format!("cluster degraded: {}", faults.join("; ")))),
        }
    }
}

impl ClusterStatus {
    fn faults(&self) -> Vec<String> {
        let (nodes, shards) = (&self.nodes_unreachable, &self.shards_without_leader);
        let unreachable = (!nodes.is_empty()).then(|| format!("unreachable nodes: {nodes:?}"));
        let leaderless =
            (!shards.is_empty()).then(|| format!("shards without a leader: {shards:?}"));
        [unreachable, leaderless].into_iter().flatten().collect()
    }
}

/// Switch the cluster to a newer data format, once every node supports it
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster upgrade --dry-run      show the change, and nodes that prevent it
  switchboard cluster upgrade                to the newest format that a node supports
  switchboard cluster upgrade --to 2 --output json

Run this after every node has been restarted with the new release. An upgrade is final: nodes of
an older release then refuse to start.")]
pub(crate) struct ClusterUpgradeArgs {
    /// Format to switch to [default: the newest that at least one node supports]
    #[arg(long, value_name = "N")]
    to: Option<u32>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl ClusterUpgradeArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let (to_format, dry_run) = (self.to.unwrap_or(0), self.dry_run);
        let request = v1::UpgradeRequest { to_format, dry_run };
        let response = client.upgrade(request).await?;
        let (before, active) = (response.format_before, response.format_active);
        let change = match (before == active, dry_run) {
            (true, _) => format!("format {active}, unchanged"),
            (false, true) => format!("format {before}, would become {active}"),
            (false, false) => format!("format {active}, was {before}"),
        };
        let mut table = table(["node", "address", "version", "supports", "cluster"]);
        let node = |formats: v1::NodeFormats| {
            let v1::NodeInfo { node_id, address } = formats.node.unwrap_or_default();
            let (version, oldest, newest) =
                (formats.version, formats.format_oldest, formats.format_newest);
            let supported = format!("{oldest} to {newest}");
            table.add_row(row![node_id, address, version, supported, change]);
            object! { node_id, address, version, format_oldest: oldest, format_newest: newest }
        };
        let nodes: Vec<_> = response.nodes.into_iter().map(node).collect();
        let upgrade = object! { format_before: before, format_active: active, dry_run, nodes };
        output.print(&upgrade, |_| table)
    }
}
