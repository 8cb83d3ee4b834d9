//! Child processes, and free ports for them. `switchboard-harness` builds on this module.
//!
//! [`ChildProcess`] is any program. [`SwitchboardProcess`] is the Switchboard binary, which
//! announces its addresses on standard output.

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{Ipv4Addr, SocketAddr},
    process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Stdio},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use rustix::process::{Pid, kill_process};
use thiserror::Error;
use tokio::net::TcpSocket;

pub use rustix::process::Signal;

/// Lowest port handed out; many ports below it belong to well-known services.
const PORT_MIN: u16 = 10_000;
/// First ephemeral port, if the system does not report it.
const EPHEMERAL_PORT_MIN_DEFAULT: u16 = 32_768;
/// Interval at which [`ChildProcess::wait`] checks for the exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Finds `count` loopback addresses with free ports.
///
/// The ports lie below the ephemeral range, so that no outgoing connection takes a port while its
/// server is down. Another server may still take a port first. The intended server then fails to
/// start.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let ephemeral_port_min = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .unwrap_or(EPHEMERAL_PORT_MIN_DEFAULT);
    let mut ports: Vec<u16> = (PORT_MIN..ephemeral_port_min).collect();
    ports.shuffle(&mut rand::rng());
    let addresses = ports.into_iter().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let free: Vec<_> = addresses.filter(|&address| try_bind(address).is_ok()).take(count).collect();
    if free.len() < count {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("only {} of {count} ports are free below {ephemeral_port_min}", free.len()),
        ));
    }
    Ok(free)
}

/// Binds without listening. A child process that is just starting has a copy of this socket, and a
/// listening copy would keep the server from binding.
fn try_bind(address: SocketAddr) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

/// A running program. Dropping it sends SIGKILL and waits for the exit.
#[derive(Debug)]
pub struct ChildProcess {
    child: Child,
}

impl ChildProcess {
    /// Spawns `command` without changing its stdin, stdout and stderr settings.
    pub fn spawn(command: &mut Command) -> io::Result<ChildProcess> {
        command.spawn().map(|child| ChildProcess { child })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Spawns a thread that calls `on_line` for each line of the piped standard output, until EOF.
    pub fn for_each_line(&mut self, mut on_line: impl FnMut(String) + Send + 'static) {
        if let Some(stdout) = self.child.stdout.take() {
            std::thread::spawn(move || {
                BufReader::new(stdout).lines().map_while(Result::ok).for_each(&mut on_line);
            });
        }
    }

    /// Takes the piped standard output. Later calls return `None`.
    pub fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Takes the piped standard error. Later calls return `None`.
    pub fn take_stderr(&mut self) -> Option<ChildStderr> {
        self.child.stderr.take()
    }

    /// Writes a line to a piped standard input.
    pub fn write_line(&mut self, line: &str) -> io::Result<()> {
        let stdin = self.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        stdin.write_all(format!("{line}\n").as_bytes())?;
        stdin.flush()
    }

    /// Closes a piped standard input.
    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw);
        Ok(kill_process(pid.ok_or(io::ErrorKind::NotFound)?, signal)?)
    }

    /// Whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the exit; `None` if the process still runs after `timeout`.
    pub fn wait(&mut self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        let started = Instant::now();
        loop {
            let status = self.child.try_wait()?;
            if status.is_some() || started.elapsed() > timeout {
                return Ok(status);
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        self.start_kill()?;
        self.child.wait()
    }

    /// Sends SIGKILL without waiting.
    pub fn start_kill(&mut self) -> io::Result<()> {
        self.child.kill()
    }

    /// Sends SIGTERM, and SIGKILL if the process still runs after `timeout`.
    pub fn terminate(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        if self.is_running() {
            self.signal(Signal::TERM)?;
        }
        match self.wait(timeout)? {
            Some(status) => Ok(status),
            None => self.kill(),
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Both calls fail only if the process has exited and was waited for before.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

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
    use std::{net::TcpListener, sync::mpsc};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn addresses_differ_and_can_be_bound() {
        let addresses = free_addresses(3).unwrap();
        let listeners: Vec<_> = addresses.iter().map(TcpListener::bind).collect();
        assert!(listeners.len() == 3 && listeners.iter().all(Result::is_ok), "{listeners:?}");
    }

    #[test]
    fn the_port_of_a_listener_is_not_free() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let error = try_bind(listener.local_addr().unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    fn cat() -> ChildProcess {
        let mut command = Command::new("cat");
        ChildProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap()
    }

    #[test]
    fn lines_go_in_and_out_until_the_input_closes() {
        let mut process = cat();
        let (sender, lines) = mpsc::channel();
        process.for_each_line(move |line| sender.send(line).unwrap());
        process.write_line("hello").unwrap();
        assert_eq!(lines.recv_timeout(TIMEOUT).as_deref(), Ok("hello"));
        assert!(process.is_running());
        process.close_stdin();
        assert!(process.wait(TIMEOUT).unwrap().unwrap().success());
        assert!(process.write_line("too late").is_err());
    }

    #[test]
    fn terminate_ends_a_process_and_accepts_one_that_has_exited() {
        let mut process = cat();
        assert!(!process.terminate(TIMEOUT).unwrap().success());
        assert!(!process.terminate(TIMEOUT).unwrap().success());
    }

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
