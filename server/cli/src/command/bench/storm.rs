//! `bench storm`

use std::path::PathBuf;

use clap::Args;
use switchboard_device::GatewayAddress;
use switchboard_loadgen::storm::{CrowdOptions, StormOptions, run_storm, run_worker};
use switchboard_output::{CommandError, OutputFormat};

use super::args::TokenArgs;
use super::{load_error, worker_arguments, write_and_print_report};
use crate::command::store_client::StoreArgs;

/// Kill gateways, and report how their devices reconnect and how other devices are affected
///
/// Needs a running store and chat. This command starts its own gateways: some to be killed, the
/// same number to take over, and one for devices that are not affected. To change settings of these
/// gateways, set environment variables such as SWITCHBOARD_AUTH_KEYS. When all devices are
/// connected, the gateways to be killed get SIGKILL at the same time. Devices reconnect with the
/// backoff of the device library. Meanwhile, unaffected devices make look-ups and send messages at
/// fixed rates. The processes that hold the devices run with a low priority. Exit code 1 if a
/// device does not reconnect, a look-up still returns a killed gateway, or an accepted message does
/// not arrive.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench storm
  switchboard bench storm --devices 100000 --gateways 6 --json storm.json
  switchboard bench storm --store 127.0.0.1:7400 --devices 20000 --calm 10")]
pub(crate) struct BenchStormArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    options: StormOptions,
    #[command(flatten)]
    tokens: TokenArgs,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Run as a worker process; the value is the number of its first device
    #[arg(long, hide = true)]
    worker: Option<usize>,
    /// The gateways of a worker's devices
    #[arg(long, hide = true, value_delimiter = ',')]
    address: Vec<GatewayAddress>,
    /// Prefix of the names of a worker's users
    #[arg(long, hide = true, default_value = "storm")]
    prefix: String,
}

impl BenchStormArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let tokens = self.tokens.load()?;
        if let Some(first_device) = self.worker {
            let options = CrowdOptions {
                gateways: self.address,
                user_prefix: self.prefix,
                first_device,
                devices: self.options.devices,
            };
            return run_worker(options, tokens).await.map_err(load_error);
        }
        let store = self.store.connect().await?;
        let gateway_arguments = self.store.server_arguments();
        let worker_arguments = |share: &CrowdOptions| {
            [worker_share_arguments(share), self.tokens.key_arguments()].concat()
        };
        let report =
            run_storm(&self.options, &tokens, store, &gateway_arguments, &worker_arguments)
                .await
                .map_err(load_error)?;
        write_and_print_report(output, self.json.as_deref(), "storm", &report)
    }
}

fn worker_share_arguments(share: &CrowdOptions) -> Vec<String> {
    let gateways: Vec<String> = share.gateways.iter().map(ToString::to_string).collect();
    let options = [
        ("--worker", share.first_device.to_string()),
        ("--devices", share.devices.to_string()),
        ("--address", gateways.join(",")),
        ("--prefix", share.user_prefix.clone()),
    ];
    worker_arguments("storm", options)
}
