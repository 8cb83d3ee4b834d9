//! Probes: measurements in their own process.
//!
//! The memory usage of a process is only meaningful if the process did nothing else. The startup
//! time of a process can only be measured by another process. A probe is a function from arguments
//! to figures, both as JSON. [`run`] starts this executable again with the hidden subcommand
//! `probe`, which calls the function.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::{Serialize, de::DeserializeOwned};

/// Runs a probe in a new process and returns its figures.
pub fn run<A: Serialize, F: DeserializeOwned>(name: &str, arguments: &A) -> Result<F> {
    read_figures(name, &mut command(name, arguments)?)
}

/// Like [`run`], in a program that has the system's allocator instead of that of the servers.
pub fn run_embedded<A: Serialize, F: DeserializeOwned>(name: &str, arguments: &A) -> Result<F> {
    let program = std::env::current_exe()?.with_file_name("switchboard-embedder");
    ensure!(program.exists(), "{} is missing: build all of the package", program.display());
    read_figures(name, Command::new(program).args(command(name, arguments)?.get_args()))
}

/// Runs the [`command`] of a probe and returns its figures.
pub fn read_figures<F: DeserializeOwned>(name: &str, command: &mut Command) -> Result<F> {
    let output = command.stdin(Stdio::null()).stdout(Stdio::piped()).output()?;
    ensure!(
        output.status.success(),
        "probe {name} failed with {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    let figures = serde_json::from_slice(&output.stdout);
    figures.with_context(|| format!("probe {name} printed no figures"))
}

/// The command that runs a probe.
pub fn command<A: Serialize>(name: &str, arguments: &A) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["probe", name, &serde_json::to_string(arguments)?]);
    Ok(command)
}
