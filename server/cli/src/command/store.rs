//! `store`: the process that stores sessions and mailboxes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;
use switchboard_output::CommandError;
use switchboard_output::format::format_with_causes;
use switchboard_process::addresses;
use switchboard_store::{Environment, StoreConfig, StoreStartError};

use super::block_on_servers;
use super::credentials::CredentialArgs;
use super::server::{ConfigArgs, is_unset, run_server, start_error, start_traces};

/// Run a store node: durable mailboxes, the session directory, and the registry of gateways and
/// chats
///
/// Without --single, a new node waits until `switchboard cluster init` or `switchboard node add`
/// makes it a member of a cluster.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard store --single --data ./store-data
  switchboard store --data ./store-data --node-id 2 --listen 10.0.0.2:7400 \\
      --insecure
  switchboard store --single --shards 4 --data ./store-data \\
      --listen 127.0.0.1:0 --http 127.0.0.1:0
  switchboard store --config /etc/switchboard/store.toml
  switchboard store --single --data ./store-data --print-config")]
pub(crate) struct StoreCommand {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    flags: StoreFlags,
}

/// Flags that override the configuration. Field names are configuration keys.
#[derive(Debug, Args, Serialize)]
struct StoreFlags {
    /// Data directory; created if missing
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Id of this node, at least 1 [default: 1]
    #[arg(long, value_name = "N")]
    node_id: Option<u64>,
    /// Create a cluster that has only this node, when the node starts for the first time
    #[arg(long)]
    #[serde(skip_serializing_if = "is_unset")]
    single: bool,
    /// Number of shards of a new cluster: a power of two that can only be raised later
    /// [default: 16]
    #[arg(long, value_name = "N")]
    shards: Option<u32>,
    /// Address for gRPC [default: 127.0.0.1:7400]
    #[arg(long, value_name = "A")]
    listen: Option<SocketAddr>,
    /// Address that other processes connect to, as host:port, if it differs from --listen
    #[arg(long, value_name = "A")]
    advertise: Option<String>,
    /// Address for health checks, metrics and status [default: 127.0.0.1:7401]
    #[arg(long, value_name = "A")]
    http: Option<SocketAddr>,
    /// Address for the Redis protocol, such as 127.0.0.1:6379 [default: none]
    #[arg(long, value_name = "A")]
    listen_resp: Option<SocketAddr>,
    /// PEM file with the certificate for --listen-resp, which then accepts only TLS
    #[arg(long, value_name = "FILE")]
    tls_resp_cert: Option<PathBuf>,
    /// PEM file with the private key of --tls-resp-cert
    #[arg(long, value_name = "FILE")]
    tls_resp_key: Option<PathBuf>,
    /// Allow unencrypted connections from other machines, and operator commands from any client
    #[arg(long)]
    #[serde(skip_serializing_if = "is_unset")]
    insecure: bool,
    #[command(flatten)]
    #[serde(flatten)]
    credentials: CredentialArgs,
}

impl StoreCommand {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let Some(config) = self.config.load(&self.flags, |config: &StoreConfig| &config.log)?
        else {
            return Ok(());
        };
        start_traces(&config.traces, format!("node-{}", config.node_id))?;
        block_on_servers(async {
            let data = config.data.clone();
            let write = |bound: &[_]| write_addresses(&data, bound);
            let result =
                Box::pin(run_server(start_store(config, Environment::default()), write)).await;
            addresses::remove(&data);
            result
        })
    }
}

/// Starts a store. The error says how to repair or replace a data directory that cannot be used.
pub(super) async fn start_store(
    config: StoreConfig,
    environment: Environment,
) -> Result<switchboard_store::StoreServer, CommandError> {
    let (data, node_id) = (config.data.display().to_string(), config.node_id);
    switchboard_store::start_with(config, environment).await.map_err(|error| {
        let command_error =
            start_error("store", format_with_causes(&error), error.is_configuration_error());
        match error {
            StoreStartError::Open(error) if error.is_damage() => command_error.with_help(format!(
                "run `switchboard log inspect {data}` to see the damage. If other nodes have \
                 replicas: move {data} away, start this node with an empty directory, and run \
                 `switchboard node add {node_id} ADDRESS --lost-disk`; the node then copies their \
                 data. Otherwise restore a backup with `switchboard backup restore`"
            )),
            error if error.is_in_use() => command_error
                .with_help("stop the other process, or choose another directory with --data"),
            error if error.is_of_another_node() => command_error.with_help(
                "use --node-id to pass the id of the node that owns the data, or choose another \
                 directory with --data",
            ),
            StoreStartError::Open(_) => command_error
                .with_help(format!("check that {data} is writable and has free space. `switchboard log inspect {data}` \
                 shows what it contains")),
            _ => command_error,
        }
    })
}

/// Writes `addresses.json`. The store also works without this file.
pub(super) fn write_addresses(data: &Path, bound: &[(&'static str, SocketAddr)]) {
    if let Err(error) = addresses::write(data, bound) {
        tracing::warn!(%error, "cannot write {}", addresses::FILE_NAME);
    }
}
