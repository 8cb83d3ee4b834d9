//! A child process that does not outlive its owner.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStderr, ChildStdout, Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Interval at which [`ChildProcess::wait`] checks for the exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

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

#[cfg(test)]
mod tests {
    use std::process::Stdio;
    use std::sync::mpsc;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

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
}
