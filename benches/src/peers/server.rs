//! Runs servers of other projects as child processes.

use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use switchboard_harness::ChildProcess;

use super::NotInstalled;
use crate::chat_client::{ChatProtocol, ChatServers};
use crate::run::BenchRun;

/// How long to wait for a server to start listening.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a server may take to stop cleanly.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between attempts to connect.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A running server. Dropping it stops the process cleanly.
#[derive(Debug)]
pub struct PeerProcess {
    process: ChildProcess,
}

impl PeerProcess {
    /// Starts a server, whose output goes to a file in `dir`. Fails with [`NotInstalled`] if the
    /// program is missing.
    pub fn start(command: &mut Command, dir: &Path) -> Result<Self> {
        let output = File::create(dir.join("output"))?;
        let errors = output.try_clone()?;
        command.stdin(Stdio::null()).stdout(output).stderr(errors);
        match ChildProcess::spawn(command) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(NotInstalled.into()),
            process => {
                let process = process.with_context(|| format!("cannot start {command:?}"))?;
                Ok(Self { process })
            }
        }
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()?;
        Ok(())
    }

    /// Waits until the server accepts connections.
    pub fn wait_listening(&mut self, address: SocketAddr) -> Result<()> {
        self.wait_until("listening", || TcpStream::connect(address).is_ok())
    }

    /// Waits until `is_met` returns true. `condition` is the description for the error message.
    pub fn wait_until(&mut self, condition: &str, is_met: impl Fn() -> bool) -> Result<()> {
        let started = Instant::now();
        while !is_met() {
            if !self.process.is_running() {
                bail!("a server exited before it was {condition}");
            }
            let is_late = started.elapsed() > LISTEN_TIMEOUT;
            ensure!(!is_late, "a server was not {condition} after {LISTEN_TIMEOUT:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for PeerProcess {
    fn drop(&mut self) {
        // Fails only if the process has exited.
        let _ = self.process.terminate(SHUTDOWN_TIMEOUT);
    }
}

/// Returns `N` loopback addresses with unused ports.
pub(super) fn free_addresses<const N: usize>() -> Result<[SocketAddr; N]> {
    let addresses = switchboard_harness::free_addresses(N)?;
    addresses.try_into().ok().context("the number of addresses is N")
}

/// A messenger server of another project, which could replace gateways and chat.
pub(crate) trait PeerMessenger: ChatProtocol {
    /// The server and its guarantee, as the report shows them.
    const NAME: &'static str;

    /// Starts a server with its files in `dir`, and waits until it listens.
    fn start(dir: &Path) -> Result<(PeerProcess, SocketAddr)>;

    /// Runs `measure` on a new server.
    fn with_servers<T>(run: &BenchRun, measure: impl Fn(&ChatServers) -> Result<T>) -> Result<T> {
        let scratch = run.scratch_dir()?;
        let (server, address) = Self::start(scratch.path())?;
        measure(&ChatServers { addresses: vec![address], pids: vec![server.pid()] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_distinguished_from_one_that_fails() {
        let dir = tempfile::tempdir().unwrap();
        let missing = PeerProcess::start(&mut Command::new(dir.path().join("peer")), dir.path());
        assert!(missing.unwrap_err().is::<NotInstalled>());
        let mut failing = PeerProcess::start(&mut Command::new("false"), dir.path()).unwrap();
        let error = failing.wait_until("ready", || false).unwrap_err();
        assert_eq!(error.to_string(), "a server exited before it was ready");
    }
}
