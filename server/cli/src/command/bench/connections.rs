//! `bench connections`

use std::path::PathBuf;

use clap::Args;
use switchboard_loadgen::connections::{
    ConnectionOptions, MeasurementOptions, WorkerShare, measure_connections, run_worker,
};
use switchboard_output::{CommandError, OutputFormat};

use super::args::TokenArgs;
use super::{load_error, worker_arguments, write_and_print_report};
use crate::command::store_client::StoreArgs;

/// Hold idle connections, and report the memory per connection
///
/// Every connection belongs to a device of its own, which logs in and then only keeps the
/// connection open. The memory of gateways on this machine is read from /proc, before the
/// connections are opened and while they are idle. The memory of the kernel is read from
/// /proc/slabinfo, which usually only root may read.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench connections --count 15000 \\
      --pid $(pgrep -f 'switchboard gateway')
  switchboard bench connections --count 15000 \\
      --gateway tls://127.0.0.1:7411 --ca certs/ca.pem --pid 4711
  switchboard bench connections --count 36000 \\
      --gateway 127.0.0.1:7410,127.0.0.1:8410 --pid 4711,4712
  switchboard bench connections --count 15000 --talk 1000 --locate
  switchboard bench connections --count 1000 --hold 60 --output json")]
pub(crate) struct BenchConnectionsArgs {
    #[command(flatten)]
    pub(super) options: ConnectionOptions,
    #[command(flatten)]
    measurement: MeasurementOptions,
    #[command(flatten)]
    tokens: TokenArgs,
    /// At the end, look up all users at the store
    #[arg(long)]
    locate: bool,
    #[command(flatten)]
    store: StoreArgs,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Run as a worker process; the value is the number of its first device
    #[arg(long, hide = true)]
    pub(super) worker: Option<usize>,
}

impl BenchConnectionsArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let tokens = self.tokens.load()?;
        if let Some(first_device) = self.worker {
            return run_worker(self.options, first_device, tokens).await.map_err(load_error);
        }
        let store = if self.locate { Some(self.store.connect().await?) } else { None };
        let arguments = |share| self.worker_share_arguments(share);
        let options = &self.options;
        let measurement = &self.measurement;
        let report = measure_connections(options, measurement, &tokens, arguments, store.as_ref());
        let report = report.await.map_err(load_error)?;
        write_and_print_report(output, self.json.as_deref(), "connections", &report)
    }

    fn worker_share_arguments(&self, share: WorkerShare) -> Vec<String> {
        let gateways: Vec<String> =
            self.options.gateways.addresses.iter().map(ToString::to_string).collect();
        let options = [
            ("--worker", share.first_device.to_string()),
            ("--count", share.devices.to_string()),
            ("--opening", share.concurrent_logins.to_string()),
            ("--gateway", gateways.join(",")),
            ("--prefix", self.options.user_prefix.clone()),
        ];
        let mut arguments = worker_arguments("connections", options);
        arguments.extend(self.tokens.key_arguments());
        if let Some(ca) = &self.options.ca {
            arguments.extend(["--ca".to_owned(), ca.display().to_string()]);
        }
        arguments
    }
}
