//! Configuration, announcements and shutdown, for all commands that run servers.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use serde_json::Value;
use switchboard_output::{CommandError, ErrorContext, print_line};
use switchboard_process::config::{self, Config, ConfigError, ConfigSources};
use switchboard_process::limits::WAIT_NOTICE_DELAY;
use switchboard_process::tls::CredentialFiles;
use switchboard_process::traces::{self, TracesConfig};
use switchboard_process::{BindError, Shutdown, announce, open_files, ready, telemetry};

use super::store_addresses::append_obstacles;

/// Options of every server.
#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// TOML file to read; SWITCHBOARD_* variables and flags override it
    #[arg(long, value_name = "FILE", env = "SWITCHBOARD_CONFIG")]
    config: Option<PathBuf>,
    /// Print the resulting configuration as TOML and exit
    #[arg(long)]
    print_config: bool,
}

impl ConfigArgs {
    /// The file, the variables of this process, and `flags`.
    pub(super) fn sources(&self, flags: &Value) -> Result<ConfigSources, CommandError> {
        let sources = ConfigSources::new().file(self.config.as_deref()).process_environment();
        sources.flags(flags).map_err(|error| config_error(&error))
    }

    /// Loads the configuration and sets up logging; `None` if the configuration was only printed.
    pub(crate) fn load<C: Config>(
        &self,
        flags: &Value,
        log: impl FnOnce(&C) -> &telemetry::LogConfig,
    ) -> Result<Option<C>, CommandError> {
        let sources = self.sources(flags)?;
        let config: C = sources.load().map_err(|error| config_error(&error))?;
        telemetry::init(log(&config)).context("cannot set up logging")?;
        let ignored = sources.ignored_variables::<C>();
        if !ignored.is_empty() {
            tracing::warn!("ignored unknown environment variables: {}", ignored.join(", "));
        }
        if self.print_config {
            let text = config::render(&config).context("cannot print the configuration")?;
            print_line(text.trim_end())?;
            return Ok(None);
        }
        open_files::raise_limit();
        Ok(Some(config))
    }
}

/// Starts tracing. `instance` names this process at the collector.
pub(super) fn start_traces(config: &TracesConfig, instance: String) -> Result<(), CommandError> {
    traces::init(config, instance).context("cannot set up traces")
}

pub(super) fn config_error(error: &ConfigError) -> CommandError {
    let command_error = CommandError::usage(error.to_string());
    match error {
        ConfigError::Invalid(_) => command_error.with_help(
            "run the command with --print-config and without the invalid values to see all keys \
             and their defaults",
        ),
        _ => command_error,
    }
}

/// Builds the error for a server that failed to start. Configuration errors have their own exit
/// code, so that supervisors do not restart the server.
pub(super) fn start_error(
    server: &str,
    error: impl Display,
    is_configuration_error: bool,
) -> CommandError {
    let message = format!("cannot start the {server}: {error}");
    if is_configuration_error { CommandError::usage(message) } else { CommandError::new(message) }
}

/// Which servers a command runs. This decides which flag sets the address of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerLayout {
    /// Flags and keys have the names that the server uses.
    Separate,
    /// A chat in a gateway. It listens on the host of `--listen`, at `--chat-port`.
    EmbeddedChat,
    /// `dev`, which appends the server's name to `listen` and `http`.
    Dev,
}

impl ServerLayout {
    /// Builds the error for a listener of `server`, with the flag that changes its address.
    pub(super) fn bind_error(self, server: &str, error: &BindError) -> CommandError {
        let flag_and_key = |key: &str| format!("--{} (`{key}`)", key.replace('_', "-"));
        let is_wrong_host = matches!(error, BindError::NotHere { .. });
        let setting = match (self, error.key()) {
            (Self::EmbeddedChat, _) if !is_wrong_host => "--chat-port".to_owned(),
            (Self::Dev, key @ ("listen" | "http")) => flag_and_key(&format!("{key}_{server}")),
            (_, key) => flag_and_key(key),
        };
        let command_error = start_error(server, error.describe(&setting), false);
        match (self, error) {
            (Self::Dev, BindError::InUse { .. }) => command_error
                .with_help("with --free-ports, the system chooses the ports that you do not set"),
            _ => command_error,
        }
    }
}

/// A running store, chat or gateway.
pub(crate) trait RunningServer {
    /// The server's name in messages to the user.
    const NAME: &'static str;
    /// What the server may wait for before it listens.
    const AWAITED_AT_START: &'static str = "the keys, certificates and storage of this process";

    /// The addresses of its listeners, by name.
    fn addresses(&self) -> Vec<(&'static str, SocketAddr)>;

    /// Resolves once the server is ready.
    async fn ready(&self);

    /// Like [`Self::ready`], but fails with the reason if the server will never be ready.
    async fn ready_or_refused(&self) -> Result<(), String> {
        self.ready().await;
        Ok(())
    }

    /// Resolves when the server has failed, with the reason.
    async fn wait(&mut self) -> String;

    /// Finishes its work and stops.
    async fn shutdown(self);
}

impl RunningServer for switchboard_store::StoreServer {
    const NAME: &'static str = "store";
    const AWAITED_AT_START: &'static str = "the data directory to be read";

    fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        self.addresses().to_vec()
    }

    async fn ready(&self) {
        self.ready().await;
    }

    async fn ready_or_refused(&self) -> Result<(), String> {
        self.ready_or_refused().await.map_err(|failure| failure.reason)
    }

    async fn wait(&mut self) -> String {
        self.wait().await.reason
    }

    async fn shutdown(self) {
        self.shutdown().await;
    }
}

impl RunningServer for switchboard_chat::ChatServer {
    const NAME: &'static str = "chat";

    fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        self.addresses()
    }

    async fn ready(&self) {
        self.ready().await;
    }

    async fn wait(&mut self) -> String {
        switchboard_chat::ChatServer::wait(self).await;
        "its gRPC listener stopped; see the log".to_owned()
    }

    async fn shutdown(self) {
        self.shutdown().await;
    }
}

impl RunningServer for switchboard_gateway::GatewayServer {
    const NAME: &'static str = "gateway";

    fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        self.addresses()
    }

    async fn ready(&self) {
        self.ready().await;
    }

    async fn wait(&mut self) -> String {
        switchboard_gateway::GatewayServer::wait(self).await;
        "a listener or an essential task stopped; see the log".to_owned()
    }

    async fn shutdown(self) {
        self.shutdown().await;
    }
}

/// Finds the address of a listener by its name, such as `store-grpc`.
pub(super) fn address_of(
    listeners: &[(&'static str, SocketAddr)],
    listener: &str,
) -> Option<SocketAddr> {
    listeners.iter().find(|(name, _)| *name == listener).map(|(_, address)| *address)
}

/// Prints the addresses of a server.
pub(crate) fn announce_addresses(server: &impl RunningServer) {
    for (name, address) in server.addresses() {
        announce(name, address);
    }
}

/// Starts a server and runs it until a signal asks it to stop. Calls `on_start` with the bound
/// addresses. `find_awaited` says why the server is not ready, if that takes long.
pub(crate) async fn run_server<S: RunningServer>(
    start: impl Future<Output = Result<S, CommandError>>,
    find_awaited: impl Future<Output = String>,
    on_start: impl FnOnce(&[(&'static str, SocketAddr)]),
) -> Result<(), CommandError> {
    // Signal handlers are installed first, because startup can be slow and SIGHUP must not end the
    // process.
    let shutdown = shutdown_on_signals()?;
    let start = log_long_wait(async { S::AWAITED_AT_START.to_owned() }, start);
    let Some(started) = shutdown.token().run_until_cancelled(start).await else { return Ok(()) };
    let mut server = started?;
    on_start(&server.addresses());
    announce_addresses(&server);
    switchboard_process::notify_service_manager();
    let serve = async {
        if let Err(reason) = log_long_wait(find_awaited, server.ready_or_refused()).await {
            return reason;
        }
        ready();
        server.wait().await
    };
    let failure = tokio::select! {
        reason = serve => Some(reason),
        () = shutdown.triggered() => None,
    };
    server.shutdown().await;
    match failure {
        Some(reason) => Err(CommandError::new(format!("the {} failed: {reason}", S::NAME))),
        None => Ok(()),
    }
}

/// Runs `work`, and logs what it waits for if that takes long.
pub(super) async fn log_long_wait<T>(
    find_awaited: impl Future<Output = String>,
    work: impl Future<Output = T>,
) -> T {
    let notice = async {
        tokio::time::sleep(WAIT_NOTICE_DELAY).await;
        let awaited = find_awaited.await;
        tracing::info!("waiting for {awaited}");
        std::future::pending().await
    };
    tokio::select! {
        result = work => result,
        never = notice => never,
    }
}

/// Says that a gateway or a chat waits for `awaited`, and what is wrong at the addresses in `store`.
pub(super) fn find_store_obstacles(
    awaited: &'static str,
    store: &[String],
    files: &CredentialFiles,
) -> impl Future<Output = String> + use<> {
    let store = store.to_vec();
    let files = files.clone();
    async move { append_obstacles(awaited, &store, &files.load().unwrap_or_default()).await }
}

/// Returns a `Shutdown` that is triggered by SIGTERM or SIGINT. After this call, SIGHUP does not
/// end the process.
pub(crate) fn shutdown_on_signals() -> Result<Shutdown, CommandError> {
    let shutdown = Shutdown::new();
    switchboard_process::shut_down_on_signals(&shutdown).context("cannot handle signals")?;
    Ok(shutdown)
}
