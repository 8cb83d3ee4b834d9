//! `bench enqueue`, `bench locate` and `bench claim`: calls to the store.

use clap::Args;
use switchboard_loadgen::bench::{
    BatchOptions, StoreConnection, bench_claim, bench_enqueue, bench_locate,
    bench_locate_in_directory,
};
use switchboard_loadgen::options::MessageShape;
use switchboard_output::{CommandError, OutputFormat};
use switchboard_sdk::Client;

use super::args::LoadArgs;
use super::load_error;
use crate::command::session::ReadConsistency;
use crate::command::store_client::StoreArgs;

/// The options of all benchmarks that call the store.
#[derive(Debug, Args)]
pub(super) struct StoreLoadArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    pub(super) load: LoadArgs,
    #[command(flatten)]
    batch: BatchOptions,
}

impl StoreLoadArgs {
    /// Connects to the store. If `unary` is set, all connections go to one node of `--store`.
    async fn connect(&self, unary: bool) -> Result<Vec<StoreConnection>, CommandError> {
        let mut connections = Vec::new();
        for _ in 0..self.batch.connections {
            connections.push(if unary {
                StoreConnection::Unary(self.store.member_channel().await?.0)
            } else {
                StoreConnection::Stream(self.store.connect().await?)
            });
        }
        Ok(connections)
    }

    async fn connect_clients(&self) -> Result<Vec<Client>, CommandError> {
        let mut clients = Vec::new();
        for _ in 0..self.batch.connections {
            clients.push(self.store.connect().await?);
        }
        Ok(clients)
    }
}

/// Enqueue messages at a fixed rate or as fast as possible, and report throughput and latency
///
/// A message counts when the store has answered OK, that is, when it is durable on a majority. Each
/// call is a batch of messages to random users. No device fetches the messages, so they expire.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench enqueue
  switchboard bench enqueue --batch 1 --in-flight 1 --connections 1
  switchboard bench enqueue --rate 50000 --seconds 30 --output json
  switchboard bench enqueue --store 10.0.0.1:7400,10.0.0.2:7400 \\
      --size 1024 --json report.json")]
pub(crate) struct BenchEnqueueArgs {
    #[command(flatten)]
    pub(super) args: StoreLoadArgs,
    #[command(flatten)]
    messages: MessageShape,
    /// Send each batch as a unary call to the first node of --store, instead of over streams to the
    /// leaders
    #[arg(long)]
    unary: bool,
}

impl BenchEnqueueArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let StoreLoadArgs { store, load, batch } = &self.args;
        let plan = load.plan(&store.connect().await?, &[]).await;
        let connections = self.args.connect(self.unary).await?;
        let report = bench_enqueue(connections, *batch, self.messages, &plan).await;
        load.write_and_print_report(output, &report)
    }
}

/// Look up users at a fixed rate or as fast as possible, and report throughput and latency
///
/// Registers as a gateway without devices, and claims a session for each user. Then looks up random
/// users; a look-up counts if it finds the session. Deregisters at the end, which ends all of these
/// sessions.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench locate
  switchboard bench locate --read linearizable --batch 16
  switchboard bench locate --users 1000000 --rate 500000 --output json
  switchboard bench locate --unary --batch 1")]
pub(crate) struct BenchLocateArgs {
    #[command(flatten)]
    pub(super) args: StoreLoadArgs,
    /// How up to date the answers must be
    #[arg(long, value_enum, default_value = "lease")]
    read: ReadConsistency,
    /// Send each batch as a unary call to the first node of --store, instead of over streams to the
    /// leaders
    #[arg(long)]
    unary: bool,
    /// Make each look-up a call of the SDK's `Directory`, from a task of its own. A connection has
    /// --in-flight times --batch tasks
    #[arg(long, conflicts_with_all = ["unary", "read"])]
    directory: bool,
}

impl BenchLocateArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let StoreLoadArgs { store, load, batch } = &self.args;
        let client = store.connect().await?;
        let plan = load.plan(&client, &[]).await;
        let report = if self.directory {
            let connections = self.args.connect_clients().await?;
            bench_locate_in_directory(&client, connections, *batch, &plan).await
        } else {
            let connections = self.args.connect(self.unary).await?;
            bench_locate(&client, connections, *batch, self.read.into(), &plan).await
        };
        load.write_and_print_report(output, &report.map_err(load_error)?)
    }
}

/// Claim sessions at a fixed rate or as fast as possible, and report throughput and latency
///
/// Registers as a gateway without devices and claims sessions of random users, as gateways do when
/// devices connect. Deregisters at the end, which ends all of these sessions.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench claim
  switchboard bench claim --rate 12000 --batch 1 --in-flight 64
  switchboard bench claim --users 1000000 --seconds 30 --output json")]
pub(crate) struct BenchClaimArgs {
    #[command(flatten)]
    pub(super) args: StoreLoadArgs,
}

impl BenchClaimArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let StoreLoadArgs { store, load, batch } = &self.args;
        let client = store.connect().await?;
        let plan = load.plan(&client, &[]).await;
        let connections = self.args.connect_clients().await?;
        let report = bench_claim(&client, connections, *batch, &plan).await.map_err(load_error)?;
        load.write_and_print_report(output, &report)
    }
}
