//! `cluster check perf`: measures a cluster and names what slows it down.
//!
//! ```text
//!  each node in turn: syncs of its disk, round trips and clocks ─┐
//!  claims, look-ups, messages of temporary users ────────────────┼─▶ findings ─▶ table or JSON
//! ```

mod findings;
mod probe;

use std::time::Duration;

use clap::{Args, Subcommand};
use comfy_table::Table;
use switchboard_loadgen::cluster_check::{CheckSpeed, CheckedLoad, check_load};
use switchboard_loadgen::options::seconds_between;
use switchboard_output::{CommandError, OutputFormat, object, row, table};

use self::findings::find_problems;
use self::probe::{ProbedNode, probe_nodes};
use crate::command::bench::load_error;
use crate::command::store_client::{StoreArgs, wait_for_ctrl_c};

/// Longest duration of each kind of load. A longer load could fill the mailboxes of temporary
/// users.
const SECONDS_MAX: f64 = 30.0;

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
loopback, or with --insecure. docs/operations/inspect.md lists what is checked.")]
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
        perf.run(output).await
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
