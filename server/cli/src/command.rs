//! One module for each command: its options, and what it does.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cell;
pub(crate) mod cert;
pub(crate) mod chat;
pub(crate) mod cluster;
mod cluster_poll;
pub(crate) mod completions;
mod confirmation;
mod credentials;
pub(crate) mod dev;
pub(crate) mod directory;
pub(crate) mod gateway;
pub(crate) mod gateway_ctl;
pub(crate) mod key;
pub(crate) mod log;
pub(crate) mod mailbox;
mod moves;
pub(crate) mod node;
pub(crate) mod push;
mod server;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod shard;
pub(crate) mod store;
mod store_addresses;
pub(crate) mod store_client;
mod store_figures;
mod store_snapshot;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod user;
pub(crate) mod value;
mod web_chat;

use std::num::NonZero;
use std::time::Duration;

use switchboard_output::{CommandError, ErrorContext, wait_for};
use switchboard_process::event_loops::EventLoops;

/// Longest wait for blocked threads at the end of a command. They cannot be cancelled.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

const THREADS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// Runs a command to its end.
pub(crate) fn block_on(
    command: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    runtime()?.block_on(command)
}

/// Like [`block_on`], for a command that calls the store.
pub(crate) fn block_on_store_calls(
    command: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    block_on(wait_for("an answer of the store", command))
}

/// Runs a command to its end. Threads that are still blocked afterwards, such as in a DNS look-up,
/// are abandoned after [`RUNTIME_SHUTDOWN_TIMEOUT`].
pub(crate) fn block_on_with_shutdown_timeout(
    command: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let runtime = runtime()?;
    let result = runtime.block_on(command);
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    result
}

/// Runs servers to their end, with one event loop for each core.
pub(crate) fn block_on_servers(
    servers: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    block_on_loops(0, servers)
}

/// Like [`block_on_servers`], but leaves a core to the log and the checkpoints, unless the operator
/// has set the number of threads.
pub(crate) fn block_on_store(
    servers: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let spare_cores = if std::env::var_os(THREADS_VARIABLE).is_some() { 0 } else { 1 };
    block_on_loops(spare_cores, servers)
}

fn block_on_loops(
    spare_cores: usize,
    servers: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let runtime = runtime()?;
    let loops = EventLoops::start(runtime.metrics().num_workers() - spare_cores);
    let loops = loops.context("cannot start the event loops")?;
    let result = runtime.block_on(servers);
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    loops.shutdown(RUNTIME_SHUTDOWN_TIMEOUT);
    result
}

fn runtime() -> Result<tokio::runtime::Runtime, CommandError> {
    // Tokio would panic on an invalid number of threads.
    if let Some(threads) = std::env::var_os(THREADS_VARIABLE)
        && threads.to_str().and_then(|it| it.parse::<NonZero<usize>>().ok()).is_none()
    {
        return Err(CommandError::usage(format!("{THREADS_VARIABLE} must be a number above 0")));
    }
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}
