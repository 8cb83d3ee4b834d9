//! `switchboard directory`: opens a store, and serves its directory on standard input and output.
//! It also stops when its parent process dies, even if its input has not ended.

use std::{
    io::{self, IsTerminal as _},
    num::NonZero,
    os::{fd::AsFd as _, unix::process::parent_id},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::Args;
use serde::{Deserialize, Serialize};
use switchboard_engine::{
    AsyncStore, Directory, DirectoryError, LogOpenError, Options, Store, StoreOpenError,
};
use switchboard_output::{CommandError, ErrorContext};
use switchboard_pipe::{PipeError, PipeServer, limits::WINDOW_DEFAULT};
use switchboard_process::limits::WAIT_NOTICE_DELAY;
use switchboard_process::{
    config::{Config, ConfigSources, Faults},
    telemetry::{self, LogConfig},
};
use switchboard_sdk::ClientOptions;
use tokio::{
    runtime::{Builder, Runtime},
    signal::unix::{SignalKind, signal},
};
use tokio_util::sync::CancellationToken;

use super::store_client::StoreArgs;

/// How long `directory --data` waits for another process to close the store.
const DATA_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const DATA_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often `directory` checks that its parent process lives.
const PARENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Serve sessions and mailboxes to a gateway of your own, as lines of JSON
///
/// Your gateway starts this command as its child, writes to its standard input and reads its
/// standard output. When the input ends, the command releases its sessions and exits. The manual
/// describes the lines in docs/pipe.md.
#[derive(Debug, Args)]
#[command(after_help = r#"Examples:
  switchboard directory --name edge-1 --data data
  switchboard directory --name "$HOSTNAME-$$" --store 10.0.0.1:7400
  echo '{"type":"locate","request":1,"user":"bob"}' | switchboard directory"#)]
pub(crate) struct DirectoryCommand {
    /// Name of the gateway, different for each process; without it, no device can connect
    #[arg(long)]
    name: Option<String>,
    /// Embed a store with this data directory, instead of connecting to a cluster
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Messages that a connection gets ahead of its acknowledgements
    #[arg(long, value_name = "N", default_value_t = WINDOW_DEFAULT)]
    window: NonZero<u16>,
    #[command(flatten)]
    store: StoreArgs,
}

impl DirectoryCommand {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        start_logging()?;
        // An embedded store wakes tasks from its own threads. By default, such tasks get only one turn in
        // 31, and under load some connections then wait for seconds.
        let runtime = Builder::new_current_thread().global_queue_interval(2).enable_all().build();
        let runtime = runtime.context("cannot start the async runtime")?;
        let tokens = listen_for_stop(&runtime).context("cannot handle signals")?;
        let result = match &self.data {
            Some(dir) => self.serve_embedded(dir, &runtime, tokens),
            None => self.serve_cluster(&runtime, tokens),
        };
        // A thread may be blocked in a write that the parent does not read.
        runtime.shutdown_background();
        result
    }

    fn serve_embedded(
        &self,
        dir: &Path,
        runtime: &Runtime,
        tokens: StopTokens,
    ) -> Result<(), CommandError> {
        let store = AsyncStore::from(open_store(dir).context("cannot open the store")?);
        let served = self.serve(store.directory(), runtime, tokens);
        let closed = runtime.block_on(store.close()).context("cannot close the store");
        served.and(closed)
    }

    fn serve_cluster(&self, runtime: &Runtime, tokens: StopTokens) -> Result<(), CommandError> {
        let connect = self.store.connect_with_timeout(ClientOptions::default().deadline);
        match runtime.block_on(tokens.stop.run_until_cancelled(connect)) {
            Some(client) => self.serve(client?.directory(), runtime, tokens),
            None => Ok(()),
        }
    }

    fn serve(
        &self,
        directory: Directory,
        runtime: &Runtime,
        tokens: StopTokens,
    ) -> Result<(), CommandError> {
        let input = std::io::stdin().as_fd().try_clone_to_owned().context("no standard input")?;
        let output =
            std::io::stdout().as_fd().try_clone_to_owned().context("no standard output")?;
        let mut server = PipeServer::new(directory, self.name.clone());
        server.window = self.window;
        server.stop = tokens.stop;
        server.parent_death = tokens.parent_death;
        server.serve(runtime, input, output).map_err(|error| match error {
            PipeError::Register(DirectoryError::InvalidGatewayName { .. }) => {
                CommandError::usage(error)
            }
            _ => CommandError::new(error),
        })
    }
}

/// After a crash of the gateway, its old child may still be closing the store.
fn open_store(dir: &Path) -> Result<Store, StoreOpenError> {
    let began = Instant::now();
    let deadline = began + DATA_LOCK_TIMEOUT;
    let mut has_told = false;
    loop {
        match Store::open(dir, Options::default()) {
            Err(StoreOpenError::Log(LogOpenError::InUse { .. })) if Instant::now() < deadline => {
                if !has_told && began.elapsed() >= WAIT_NOTICE_DELAY {
                    tracing::warn!("waiting for another process to close {}", dir.display());
                    has_told = true;
                }
                std::thread::sleep(DATA_LOCK_POLL_INTERVAL);
            }
            opened => return opened,
        }
    }
}

switchboard_process::settings! {
    /// The variables `SWITCHBOARD_LOG__*`, as the servers read them.
    #[derive(Serialize, Deserialize)]
    struct LogVariables {
        log: LogConfig,
    }
}

impl Config for LogVariables {
    fn validate(&self, faults: &mut Faults) {
        self.log.validate("log", faults);
    }
}

fn start_logging() -> Result<(), CommandError> {
    let variables = ConfigSources::new().process_environment().load::<LogVariables>();
    let variables = variables.map_err(CommandError::usage)?;
    telemetry::init(&variables.log).map(drop).context("cannot set up logging")
}

struct StopTokens {
    /// Cancelled when a signal arrives, or when the parent process dies.
    stop: CancellationToken,
    parent_death: CancellationToken,
}

/// A terminal sends SIGINT and SIGHUP to the gateway and to its child. The gateway may still need its
/// child to shut down, so these signals count only if a person types the lines.
fn listen_for_stop(runtime: &Runtime) -> io::Result<StopTokens> {
    let _entered = runtime.enter();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let is_typed = io::stdin().is_terminal();
    let parent_death = CancellationToken::new();
    tokio::spawn(cancel_at_death_of(parent_id(), parent_death.clone()));
    let stop = parent_death.child_token();
    let trigger = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv(), if is_typed => {}
            _ = hangup.recv(), if is_typed => {}
        }
        trigger.cancel();
    });
    Ok(StopTokens { stop, parent_death })
}

/// The input does not end with the parent if a worker that the parent has forked keeps it open.
async fn cancel_at_death_of(parent: u32, death: CancellationToken) {
    while parent_id() == parent {
        tokio::time::sleep(PARENT_POLL_INTERVAL).await;
    }
    tracing::info!("the parent process has ended");
    death.cancel();
}
