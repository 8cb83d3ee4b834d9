//! Runs the Switchboard binary for tests.
//!
//! Tests wait for conditions. A wait that takes longer than [`TIMEOUT`] panics: something hangs.

pub(crate) mod cluster;
pub(crate) mod network;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use switchboard_loadgen::process::{Signal, StartupError, SwitchboardProcess};

/// Longest wait for any condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// If a test fails, this many lines of each process's standard error are printed.
const FAILURE_LINES: usize = 40;

/// The binary under test. `SWITCHBOARD_TEST_BINARY` names another one, such as a release build.
pub(crate) fn binary() -> PathBuf {
    std::env::var_os("SWITCHBOARD_TEST_BINARY")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_switchboard")), PathBuf::from)
}

/// A command that runs the binary without the `SWITCHBOARD_*` variables of this process.
pub(crate) fn command<S: AsRef<std::ffi::OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    let mut command = Command::new(binary());
    command.args(args);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("SWITCHBOARD_") {
            command.env_remove(name);
        }
    }
    command
}

/// Runs the binary and waits for it to exit.
pub(crate) fn run<S: AsRef<std::ffi::OsStr>>(args: impl IntoIterator<Item = S>) -> Output {
    command(args).stdin(Stdio::null()).output().expect("the binary starts")
}

/// Runs the binary and returns its standard output. Panics if it fails.
pub(crate) fn run_successfully<S: AsRef<std::ffi::OsStr>>(
    args: impl IntoIterator<Item = S>,
) -> String {
    let output = run(args);
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    stdout
}

/// Converts a process's output to a string.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A running binary. The process is killed when this value is dropped. If the test has failed, the
/// end of its standard error is printed.
pub(crate) struct TestProcess {
    arguments: String,
    process: SwitchboardProcess,
    stderr: Arc<Mutex<Vec<u8>>>,
    stderr_reader: Option<std::thread::JoinHandle<()>>,
}

impl TestProcess {
    pub(crate) fn start<S: AsRef<std::ffi::OsStr>>(
        args: impl IntoIterator<Item = S>,
    ) -> TestProcess {
        TestProcess::spawn(&mut command(args), None)
    }

    /// Starts a command. Its output is also appended to `log`.
    pub(crate) fn spawn(command: &mut Command, log: Option<File>) -> TestProcess {
        let arguments =
            command.get_args().map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ");
        let log = log.map(Arc::new);
        let stdout_log = log.clone();
        let log_line = move |line: &str| {
            if let Some(mut log) = stdout_log.as_deref() {
                writeln!(log, "{line}").expect("the log can be written");
            }
        };
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut process =
            SwitchboardProcess::spawn_with_tap(command, log_line).expect("the binary starts");
        let mut pipe = process.process_mut().take_stderr().expect("piped");
        let stderr = Arc::new(Mutex::new(Vec::new()));
        let captured = stderr.clone();
        let stderr_reader = std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = pipe.read(&mut bytes) {
                if let Some(mut log) = log.as_deref() {
                    log.write_all(&bytes[..length]).expect("the log can be written");
                }
                let mut captured = captured.lock().unwrap_or_else(PoisonError::into_inner);
                captured.extend_from_slice(&bytes[..length]);
            }
        });
        TestProcess { arguments, process, stderr, stderr_reader: Some(stderr_reader) }
    }

    /// Reads lines of standard output until one contains `part`.
    pub(crate) fn wait_for_line(&mut self, part: &str) -> String {
        let mut lines = Vec::new();
        loop {
            match self.process.next_line(TIMEOUT) {
                Ok(line) if line.contains(part) => return line,
                Ok(line) => lines.push(line),
                Err(error) => {
                    panic!("no line with `{part}`: {error}\n{lines:?}\n{}", self.stderr())
                }
            }
        }
    }

    /// Waits until standard error has a line with `part`, and returns what follows it.
    pub(crate) fn wait_for_message(&self, part: &str) -> String {
        let mut found = None;
        wait_until(&format!("a message with `{part}`"), || {
            let bytes = self.stderr.lock().unwrap_or_else(PoisonError::into_inner);
            let text = text(&bytes);
            let complete_lines = text.rsplit_once('\n').map_or("", |(lines, _)| lines);
            found = complete_lines
                .lines()
                .find_map(|line| Some(line.split_once(part)?.1.trim().to_owned()));
            found.is_some()
        });
        found.expect("it was found")
    }

    /// Waits until the server is ready, and returns the addresses of its listeners.
    pub(crate) fn wait_ready(&mut self) -> BTreeMap<String, SocketAddr> {
        if let Err(error) = self.process.wait_ready(TIMEOUT) {
            panic!("{error}\n{}", self.stderr());
        }
        self.process.addresses().clone()
    }

    /// Waits until the server has this many listeners; see [`SwitchboardProcess::wait_listening`].
    pub(crate) fn wait_listening(&mut self, listeners: usize) -> Result<(), StartupError> {
        self.process.wait_listening(listeners, TIMEOUT)
    }

    /// Writes a line to standard input.
    pub(crate) fn write_line(&mut self, line: &str) {
        self.process.process_mut().write_line(line).expect("the process reads its input");
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.process().signal(signal).expect("the process exists");
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self) {
        self.process.process_mut().kill().expect("the process can be killed");
    }

    /// Waits for the exit.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        let status = self.process.process_mut().wait(TIMEOUT).expect("the process is a child");
        status.unwrap_or_else(|| panic!("the process still runs after {TIMEOUT:?}"))
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.process.process_mut().is_running()
    }

    /// Kills the process if it still runs, and returns its standard error.
    pub(crate) fn stderr(&mut self) -> String {
        // Fails only if the process has exited.
        let _ = self.process.process_mut().kill();
        if let Some(reader) = self.stderr_reader.take() {
            let _ = reader.join();
        }
        text(&self.stderr.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let stderr = text(&self.stderr.lock().unwrap_or_else(PoisonError::into_inner));
            let lines = last_lines(&stderr, FAILURE_LINES);
            eprintln!("--- end of the error output of `{}`:\n{lines}", self.arguments);
        }
    }
}

fn last_lines(text: &str, count: usize) -> &str {
    let text = text.trim_end();
    let start = text.rmatch_indices('\n').nth(count - 1).map_or(0, |(end, _)| end + 1);
    &text[start..]
}

/// Waits until a condition is met. `condition` describes it in the panic message.
pub(crate) fn wait_until(condition: &str, mut is_met: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_met() {
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {condition}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Returns the head, in lower case, and the body of the response to an HTTP request.
pub(crate) fn http_get(address: impl ToSocketAddrs, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).expect("the server listens");
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("the server reads");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("the server answers");
    let response = text(&response);
    let (head, body) = response.split_once("\r\n\r\n").expect("a response has a head");
    (head.to_lowercase(), body.to_owned())
}

/// Returns the arguments that run `switchboard dev` on free ports.
pub(crate) fn dev_args(data: &Path) -> Vec<String> {
    vec!["dev".into(), "--free-ports".into(), "--data".into(), data.display().to_string()]
}

/// The value of an environment variable, or a default.
pub(crate) fn env_or<T: std::str::FromStr>(name: &str, default: T) -> T {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// Writes a file of conversations for `bench replay`, in which every user talks to several others.
pub(crate) fn write_conversations(
    path: &Path,
    users: usize,
    conversations: usize,
    messages: usize,
) {
    let mut lines = String::new();
    for conversation in 0..conversations {
        let one = conversation % users;
        let other = (one + 1 + conversation / users % (users - 1)) % users;
        for n in 0..messages {
            // The users alternate after one to three messages.
            let (from, to) =
                if n / (1 + conversation % 3) % 2 == 0 { (one, other) } else { (other, one) };
            let text = match n % 7 {
                0 => String::new(),
                1 => "é".repeat(n),
                _ => format!("message {n} of conversation {conversation}"),
            };
            let line = serde_json::json!({
                "conversation": format!("c{conversation}"), "n": n, "at": n,
                "from": format!("user-{from}"), "to": format!("user-{to}"), "text": text,
            });
            lines.push_str(&format!("{line}\n"));
        }
    }
    std::fs::write(path, lines).expect("the file can be written");
}
