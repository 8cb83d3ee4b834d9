//! `gateway-ctl list|drain`: gateways and chats in the registry of the store.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use serde::Serialize;
use switchboard_api::v1::{
    DrainRequest, DrainResponse, GatewayInfo, drain_service_client::DrainServiceClient,
    register_request::Kind,
};
use switchboard_output::{
    CommandError, ErrorContext, OutputFormat, format::format_time, object, progress_style, row,
    table, wait_with_progress, with_alarms,
};
use switchboard_process::{config::TimeUnit, telemetry::printable_line};
use switchboard_sdk::{Client, Credentials};
use tokio::time::timeout;
use tonic::{Response, Streaming};

use super::store_client::StoreArgs;
use crate::command::store_client::endpoint;

/// How long the gateway may take to start the drain.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// List gateways and chats, or drain a gateway
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard gateway-ctl list
  switchboard gateway-ctl list --all --output json
  switchboard gateway-ctl drain gateway-1 --rate 500")]
pub(crate) enum GatewayCtlCommand {
    List(GatewayListArgs),
    Drain(GatewayDrainArgs),
}

/// List gateways and chats with their leases and connections
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard gateway-ctl list
  switchboard gateway-ctl list --all")]
pub(crate) struct GatewayListArgs {
    /// Include processes that have ended
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// A gateway or a chat.
#[derive(Debug, Serialize)]
pub(super) struct RegisteredProcess {
    pub(super) name: String,
    pub(super) kind: &'static str,
    gateway_id: u32,
    incarnation: u64,
    incarnation_str: String,
    address: String,
    live: bool,
    connections: u64,
    load: f64,
    lease_ms_left: u64,
    registered_at_ms: u64,
    /// Problems of the process that an operator must correct.
    pub(super) alarms: Vec<String>,
}

impl GatewayCtlCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            GatewayCtlCommand::List(list) => list.run(output).await,
            GatewayCtlCommand::Drain(drain) => drain.run(output).await,
        }
    }
}

impl GatewayListArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let processes = list_processes(&client, self.all).await?;
        output.print(&processes, |processes| {
            let alarms = processes.iter().flat_map(RegisteredProcess::format_alarms);
            with_alarms(&process_table(processes), alarms)
        })
    }
}

/// Lists gateways and chats.
pub(super) async fn list_processes(
    client: &Client,
    include_ended: bool,
) -> Result<Vec<RegisteredProcess>, CommandError> {
    let mut processes = Vec::new();
    for kind in [Kind::Gateway, Kind::Chat] {
        let listed = client.list_gateways(kind, include_ended).await?;
        processes.extend(listed.into_iter().map(|info| RegisteredProcess::new(info, kind)));
    }
    Ok(processes)
}

pub(super) fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Gateway => "gateway",
        Kind::Chat => "chat",
    }
}

impl RegisteredProcess {
    fn new(info: GatewayInfo, kind: Kind) -> RegisteredProcess {
        RegisteredProcess {
            name: info.name,
            kind: kind_name(kind),
            gateway_id: info.gateway_id,
            incarnation: info.incarnation,
            incarnation_str: info.incarnation.to_string(),
            address: info.address,
            live: info.live,
            connections: info.connections,
            load: info.load,
            lease_ms_left: info.lease_ms_left,
            registered_at_ms: info.registered_at_ms,
            alarms: info.alarms,
        }
    }

    /// Formats each alarm together with the name of its process.
    fn format_alarms(&self) -> impl Iterator<Item = String> {
        self.alarms.iter().map(|alarm| format!("{} `{}`: {alarm}", self.kind, self.name))
    }
}

fn process_table(processes: &[RegisteredProcess]) -> comfy_table::Table {
    let mut table =
        table(["name", "kind", "id", "incarnation", "address", "connections", "lease", "since"]);
    for process in processes {
        let lease = if process.live {
            format!("{:.1} s", process.lease_ms_left as f64 / 1e3)
        } else {
            "ended".to_owned()
        };
        table.add_row(row![
            printable_line(&process.name),
            process.kind,
            process.gateway_id,
            process.incarnation,
            printable_line(&process.address),
            process.connections,
            lease,
            format_time(process.registered_at_ms)
        ]);
    }
    table
}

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
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let address = self.find_address(&client).await?;
        let started = Instant::now();
        let progress = start_drain(&address, client.credentials(), self.rate.unwrap_or(0)).await?;
        let drain =
            wait_with_progress("devices to leave the gateway", follow_gateway_drain(progress));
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
        let Some(gateway) = gateway else {
            let error = CommandError::new(format!("no live gateway is named `{}`", self.name));
            return Err(error.with_help("`switchboard gateway-ctl list` shows the names"));
        };
        if gateway.address == switchboard_api::NO_ADDRESS {
            let problem = format!(
                "cannot drain `{}`: it is an application's own gateway, which takes no commands",
                self.name
            );
            let help = "take it out of your load balancer, and then stop its process";
            return Err(CommandError::new(problem).with_help(help));
        }
        Ok(gateway.address)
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
