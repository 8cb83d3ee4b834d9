//! `cluster prepare|init|status|events|check|upgrade`

mod check;
mod prepare;
pub(crate) mod status;

use std::time::Duration;

use clap::{Args, Subcommand};
use futures::future::join_all;
use serde::Serialize;
use switchboard_api::v1::{
    self, ClusterEvent, ListEventsRequest, history_service_client::HistoryServiceClient,
};
use switchboard_output::{
    CommandError, OutputFormat, format::format_time, object, row, table, wait_and_explain,
};
use switchboard_sdk::{Client, Credentials};
use switchboard_store::{config::parse_peer, event_json};

use super::store_addresses::describe_obstacle;
use super::store_client::StoreArgs;
use crate::command::store_client::{CALL_TIMEOUT, channel};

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
  switchboard cluster events
  switchboard cluster check perf")]
pub(crate) enum ClusterCommand {
    Prepare(prepare::ClusterPrepareArgs),
    Init(ClusterInitArgs),
    Status(status::ClusterStatusArgs),
    Events(ClusterEventsArgs),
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

#[derive(Debug, Serialize)]
struct CreatedCluster {
    cluster_id: String,
    shards: u32,
    nodes: usize,
}

impl ClusterCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            ClusterCommand::Prepare(prepare) => prepare.run(output),
            ClusterCommand::Init(init) => init.run(output).await,
            ClusterCommand::Status(status) => status.run(output).await,
            ClusterCommand::Events(events) => events.run(output).await,
            ClusterCommand::Check(check) => check.run(output).await,
            ClusterCommand::Upgrade(upgrade) => upgrade.run(output).await,
        }
    }
}

impl ClusterInitArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.client(INIT_TIMEOUT)?;
        let credentials = client.credentials();
        if let Some(error) = self.store.find_wrong_port(credentials).await {
            return Err(error);
        }
        let nodes = self.peers.len();
        let peers = self.peers.clone();
        let request = v1::InitClusterRequest { peers, shards: self.shards.unwrap_or(0) };
        // The client keeps trying for a long time, because nodes may still be starting.
        let awaited = async { Some(self.describe_wait(credentials).await) };
        let created = wait_and_explain(awaited, client.init_cluster(request)).await?;
        for node in &created.unreachable_node_ids {
            switchboard_process::telemetry::print(&format!(
                "node {node} does not answer, and keeps its old address: when it runs again, use \
                 `switchboard node add {node} ADDRESS`"
            ));
        }
        let cluster_id = created.cluster_id;
        let shards = created.shards;
        let created = CreatedCluster { cluster_id, shards, nodes };
        let row = row![created.cluster_id, created.nodes, created.shards];
        output.print_row(&created, ["cluster", "nodes", "shards"], row)
    }

    /// Names the nodes that do not answer.
    async fn describe_wait(&self, credentials: &Credentials) -> String {
        let mut nodes = Vec::new();
        let store = self.store.first_address();
        if self.peers.iter().all(|peer| peer.address != store) {
            nodes.push(("the node in --store".to_owned(), store));
        }
        for peer in &self.peers {
            nodes.push((format!("node {}", peer.node_id), &peer.address));
        }
        let probes = nodes.iter().map(async |(name, address)| {
            Some(format!("{name}: {}", describe_obstacle(address, credentials).await?))
        });
        let awaited = Vec::from_iter(join_all(probes).await.into_iter().flatten());
        if awaited.is_empty() {
            return "the nodes, which must reach each other at the addresses in --peers".to_owned();
        }
        awaited.join("\nand for ")
    }
}

/// Switch the cluster to a newer data format, once every node supports it
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster upgrade --dry-run      show the change, and nodes that prevent it
  switchboard cluster upgrade                to the newest format that a node supports
  switchboard cluster upgrade --to 11 --output json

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
        let to_format = self.to.unwrap_or(0);
        let dry_run = self.dry_run;
        let request = v1::UpgradeRequest { to_format, dry_run };
        let response = client.upgrade(request).await?;
        let before = response.format_before;
        let active = response.format_active;
        let change = match (before == active, dry_run) {
            (true, _) => format!("format {active}, unchanged"),
            (false, true) => format!("format {before}, would become {active}"),
            (false, false) => format!("format {active}, was {before}"),
        };
        let mut table = table(["node", "address", "version", "supports", "cluster"]);
        let node = |formats: v1::NodeFormats| {
            let v1::NodeInfo { node_id, address } = formats.node.unwrap_or_default();
            let version = formats.version;
            let oldest = formats.format_oldest;
            let newest = formats.format_newest;
            let supported = format!("{oldest} to {newest}");
            table.add_row(row![node_id, address, version, supported, change]);
            object! { node_id, address, version, format_oldest: oldest, format_newest: newest }
        };
        let nodes: Vec<_> = response.nodes.into_iter().map(node).collect();
        let upgrade = object! { format_before: before, format_active: active, dry_run, nodes };
        output.print(&upgrade, |_| table)
    }
}

/// List the last thousand events of the cluster, the oldest first: elections, lost nodes, alarms,
/// and what operators have done; works without a majority
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster events
  switchboard cluster events --store 10.0.0.2:7400 --output json")]
pub(crate) struct ClusterEventsArgs {
    #[command(flatten)]
    store: StoreArgs,
}

impl ClusterEventsArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let events = list_events(&client, self.store.only_address()).await?;
        output.print(&Vec::from_iter(events.iter().map(event_json)), |_| {
            let mut table = table(["when", "node", "kind", "who", "event"]);
            for event in &events {
                let when = format_time(event.at_ms);
                table.add_row(row![when, event.node_id, event.kind, event.caller, describe(event)]);
            }
            table
        })
    }
}

/// Each node has its own list. So a node that the operator names is asked itself, and keeps all that it
/// has shown. The client would choose any node.
async fn list_events(
    client: &Client,
    address: Option<&str>,
) -> Result<Vec<ClusterEvent>, CommandError> {
    if let Some(address) = address
        && let Some(events) = ask_node(client, address).await
    {
        return Ok(events);
    }
    Ok(client.list_events().await?)
}

async fn ask_node(client: &Client, address: &str) -> Option<Vec<ClusterEvent>> {
    let mut history = HistoryServiceClient::new(channel(address, client.credentials()).await.ok()?);
    let response = history.list_events(ListEventsRequest::default());
    Some(tokio::time::timeout(CALL_TIMEOUT, response).await.ok()?.ok()?.into_inner().events)
}

fn describe(event: &ClusterEvent) -> String {
    let mut text = event.text.clone();
    if !event.error.is_empty() {
        text += &format!(" (failed: {})", event.error);
    }
    if event.count > 1 {
        text += &format!(" ({} times since {})", event.count, format_time(event.first_at_ms));
    }
    text
}
