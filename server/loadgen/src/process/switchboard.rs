//! The Switchboard binary as a child process.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use thiserror::Error;

use super::ChildProcess;

/// A Switchboard process whose standard output is read line by line.
///
/// A server prints `listening NAME ADDRESS` for each listener and `ready` once it serves.
#[derive(Debug)]
pub struct SwitchboardProcess {
    process: ChildProcess,
    /// Lines of standard output. The channel is unbounded, because a server prints only a few
    /// lines. The mutex only makes this type `Sync`; it is never locked.
    lines: Mutex<Receiver<String>>,
    addresses: BTreeMap<String, SocketAddr>,
    is_ready: bool,
}

/// Why a server did not become ready.
#[derive(Debug, Error)]
pub enum StartupError {
    /// The process cannot be started.
    #[error("cannot start the process: {0}")]
    Spawn(#[from] io::Error),
    /// The output ended before the expected line.
    #[error("the process exited before it was ready; see its messages above")]
    Exited,
    /// The expected line did not come in time.
    #[error("the process was not ready after {0:?}")]
    Timeout(Duration),
}

impl SwitchboardProcess {
    /// Starts `command`, which runs the Switchboard binary.
    pub fn spawn(command: &mut Command) -> io::Result<SwitchboardProcess> {
        let mut process = ChildProcess::spawn(command.stdout(Stdio::piped()))?;
        let (sender, lines) = channel();
        process.for_each_line(move |line| {
            // The output is read to its end even if the owner has stopped listening: a full pipe
            // would block the process.
            let _ = sender.send(line);
        });
        let lines = Mutex::new(lines);
        let addresses = BTreeMap::new();
        Ok(SwitchboardProcess { process, lines, addresses, is_ready: false })
    }

    /// Returns the underlying child process.
    pub fn process(&self) -> &ChildProcess {
        &self.process
    }

    /// Returns the underlying child process mutably, to write to its input or to stop it.
    pub fn process_mut(&mut self) -> &mut ChildProcess {
        &mut self.process
    }

    /// Waits up to `timeout` for the next line of standard output.
    pub fn next_line(&mut self, timeout: Duration) -> Result<String, StartupError> {
        let line = self.lines.get_mut().recv_timeout(timeout).map_err(|error| match error {
            RecvTimeoutError::Disconnected => StartupError::Exited,
            RecvTimeoutError::Timeout => StartupError::Timeout(timeout),
        })?;
        let listener = line.strip_prefix("listening ").and_then(|rest| rest.split_once(' '));
        if let Some((name, Ok(address))) = listener.map(|(name, at)| (name, at.parse())) {
            self.addresses.insert(name.to_owned(), address);
        }
        self.is_ready |= line == "ready";
        Ok(line)
    }

    /// Waits until the server has printed `ready`.
    pub fn wait_ready(&mut self, timeout: Duration) -> Result<(), StartupError> {
        let deadline = Instant::now() + timeout;
        while !self.is_ready {
            self.next_line(deadline.saturating_duration_since(Instant::now()))?;
        }
        Ok(())
    }

    /// Waits until the server has announced this many listeners. A store that waits for its cluster
    /// listens long before it is ready.
    pub fn wait_listening(
        &mut self,
        listeners: usize,
        timeout: Duration,
    ) -> Result<(), StartupError> {
        let deadline = Instant::now() + timeout;
        while self.addresses.len() < listeners {
            self.next_line(deadline.saturating_duration_since(Instant::now()))?;
        }
        Ok(())
    }

    /// The addresses announced so far, by the names of the listeners.
    pub fn addresses(&self) -> &BTreeMap<String, SocketAddr> {
        &self.addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn server(script: &str) -> SwitchboardProcess {
        SwitchboardProcess::spawn(Command::new("sh").args(["-c", script])).unwrap()
    }

    #[test]
    fn announced_addresses_are_known_once_the_server_is_ready() {
        let mut server =
            server("echo listening store-grpc 127.0.0.1:7400; echo ready; exec sleep 60");
        server.wait_listening(1, TIMEOUT).unwrap();
        server.wait_ready(TIMEOUT).unwrap();
        assert_eq!(server.addresses()["store-grpc"], "127.0.0.1:7400".parse().unwrap());
    }

    #[test]
    fn a_server_that_exits_is_distinguished_from_a_slow_one() {
        assert!(matches!(server("exit 1").wait_ready(TIMEOUT), Err(StartupError::Exited)));
        let slow = server("exec sleep 60").wait_ready(Duration::from_millis(10));
        assert!(matches!(slow, Err(StartupError::Timeout(_))), "{slow:?}");
    }
}
