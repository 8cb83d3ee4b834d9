use std::io;

use thiserror::Error;

use crate::process::StartupError;

/// Why a load run ended without a report.
#[derive(Debug, Error)]
pub enum LoadError {
    /// A call to the store failed, and the run cannot continue without it.
    #[error("the store failed a request: {0}")]
    Store(#[from] switchboard_sdk::Error),
    /// A command of the Redis protocol failed before or after the load.
    #[error("cannot {action}: {reason}")]
    Redis {
        /// The purpose of the command.
        action: &'static str,
        /// The error of the server or of the connection.
        reason: String,
    },
    /// The run could not register as a gateway, which it must do to claim sessions.
    #[error("the store did not register the load generator as a gateway in time")]
    Registration,
    /// A gateway address is not plain TCP, the only transport that this benchmark supports.
    #[error("unsupported gateway address `{0}`: this benchmark needs plain TCP")]
    NotPlainTcp(switchboard_device::GatewayAddress),
    /// A device of the run could not log in.
    #[error("device {device} cannot log in at {gateway}: {source}")]
    Login {
        /// The number of the device in the run.
        device: usize,
        /// The address that the device connected to.
        gateway: String,
        /// The connection error, or the gateway's reason for refusing the login.
        source: io::Error,
    },
    /// No login token can be signed.
    #[error("cannot sign a login token: {0}")]
    Token(String),
    /// A gateway accepts devices without checking their tokens.
    #[error(
        "the gateway does not check login tokens: start it with --auth-keys or --auth-secret-file"
    )]
    TokenUnchecked,
    /// Too few devices were connected when the time was up.
    #[error("only {connected} of {devices} devices connected{}", format_last_error(.last_error))]
    DevicesMissing {
        /// Devices with a connection.
        connected: usize,
        /// Devices of the run.
        devices: usize,
        /// The last error of a connection; may be empty.
        last_error: String,
    },
    /// A replay ended before all devices were connected.
    #[error("{0}")]
    ReplayAborted(String),
    /// A process whose memory is to be measured does not exist.
    #[error("no process {0}: cannot measure its memory")]
    NoSuchProcess(u32),
    /// The CA certificate cannot be used.
    #[error("{0}")]
    Trust(#[from] switchboard_device::TrustError),
    /// There are not enough free ports for the gateways that the run starts.
    #[error("cannot find free ports for the gateways: {0}")]
    Ports(io::Error),
    /// A gateway of the run did not start.
    #[error("gateway `{name}` did not start: {source}")]
    Gateway {
        /// The name of the gateway in the registry of the store.
        name: String,
        /// Why the gateway did not start.
        source: StartupError,
    },
    /// Some gateways reported that they are ready, but are missing from the store's registry.
    #[error("the store lists only {listed} of the {started} gateways started")]
    GatewaysUnlisted {
        /// Gateways found in the registry.
        listed: usize,
        /// Gateways started.
        started: usize,
    },
    /// The caller interrupted the run.
    #[error("interrupted")]
    Interrupted,
    /// Mailboxes of temporary users could not be emptied.
    #[error("cannot remove test messages, which expire after {expire_after:?}: {source}")]
    Cleanup {
        /// The time after which the remaining messages expire.
        expire_after: std::time::Duration,
        /// The error of the store.
        source: switchboard_sdk::Error,
    },
    /// A worker process cannot be started.
    #[error("cannot start a worker process: {0}")]
    StartWorker(io::Error),
    /// A worker process exited early.
    #[error("a worker process exited early; see its messages above")]
    WorkerExited,
    /// A worker process does not react.
    #[error("a worker process did not respond in time")]
    WorkerUnresponsive,
    /// A worker cannot report to its parent.
    #[error("cannot write to standard output: {0}")]
    Report(io::Error),
}

fn format_last_error(last_error: &str) -> String {
    if last_error.is_empty() { String::new() } else { format!(": {last_error}") }
}
