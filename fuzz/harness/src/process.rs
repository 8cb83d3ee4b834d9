//! A running process.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rand::RngExt as _;
use rand::rngs::StdRng;
use switchboard_loadgen::process::{ChildProcess, Signal, SwitchboardProcess};

use crate::wait::wait_until;

/// Lines from the end of a process's standard error that are shown after a failure.
const FAILURE_LINES: usize = 40;

/// Where a process writes its standard error.
#[derive(Clone, Debug)]
pub enum ErrorOutput {
    /// To the standard error of this process. [`TestProcess`] then cannot read it.
    Inherited,
    /// To a file that vanishes with the [`TestProcess`].
    Temporary,
    /// To the end of this file.
    File(PathBuf),
}

/// A process that can be restarted with the same command. Dropping it sends SIGKILL. If the thread
/// panics, the end of the process's standard error is printed.
#[derive(Debug)]
pub struct TestProcess {
    command: Command,
    process: SwitchboardProcess,
    /// The standard error, unless it is inherited.
    errors: Option<File>,
    /// The offset in `errors` at which the output since the last restart begins.
    errors_start: u64,
    timeout: Duration,
}

impl TestProcess {
    /// Starts any command. No wait for the process takes longer than `timeout`.
    pub fn spawn(mut command: Command, errors: &ErrorOutput, timeout: Duration) -> Result<Self> {
        let errors = match errors {
            ErrorOutput::Inherited => None,
            ErrorOutput::Temporary => Some(tempfile::tempfile()?),
            ErrorOutput::File(path) => {
                let file = File::options().create(true).read(true).append(true).open(path);
                Some(file.with_context(|| format!("cannot write {}", path.display()))?)
            }
        };
        if let Some(file) = &errors {
            command.stderr(file.try_clone()?);
        }
        let errors_start = file_length(errors.as_ref());
        let process = spawn(command.stdin(Stdio::piped()))?;
        Ok(Self { command, process, errors, errors_start, timeout })
    }

    /// Kills the process if it still runs, and starts its command again without waiting for it.
    pub fn respawn(&mut self) -> Result<()> {
        self.kill()?;
        self.errors_start = file_length(self.errors.as_ref());
        self.process = spawn(&mut self.command)?;
        Ok(())
    }

    /// Like [`Self::respawn`], and waits until the server is ready.
    pub fn restart(&mut self) -> Result<()> {
        self.respawn()?;
        self.wait_ready().map(drop)
    }

    /// Kills the server, and restarts it after at most half a second.
    pub fn kill_and_restart(&mut self, random: &mut StdRng) -> Result<()> {
        self.kill()?;
        std::thread::sleep(Duration::from_millis(random.random_range(0..500)));
        self.restart()
    }

    /// The value of `flag` on the command line. Panics if the flag is missing.
    #[track_caller]
    pub fn arg(&self, flag: &str) -> String {
        let value = self.command.get_args().skip_while(|arg| *arg != flag).nth(1);
        value.unwrap_or_else(|| panic!("{self} has no {flag}")).to_string_lossy().into_owned()
    }

    /// The address that the server has announced for a listener, such as `gateway-tcp`.
    pub fn address(&self, listener: &str) -> Result<SocketAddr> {
        let address = self.process.addresses().get(listener).copied();
        address.with_context(|| format!("{self} has no listener {listener}"))
    }

    /// Waits until the server is ready, and returns the addresses of its listeners.
    pub fn wait_ready(&mut self) -> Result<BTreeMap<String, SocketAddr>> {
        self.process.wait_ready(self.timeout).with_context(|| self.describe_failure())?;
        Ok(self.process.addresses().clone())
    }

    /// Whether the server has printed `ready` since its last restart.
    pub fn is_ready(&mut self) -> bool {
        self.process.wait_ready(Duration::ZERO).is_ok()
    }

    /// Waits until the server has announced this many listeners. A store that waits for its cluster
    /// listens long before it is ready.
    pub fn wait_listening(&mut self, listeners: usize) -> Result<()> {
        let listening = self.process.wait_listening(listeners, self.timeout);
        listening.with_context(|| self.describe_failure())
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.process().pid()
    }

    /// The process of the operating system.
    pub fn child(&mut self) -> &mut ChildProcess {
        self.process.process_mut()
    }

    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        self.child().is_running()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.process.process().signal(signal).with_context(|| format!("cannot signal {self}"))
    }

    /// Sends SIGSTOP. On Linux, also waits until all threads have stopped, because they run on
    /// until one of them handles the signal. Panics after [`crate::TIMEOUT`].
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        if cfg!(target_os = "linux") {
            wait_until("all threads have stopped", || is_stopped(self.pid()));
        }
        Ok(())
    }

    /// Sends SIGKILL, and waits for the exit.
    pub fn kill(&mut self) -> Result<()> {
        self.child().kill().map(drop).with_context(|| format!("cannot kill {self}"))
    }

    /// Sends SIGTERM, and waits for the exit.
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait()
    }

    /// Waits for the exit.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        let timeout = self.timeout;
        self.child().wait(timeout)?.with_context(|| format!("{self} still runs after {timeout:?}"))
    }

    /// Kills the process if it still runs, and returns its standard error since its last restart.
    pub fn stderr(&mut self) -> String {
        // Fails only if the process has exited.
        let _ = self.child().kill();
        self.read_errors()
    }

    fn read_errors(&self) -> String {
        let Some(file) = &self.errors else { return String::new() };
        let length = file_length(Some(file)).saturating_sub(self.errors_start);
        let mut bytes = vec![0; length as usize];
        match file.read_exact_at(&mut bytes, self.errors_start) {
            Ok(()) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) => panic!("cannot read the error output of {self}: {error}"),
        }
    }

    fn describe_failure(&self) -> String {
        let errors = self.read_errors();
        let lines: Vec<_> = errors.lines().collect();
        let end = lines[lines.len().saturating_sub(FAILURE_LINES)..].join("\n");
        format!("{self}, whose error output ends with:\n{end}")
    }
}

/// A test's dialogue with a process. These methods panic like assertions.
impl TestProcess {
    /// Writes a line to standard input.
    #[track_caller]
    pub fn write_line(&mut self, line: &str) {
        self.child().write_line(line).expect("the process reads its input");
    }

    /// Reads lines of standard output until one contains `part`, and returns that line.
    #[track_caller]
    pub fn wait_for_line(&mut self, part: &str) -> String {
        let mut lines = Vec::new();
        loop {
            match self.process.next_line(self.timeout) {
                Ok(line) if line.contains(part) => return line,
                Ok(line) => lines.push(line),
                Err(error) => panic!("no line with `{part}`: {error}\n{lines:?}"),
            }
        }
    }

    /// Waits until standard error has a line with `part`, and returns the rest of that line.
    #[track_caller]
    pub fn wait_for_message(&self, part: &str) -> String {
        let mut found = None;
        wait_until(&format!("a message with `{part}`"), || {
            let errors = self.read_errors();
            let complete_lines = errors.rsplit_once('\n').map_or("", |(lines, _)| lines);
            let rest = complete_lines.lines().find_map(|line| line.split_once(part));
            found = rest.map(|(_, rest)| rest.trim().to_owned());
            found.is_some()
        });
        found.expect("the wait has ended")
    }

    /// The text of `/metrics` of a server that was started with `--http`.
    #[track_caller]
    pub fn metrics(&self) -> String {
        http_get(self.arg("--http"), "/metrics").1
    }
}

impl fmt::Display for TestProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", describe(&self.command))
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        if std::thread::panicking() && self.errors.is_some() {
            eprintln!("--- {}", self.describe_failure());
        }
    }
}

fn spawn(command: &mut Command) -> Result<SwitchboardProcess> {
    let process = SwitchboardProcess::spawn(command);
    process.with_context(|| format!("cannot start `{}`", describe(command)))
}

/// True if `/proc` shows each thread of the process as stopped by a signal.
fn is_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists");
    threads.flatten().all(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status"));
        status.is_ok_and(|status| status.contains("State:\tT"))
    })
}

fn file_length(file: Option<&File>) -> u64 {
    file.and_then(|file| file.metadata().ok()).map_or(0, |metadata| metadata.len())
}

/// The command line. Unlike the `Debug` form of a command, it leaves out the environment.
pub(crate) fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Returns the head, in lower case, and the body of the response to a GET request. Panics if the
/// server does not answer.
#[track_caller]
pub fn http_get(address: impl ToSocketAddrs, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).expect("the server listens");
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("the server reads");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("the server answers");
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").expect("a response has a head");
    (head.to_lowercase(), body.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::TIMEOUT;

    #[test]
    fn a_restarted_process_has_its_own_readiness_and_error_output() {
        let mut command = Command::new("sh");
        command.args(["-c", "read word; echo got $word >&2; echo ready; exec sleep 60"]);
        let mut process = TestProcess::spawn(command, &ErrorOutput::Temporary, TIMEOUT).unwrap();
        for word in ["first", "second"] {
            assert!(!process.is_ready());
            process.write_line(word);
            process.wait_ready().unwrap();
            assert!(process.is_ready());
            assert_eq!(process.stderr(), format!("got {word}\n"));
            process.respawn().unwrap();
        }
    }
}
