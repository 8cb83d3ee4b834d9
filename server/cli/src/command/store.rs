//! `store`: the process that stores values, sessions and mailboxes.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use switchboard_engine::internal::fs::lacks_descriptors;
use switchboard_output::CommandError;
use switchboard_output::format::format_with_causes;
use switchboard_process::{addresses, config::is_host_port};
use switchboard_store::{Environment, StoreConfig, StoreStartError};

use super::block_on_store;
use super::server::{ConfigArgs, ServerLayout, run_server, start_error, start_traces};
use super::settings::SettingFlags;

/// Run a store node: values, durable mailboxes, the session directory, and the registry of gateways
/// and chats
///
/// With --single or --peers, a new node creates a cluster. Otherwise it waits until `switchboard
/// cluster init` or `switchboard node add` makes it a member of one.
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
    flags: SettingFlags<StoreConfig>,
}

impl StoreCommand {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let Some(config) =
            self.config.load(&self.flags.values, |config: &StoreConfig| &config.log)?
        else {
            return Ok(());
        };
        start_traces(&config.traces, format!("node-{}", config.node_id))?;
        // Earlier releases start with such an address, so it is no error.
        if !config.advertise.is_empty() && !is_host_port(&config.advertise) {
            tracing::warn!(
                "`advertise` is `{}`, which no client can call: it must be HOST:PORT",
                config.advertise
            );
        }
        block_on_store(async {
            let data = config.data.clone();
            let has_started = AtomicBool::new(false);
            let write = |bound: &[_]| {
                has_started.store(true, Ordering::Relaxed);
                write_addresses(&data, bound);
            };
            let start = start_store(config, Environment::default(), ServerLayout::Separate);
            let awaited = "a majority of this node's cluster, or for `switchboard cluster init` or \
                           `node add` if it has none";
            let result = Box::pin(run_server(start, async { awaited.to_owned() }, write)).await;
            // After a refused start, the file belongs to the process that has the directory.
            if has_started.load(Ordering::Relaxed) {
                addresses::remove(&data);
            }
            result
        })
    }
}

/// Starts a store. The error says how to repair or replace a data directory that cannot be used.
pub(super) async fn start_store(
    config: StoreConfig,
    environment: Environment,
    layout: ServerLayout,
) -> Result<switchboard_store::StoreServer, CommandError> {
    let data = config.data.display().to_string();
    let node_id = config.node_id;
    if config.data.is_file() {
        let error = start_error("store", format!("{data} is a file, not a directory"), false);
        return Err(error.with_help(
            "give a directory with --data. `switchboard backup restore` makes one from a backup",
        ));
    }
    switchboard_store::start_with(config, environment).await.map_err(|error| {
        let command_error =
            start_error("store", format_with_causes(&error), error.is_configuration_error());
        match error {
            StoreStartError::Bind(error) => layout.bind_error("store", &error),
            StoreStartError::Open(ref error) if let Some(wrong) = error.wrong_directory() => {
                start_error("store", wrong, true)
            }
            StoreStartError::Open(error) if error.is_damage() => command_error.with_help(format!(
                "run `switchboard log inspect {data}` to see the damage. If other nodes have \
                 replicas: move {data} away, start this node with an empty directory, and run \
                 `switchboard node add {node_id} ADDRESS --lost-disk`; the node then copies their \
                 data. Otherwise keep {data}, which has the only copy of the writes since the last \
                 backup, and restore that backup elsewhere with `switchboard backup restore`"
            )),
            error if error.is_in_use() => command_error.with_help(
                "this node may be running already. To restart it, stop the other process first. A \
                 further node needs its own --node-id and --data",
            ),
            error if let Some(owner) = error.owner_of_data() => command_error.with_help(format!(
                "start the node with `--node-id {owner}`. If this is to be node {node_id}, give it \
                 its own directory with --data"
            )),
            error if error.is_of_another_node() => command_error
                .with_help("use --node-id to pass the id of the node that owns the data"),
            error if error.has_unsupported_format() => command_error.with_help(format!(
                "{data} is not damaged: start the release that has last written it, or a later one"
            )),
            error if lacks_descriptors(&error) => command_error.with_help(
                "raise the hard limit of open files, with `ulimit -n` or with `LimitNOFILE` of the \
                 service",
            ),
            StoreStartError::Open(_) => command_error.with_help(format!(
                "check that {data} is writable and has free space. `switchboard log inspect \
                 {data}` shows what it contains"
            )),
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use switchboard_engine::internal::fs::sim::SimFiles;

    use super::*;

    #[tokio::test]
    async fn a_start_without_file_descriptors_advises_a_higher_limit() {
        let disk = SimFiles::new(1);
        disk.set_out_of_descriptors(true);
        let mut environment = Environment::default();
        environment.files = Arc::new(disk);
        let data = tempfile::tempdir().unwrap();
        let any_port = "127.0.0.1:0".parse().unwrap();
        let config = StoreConfig {
            data: data.path().to_owned(),
            listen: any_port,
            http: any_port,
            ..StoreConfig::default()
        };
        let error = start_store(config, environment, ServerLayout::Separate).await.err();
        assert!(format!("{error:?}").contains("ulimit -n"), "{error:?}");
    }
}
