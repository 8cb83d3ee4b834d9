//! `gateway-ctl list|drain`: gateways and chats in the registry of the store.

mod drain;

use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_api::v1::{GatewayInfo, register_request::Kind};
use switchboard_output::format::format_time;
use switchboard_output::{CommandError, OutputFormat, row, table, with_alarms};
use switchboard_process::telemetry::printable_line;
use switchboard_sdk::Client;

use super::store_client::StoreArgs;

/// List gateways and chats, or drain a gateway
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard gateway-ctl list
  switchboard gateway-ctl list --all --output json
  switchboard gateway-ctl drain gateway-1 --rate 500")]
pub(crate) enum GatewayCtlCommand {
    List(GatewayListArgs),
    Drain(drain::GatewayDrainArgs),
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
