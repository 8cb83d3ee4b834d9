//! A Switchboard binary, and the environment in which it runs.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::process::{ErrorOutput, TestProcess, describe};
use crate::wait::TIMEOUT;

/// A Switchboard binary, and the environment in which it runs.
#[derive(Clone, Debug)]
pub struct TestBinary {
    path: PathBuf,
    /// The words before the path in a command line.
    wrapper: Vec<OsString>,
    /// The whole environment of a process.
    variables: BTreeMap<OsString, OsString>,
    errors: ErrorOutput,
    timeout: Duration,
}

impl TestBinary {
    /// The binary at `path`, with the environment and the standard error of this process.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            wrapper: Vec::new(),
            variables: std::env::vars_os().collect(),
            errors: ErrorOutput::Inherited,
            timeout: TIMEOUT,
        }
    }

    /// The path of the binary.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps only the environment variables whose names pass the filter.
    pub fn retain_variables(mut self, filter: impl Fn(&str) -> bool) -> Self {
        self.variables.retain(|name, _| filter(&name.to_string_lossy()));
        self
    }

    /// Adds environment variables, such as settings.
    pub fn with_variables(
        mut self,
        variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Self {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        self.variables.extend(variables);
        self
    }

    /// Runs the binary through another program, such as `nsenter` or `timeout`. Signals reach the
    /// binary only if that program replaces itself with it.
    pub fn with_wrapper(mut self, words: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.wrapper.extend(words.into_iter().map(Into::into));
        self
    }

    /// Sets where started processes write their standard error.
    pub fn with_errors(self, errors: ErrorOutput) -> Self {
        Self { errors, ..self }
    }

    /// Sets the longest wait for a started process. The default is [`TIMEOUT`].
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// The command `switchboard ARGS`.
    pub fn command(&self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        let mut command = match self.wrapper.split_first() {
            None => Command::new(&self.path),
            Some((program, words)) => {
                let mut command = Command::new(program);
                command.args(words).arg(&self.path);
                command
            }
        };
        command.args(args).env_clear().envs(&self.variables);
        command
    }

    /// Runs `switchboard ARGS` to its end; see [`run_command`].
    pub fn run(&self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Result<String> {
        run_command(&mut self.command(args))
    }

    /// Starts `switchboard ARGS`, without waiting for it.
    pub fn start(&self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Result<TestProcess> {
        TestProcess::spawn(self.command(args), &self.errors, self.timeout)
    }

    /// Starts a server, and waits until it is ready.
    pub fn start_ready(
        &self,
        args: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) -> Result<TestProcess> {
        let mut server = self.start(args)?;
        server.wait_ready()?;
        Ok(server)
    }
}

/// Runs any command to its end, and returns its standard output. If the command fails, the error
/// quotes its standard error.
pub fn run_command(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run `{}`", describe(command)))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{}` failed: {}", describe(command), errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_gets_its_wrapper_and_only_the_chosen_variables() {
        let binary = TestBinary::new("env").retain_variables(|name| name == "PATH");
        let binary = binary.with_variables([("A", "1")]).with_wrapper(["env", "B=2"]);
        let printed = binary.run(["-u", "PATH"]).unwrap();
        assert_eq!(printed.lines().collect::<Vec<_>>(), ["A=1", "B=2"]);
    }
}
