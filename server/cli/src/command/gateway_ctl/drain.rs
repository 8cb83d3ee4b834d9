//! `gateway-ctl drain NAME`

use std::time::{Duration, Instant};

use clap::Args;
use indicatif::ProgressBar;
use switchboard_api::v1::{
    DrainRequest, DrainResponse, drain_service_client::DrainServiceClient, register_request::Kind,
};
use switchboard_output::{CommandError, ErrorContext, OutputFormat, object, progress_style, row};
use switchboard_process::config::TimeUnit;
use switchboard_sdk::{Client, Credentials};
use tokio::time::timeout;
use tonic::{Response, Streaming};

use crate::command::store_client::{StoreArgs, endpoint};

/// How long the gateway may take to start the drain.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Redirect a gateway's devices to other gateways before you stop it
///
/// The gateway accepts no devices during the drain. Press Ctrl-C to abort: the gateway then accepts
/// devices again. After a complete drain, the gateway accepts no devices until it is restarted. The
/// gateway must be reachable on loopback, run with --insecure, or have certificates.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard gateway-ctl drain gateway-1
  switchboard gateway-ctl drain gateway-1 --rate 500 --wait 600")]
pub(crate) struct GatewayDrainArgs {
    /// Name of the gateway, as `gateway-ctl list` shows it
    name: String,
    /// Devices to redirect per second [default: 1000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: Option<u32>,
    /// Abort the drain if it takes longer than this, in seconds or with a unit
    #[arg(long, value_name = "TIME", value_parser = |text: &str| TimeUnit::Seconds.parse_whole::<u64>(text))]
    wait: Option<u64>,
    #[command(flatten)]
    store: StoreArgs,
}

impl GatewayDrainArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let address = self.find_address(&client).await?;
        let started = Instant::now();
        let progress = start_drain(&address, client.credentials(), self.rate.unwrap_or(0)).await?;
        let drain = follow_gateway_drain(progress);
        let connections = match self.wait {
            None => drain.await?,
            Some(seconds) => {
                // After a timeout the stream is dropped, which aborts the drain.
                timeout(Duration::from_secs(seconds), drain).await.map_err(|_| {
                    CommandError::new(format!(
                        "drain aborted: devices are still connected after {seconds} s"
                    ))
                    .with_help("choose a higher --rate or a longer --wait")
                })??
            }
        };
        let seconds = started.elapsed().as_secs_f64();
        let row = row![self.name, connections, format!("{seconds:.1}")];
        let drained = object! { name: self.name, connections, seconds };
        output.print_row(&drained, ["gateway", "devices redirected", "seconds"], row)
    }

    async fn find_address(&self, client: &Client) -> Result<String, CommandError> {
        let gateways = client.list_gateways(Kind::Gateway, false).await?;
        let gateway = gateways.into_iter().find(|gateway| gateway.name == self.name);
        gateway.map(|gateway| gateway.address).ok_or_else(|| {
            CommandError::new(format!("no live gateway is named `{}`", self.name))
                .with_help("`switchboard gateway-ctl list` shows the names")
        })
    }
}

async fn start_drain(
    address: &str,
    credentials: &Credentials,
    rate_per_s: u32,
) -> Result<Streaming<DrainResponse>, CommandError> {
    let start = async {
        let connect = async { endpoint(address, credentials)?.connect().await };
        let channel =
            connect.await.context(format_args!("cannot connect to the gateway at {address}"))?;
        let mut gateway = DrainServiceClient::new(channel);
        let progress = gateway.drain(DrainRequest { rate_per_s }).await;
        progress.map(Response::into_inner).map_err(|status| {
            let message = status.message();
            CommandError::new(format!("the gateway at {address} refused the drain: {message}"))
        })
    };
    timeout(START_TIMEOUT, start).await.unwrap_or_else(|_| {
        Err(CommandError::new(format!("no answer from the gateway at {address}")))
    })
}

/// Shows the progress until no device is left. Returns the number of devices at the start.
async fn follow_gateway_drain(mut progress: Streaming<DrainResponse>) -> Result<u64, CommandError> {
    let bar = ProgressBar::new(0)
        .with_style(progress_style("{wide_bar} {pos}/{len} devices {per_sec} {eta}"));
    loop {
        let response = progress.message().await.map_err(|status| {
            CommandError::new(format!("lost the connection to the gateway: {}", status.message()))
        })?;
        let Some(DrainResponse { connections, left, done }) = response else {
            return Err(CommandError::new("the gateway aborted the drain"));
        };
        bar.set_length(connections);
        bar.set_position(connections.saturating_sub(left));
        if done {
            bar.finish_and_clear();
            return Ok(connections);
        }
    }
}
