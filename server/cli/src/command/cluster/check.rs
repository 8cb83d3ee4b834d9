//! `cluster check perf`: measures a cluster and names what slows it down.
//!
//! ```text
//!  each node in turn: syncs of its disk, round trips and clocks ─┐
//!  claims, look-ups, messages of temporary users ────────────────┼─▶ findings ─▶ table or JSON
//! ```

mod findings;

use std::time::Duration;

use clap::{Args, Subcommand};
use comfy_table::Table;
use serde::Serialize;
use switchboard_api::v1::{
    ProbeRequest, ProbeResponse, cluster_service_client::ClusterServiceClient, probe_response,
};
use switchboard_loadgen::{
    cluster_check::{CheckSpeed, CheckedLoad, check_load},
    options::seconds_between,
};
use switchboard_output::{CommandError, OutputFormat, object, row, table, wait_with_progress};
use switchboard_sdk::{Client, Credentials};
use tokio::time::timeout;

use self::findings::find_problems;
use crate::command::{
    bench::load_error,
    store_client::{StoreArgs, channel, wait_for_ctrl_c},
};

/// Longest duration of each kind of load. A longer load could fill the mailboxes of temporary
/// users.
const SECONDS_MAX: f64 = 30.0;
/// Timeout for probing one node: enough for 100 syncs of half a second each.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

/// Measure the performance of a cluster and find what slows it down
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard cluster check perf
  switchboard cluster check perf --full --seconds 10")]
pub(crate) enum CheckCommand {
    Perf(ClusterCheckPerfArgs),
}

/// Measure disks, network, clocks, and the speed of claims, look-ups and messages
///
/// Safe on a cluster in production: each node writes 4 KiB to its disk fifty times per second for
/// two seconds, and the load is limited by --rate. All data that the check stores is removed at the
/// end. With --full, the load is unlimited and slows down other clients.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster check perf                      about 25 seconds on three nodes
  switchboard cluster check perf --rate 5000
  switchboard cluster check perf --full --seconds 10  not in production
  switchboard cluster check perf --output json

Nodes must accept operator commands at the addresses that they advertise: with certificates, on
loopback, or with --insecure. docs/operations/monitor.md lists what is checked.")]
pub(crate) struct ClusterCheckPerfArgs {
    /// Items per second of each kind of load
    #[arg(long, value_name = "N", default_value_t = 500, conflicts_with = "full",
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Generate as much load as possible
    #[arg(long)]
    full: bool,
    /// How long to generate each kind of load, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value_t = 5.0, value_parser = seconds_between(0.1, SECONDS_MAX))]
    seconds: f64,
    #[command(flatten)]
    store: StoreArgs,
}

impl CheckCommand {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let CheckCommand::Perf(perf) = self;
        wait_with_progress("the measurements to end", perf.run(output)).await
    }
}

impl ClusterCheckPerfArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let speed = if self.full {
            CheckSpeed::Full
        } else {
            CheckSpeed::Rate { items_per_second: self.rate }
        };
        eprintln!(
            "measuring disks and network, then claims, look-ups and messages at {speed} for {} s \
             each",
            self.seconds
        );
        let nodes = probe_nodes(&client).await?;
        let duration = Duration::from_secs_f64(self.seconds);
        let load =
            check_load(&client, speed, duration, wait_for_ctrl_c()).await.map_err(load_error)?;
        let warnings = find_problems(&nodes, &load);
        let report = object! { nodes, load, warnings };
        output.print(&report, |report| {
            let tables =
                format!("{}\n{}", build_node_table(&report.nodes), build_load_table(&report.load));
            match report.warnings.as_slice() {
                [] => format!("{tables}\nno problems found"),
                warnings => format!("{tables}\nwarning: {}", warnings.join("\nwarning: ")),
            }
        })?;
        match report.nodes.iter().filter(|node| node.sync_ms.is_none()).count() {
            0 => Ok(()),
            count => Err(CommandError::new(format!("{count} nodes could not be measured"))),
        }
    }
}

fn build_node_table(nodes: &[ProbedNode]) -> Table {
    let mut table =
        table(["node", "sync p50, ms", "sync p99, ms", "round trip p50, ms", "clock offsets"]);
    for node in nodes {
        let ms = |value: Option<f64>| value.map_or_else(|| "?".to_owned(), |ms| format!("{ms:.2}"));
        let round_trips = node.peers.iter().map(|peer| match &peer.round_trip_ms {
            Some(round_trip) => format!("{}: {:.2}", peer.node_id, round_trip.p50),
            None => format!("{}: no answer", peer.node_id),
        });
        let peers = node.peers.iter().filter(|peer| peer.round_trip_ms.is_some());
        let clocks = peers.map(|peer| format!("{}: {:+} ms", peer.node_id, peer.clock_ahead_ms));
        table.add_row(row![
            node.node_id,
            ms(node.sync_ms.as_ref().map(|sync| sync.p50)),
            ms(node.sync_ms.as_ref().map(|sync| sync.p99)),
            round_trips.collect::<Vec<_>>().join(", "),
            clocks.collect::<Vec<_>>().join(", ")
        ]);
    }
    table
}

fn build_load_table(load: &[CheckedLoad]) -> Table {
    let mut table = table(["load", "per second", "p50, ms", "p99, ms", "refused"]);
    for load in load {
        table.add_row(row![
            load.what,
            format!("{:.0}", load.items_per_s),
            format!("{:.2}", load.p50_ms),
            format!("{:.2}", load.p99_ms),
            load.refused
        ]);
    }
    table
}

/// The measurements of one node.
#[derive(Debug, Default, Serialize)]
struct ProbedNode {
    node_id: u64,
    address: String,
    /// Why the node was not measured; empty if it was.
    fault: String,
    /// The time to write and sync 4 KiB.
    sync_ms: Option<ProbeQuantiles>,
    peers: Vec<ProbedPeer>,
}

/// The connection from one node to another.
#[derive(Debug, Default, Serialize)]
struct ProbedPeer {
    node_id: u64,
    /// `None` if there was no answer.
    round_trip_ms: Option<ProbeQuantiles>,
    clock_ahead_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
struct ProbeQuantiles {
    p50: f64,
    p99: f64,
    max: f64,
}

impl ProbeQuantiles {
    /// Computes the quantiles of `samples_us`. Returns `None` if there are no samples.
    fn new(samples_us: &[u32]) -> Option<ProbeQuantiles> {
        let mut sorted = samples_us.to_vec();
        sorted.sort_unstable();
        let at = |share: f64| {
            let index =
                ((sorted.len() as f64 * share) as usize).min(sorted.len().saturating_sub(1));
            sorted.get(index).map(|us| f64::from(*us) / 1e3)
        };
        Some(ProbeQuantiles { p50: at(0.5)?, p99: at(0.99)?, max: at(1.0)? })
    }
}

/// Probes all nodes, one after the other: nodes that share a disk would disturb each other.
async fn probe_nodes(client: &Client) -> Result<Vec<ProbedNode>, CommandError> {
    let nodes = client.list_nodes().await?;
    let mut probed = Vec::new();
    for info in nodes.into_iter().filter_map(|node| node.node) {
        let node_id = info.node_id;
        let address = info.address;
        probed.push(match probe(&address, client.credentials()).await {
            Ok(response) => ProbedNode::new(address, response),
            Err(fault) => ProbedNode { node_id, address, fault, ..ProbedNode::default() },
        });
    }
    Ok(probed)
}

async fn probe(address: &str, credentials: &Credentials) -> Result<ProbeResponse, String> {
    let probe = async {
        let channel =
            channel(address, credentials).await.map_err(|error| error.message().to_owned())?;
        let response = ClusterServiceClient::new(channel).probe(ProbeRequest::default()).await;
        response.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    };
    let response = timeout(PROBE_TIMEOUT, probe).await;
    response.unwrap_or_else(|_| Err(format!("no answer within {} s", PROBE_TIMEOUT.as_secs())))
}

impl ProbedNode {
    fn new(address: String, response: ProbeResponse) -> ProbedNode {
        let peer = |peer: probe_response::Peer| ProbedPeer {
            node_id: peer.node_id,
            round_trip_ms: ProbeQuantiles::new(&peer.round_trip_us),
            clock_ahead_ms: peer.clock_ahead_ms,
        };
        ProbedNode {
            node_id: response.node_id,
            address,
            fault: String::new(),
            sync_ms: ProbeQuantiles::new(&response.sync_us),
            peers: response.peers.into_iter().map(peer).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_in_milliseconds() {
        let quantiles = |p50, p99, max| Some(ProbeQuantiles { p50, p99, max });
        let us: Vec<u32> = (1..=100).rev().map(|ms| ms * 1_000).collect();
        assert_eq!(ProbeQuantiles::new(&us), quantiles(51.0, 100.0, 100.0));
        assert_eq!(ProbeQuantiles::new(&[7]), quantiles(0.007, 0.007, 0.007));
        assert_eq!(ProbeQuantiles::new(&[]), None);
    }
}
