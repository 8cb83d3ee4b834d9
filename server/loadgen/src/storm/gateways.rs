//! Gateway processes of a storm.

use std::io;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::LoadError;
use crate::process::{StartupError, SwitchboardProcess};

/// How long a gateway may take until it is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// An address with a port chosen by the system.
const ANY_PORT: &str = "127.0.0.1:0";

/// A running gateway; killed when dropped.
#[derive(Debug)]
pub(super) struct StormGateway {
    name: String,
    process: SwitchboardProcess,
}

impl StormGateway {
    /// Starts a gateway that listens for devices on `address`, and waits until it is ready.
    /// Settings that are not among the arguments come from the environment of this process.
    pub(super) async fn start(
        arguments: &[String],
        name: String,
        address: SocketAddr,
    ) -> Result<StormGateway, LoadError> {
        let command = gateway_command(arguments, &name, address);
        let starting = tokio::task::spawn_blocking(|| {
            let mut process = SwitchboardProcess::spawn(&mut command?)?;
            process.wait_ready(READY_TIMEOUT)?;
            Ok(process)
        });
        let started = starting.await.unwrap_or_else(|error| Err(io::Error::from(error).into()));
        match started {
            Ok(process) => Ok(StormGateway { name, process }),
            Err(source) => Err(LoadError::Gateway { name, source }),
        }
    }

    /// The name in the registry of the store.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Sends SIGKILL without waiting, so that several gateways die at the same time.
    pub(super) fn kill(&mut self) {
        // Fails only if the process has exited.
        let _ = self.process.process_mut().start_kill();
    }
}

fn gateway_command(
    arguments: &[String],
    name: &str,
    address: SocketAddr,
) -> Result<Command, StartupError> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("gateway").args(arguments).args(["--name", name]);
    command.args(["--listen", ANY_PORT, "--http", ANY_PORT, "--listen-ws", ANY_PORT]);
    command.args(["--listen-tcp", &address.to_string()]);
    // Only errors are logged, because warnings about the flood of devices are expected.
    command.env("SWITCHBOARD_LOG__FILTER", "error").stdin(Stdio::null());
    Ok(command)
}
