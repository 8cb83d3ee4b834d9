//! Worker processes: more instances of this program. They are needed because one process can open
//! only a limited number of files.
//!
//! ```text
//!   parent ──lines on stdin──▶ worker      an end of the input asks the worker to finish
//!          ◀─JSON on stdout──             each line is a report
//! ```

use std::io::{BufRead as _, Write as _};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::{mpsc, watch};

use crate::LoadError;
use crate::process::ChildProcess;

/// Maximum number of input lines that wait to be handled by a worker.
const QUEUED_LINES_MAX: usize = 16;

/// The parent's handle to a worker. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct WorkerProcess<R> {
    process: ChildProcess,
    /// Holds the latest report. Closes when the output of the worker ends.
    reports: watch::Receiver<R>,
}

impl<R: DeserializeOwned + Default + Send + Sync + 'static> WorkerProcess<R> {
    /// Runs this program again with `arguments`. The token is passed in the environment, because
    /// arguments are visible to every user of the machine.
    pub(crate) fn start(arguments: &[String], token: &str) -> Result<Self, LoadError> {
        let program = std::env::current_exe().map_err(LoadError::StartWorker)?;
        let mut command = Command::new(program);
        command.args(arguments).env("SWITCHBOARD_TOKEN", token);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = ChildProcess::spawn(&mut command).map_err(LoadError::StartWorker)?;
        let (sender, reports) = watch::channel(R::default());
        process.for_each_line(move |line| {
            if let Ok(report) = serde_json::from_str(&line) {
                sender.send_replace(report);
            }
        });
        Ok(Self { process, reports })
    }

    /// Whether the worker's standard output has closed.
    pub(crate) fn has_exited(&self) -> bool {
        self.reports.has_changed().is_err()
    }

    /// The latest report.
    pub(crate) fn latest(&self) -> watch::Ref<'_, R> {
        self.reports.borrow()
    }

    /// Waits until there is a report that this method has not returned yet.
    pub(crate) async fn next(&mut self) -> Result<watch::Ref<'_, R>, LoadError> {
        self.reports.changed().await.map_err(|_| LoadError::WorkerExited)?;
        Ok(self.reports.borrow_and_update())
    }

    /// Sends a line to the worker, which reads its input on a thread of its own.
    pub(crate) fn send(&mut self, line: &str) -> Result<(), LoadError> {
        self.process.write_line(line).map_err(|_| LoadError::WorkerExited)
    }

    /// Asks the worker to finish; its last report follows.
    pub(crate) fn finish(&mut self) {
        self.process.close_stdin();
    }
}

/// Called in a worker. Returns a channel of the lines that the parent sends, which closes at EOF.
pub(crate) fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(QUEUED_LINES_MAX);
    // A thread reads the input, because a read of standard input cannot be cancelled. The thread
    // ends with the process.
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}

/// In a worker: sends a report to the parent.
pub(crate) fn print_report(report: &impl Serialize) -> Result<(), LoadError> {
    let mut stdout = std::io::stdout().lock();
    let line = serde_json::to_string(report).map_err(|error| LoadError::Report(error.into()))?;
    writeln!(stdout, "{line}").and_then(|()| stdout.flush()).map_err(LoadError::Report)
}

/// Returns the wall-clock time, which is comparable between workers and their parent.
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
