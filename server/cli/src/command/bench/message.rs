//! `bench message`

use std::time::Duration;

use clap::Args;
use switchboard_api::v1::register_request::Kind;
use switchboard_loadgen::bench::{MessageOptions, bench_message};
use switchboard_output::{CommandError, OutputFormat};

use super::args::LoadArgs;
use super::args::TokenArgs;
use super::load_error;
use crate::command::store_client::StoreArgs;

/// Timeout for asking the store for the list of servers whose CPU time is reported.
const SERVER_LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Send messages between connected devices, and report throughput and latency
///
/// All devices are online and send messages to random other devices. A message counts when it has
/// arrived at the recipient's device, and its latency is measured until then. The report also says
/// how long senders waited until their messages were accepted. Recipients acknowledge at once, and
/// senders get receipts. If an overloaded server refuses a message, it is sent again after the time
/// that the server asks for. Gateways are reached over plain TCP; by default they accept 100
/// messages per second from each device.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench message
  switchboard bench message --rate 2000 --seconds 30
  switchboard bench message --devices 2000 --in-flight 16 --output json
  switchboard bench message --token-key login-key
  switchboard bench message --gateway 10.0.0.7:7410,10.0.0.8:7410 \\
      --json report.json")]
pub(crate) struct BenchMessageArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    options: MessageOptions,
    #[command(flatten)]
    tokens: TokenArgs,
}

impl BenchMessageArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.client(SERVER_LIST_TIMEOUT)?;
        let plan = self.load.plan(&client, &[Kind::Gateway, Kind::Chat]).await;
        let report =
            bench_message(&self.options, &self.tokens.load()?, &plan).await.map_err(load_error)?;
        self.load.write_and_print_report(output, &report)
    }
}
