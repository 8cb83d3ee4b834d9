//! Starts the processes of Switchboard on this machine, and runs its load generator.

pub(crate) mod bench_users;
mod full;
pub(crate) mod security;
mod store_cluster;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;
use switchboard_harness::{TestBinary, TestProcess, dev_args};
use tempfile::TempDir;

use crate::chat_client::ChatServers;
use crate::measure::Throughput;
use crate::run::BenchRun;

pub use full::FullDeployment;
pub use security::DeploymentSecurity;
pub use store_cluster::StoreCluster;

/// An address with a port chosen by the system.
const ANY_PORT: &str = "127.0.0.1:0";
/// Like the peers, servers log only trouble. More would bury the progress of the report.
const QUIET_LOG: (&str, &str) = ("SWITCHBOARD_LOG__FILTER", "warn,openraft=error");
/// Environment variable with the path of the Switchboard binary. By default, the binary is expected
/// in the directory of this executable.
pub const BINARY_VARIABLE: &str = "BINARY";

/// The JSON report of `switchboard bench`.
#[derive(Clone, Debug, Deserialize)]
pub struct BenchReport(pub Value);

impl BenchReport {
    /// The number at a path such as `latency_ms.p99`; NaN if there is none. A run in which no
    /// measured call was answered has no latency, although its report says 0.
    pub fn number(&self, path: &str) -> f64 {
        if path.starts_with("latency_ms.") && self.0["calls_answered"] == 0 {
            return f64::NAN;
        }
        path.split('.').fold(&self.0, |value, key| &value[key]).as_f64().unwrap_or(f64::NAN)
    }

    /// The rate, latency and CPU time of a load.
    pub fn throughput(&self) -> Throughput {
        Throughput {
            per_second: self.number("items_per_s"),
            cpu_us: self.number("server_cpu_us_per_item"),
            p50_ms: self.number("latency_ms.p50"),
            p99_ms: self.number("latency_ms.p99"),
        }
    }
}

/// Returns the path of the Switchboard binary.
pub fn binary() -> Result<PathBuf> {
    if let Some(binary) = std::env::var_os(BINARY_VARIABLE) {
        return Ok(binary.into());
    }
    let own = std::env::current_exe()?;
    let binary = own.parent().unwrap_or(Path::new(".")).join("switchboard");
    ensure!(
        binary.is_file(),
        "{} does not exist: run `cargo build --profile dist -p switchboard`, or set \
         {BINARY_VARIABLE} to the path of the binary",
        binary.display()
    );
    Ok(binary)
}

/// Prints a warning if the version of a Switchboard binary says that it is unoptimized.
pub(crate) fn warn_if_unoptimized(binary: &Path) {
    let version = TestBinary::new(binary).run(["--version"]);
    if version.is_ok_and(|version| version.contains("unoptimized")) {
        eprintln!("warning: {} is unoptimized: build it with --release", binary.display());
    }
}

/// The binary for servers and operator commands, with these environment variables.
fn quiet_binary(settings: &[(&str, &str)]) -> Result<TestBinary> {
    let binary = TestBinary::new(binary()?).with_variables([QUIET_LOG]);
    Ok(binary.with_variables(settings.iter().copied()))
}

/// A running `switchboard dev`: store, chat and gateway in one process.
pub(crate) struct DevDeployment {
    // Fields are dropped in declaration order: the process must exit before its data is deleted.
    server: TestProcess,
    _data: TempDir,
}

impl DevDeployment {
    /// Starts the process and waits until it is ready.
    pub(crate) fn start(run: &BenchRun) -> Result<Self> {
        let data = run.scratch_dir()?;
        Ok(Self { server: quiet_binary(&[])?.start_ready(dev_args(data.path()))?, _data: data })
    }

    pub(crate) fn chat_servers(&self) -> Result<ChatServers> {
        let addresses = vec![self.server.address("gateway-tcp")?];
        Ok(ChatServers { addresses, pids: vec![self.server.pid()] })
    }
}

/// Runs `switchboard bench` and returns its report. If the run had faults, the command exits with
/// an error but still prints the report.
pub(crate) fn bench(arguments: &[&str], settings: &[(&str, &str)]) -> Result<BenchReport> {
    let binary = TestBinary::new(binary()?).with_variables(settings.iter().copied());
    let arguments = [&["bench"], arguments, &["--output", "json"]].concat();
    let output = binary.command(&arguments).stdin(Stdio::null()).output()?;
    serde_json::from_slice(&output.stdout).with_context(|| {
        let errors = String::from_utf8_lossy(&output.stderr);
        format!("`switchboard {}` printed no report: {}", arguments.join(" "), errors.trim())
    })
}

/// Formats `pids` as the `--pid` argument of `switchboard bench`.
pub fn pid_list(pids: &[u32]) -> String {
    pids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_run_without_answers_meets_no_latency_target() {
        let report =
            |calls| BenchReport(json!({"calls_answered": calls, "latency_ms": {"p99": 0}}));
        assert!(report(0).number("latency_ms.p99").is_nan());
        assert!(report(1).number("latency_ms.p99") <= 25.0);
    }
}
