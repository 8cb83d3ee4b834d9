//! A gateway of one's own behind the balancer: `docs/examples/gateway.py`.
//!
//! It speaks lines of JSON with its devices, and ends when its lease does. A supervisor starts it
//! again.

use std::convert::Infallible;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail};
use tokio::process::Command;
use tokio::time::sleep;

use super::host::TestHost;
use super::servers::SECRET_FILE;
use crate::limits::OWN_RETRY_PAUSE;

pub(crate) const OWN_GATEWAY_NAME: &str = "own-gateway";
/// The gateway listens on the loopback address of the seed, which no fault reaches.
pub(crate) const OWN_GATEWAY_ADDRESS: (&str, u16) = ("127.0.0.1", 9000);
const PYTHON_SOURCE: &str = include_str!("../../../../docs/examples/gateway.py");

/// Runs the gateway until the future is dropped.
pub(crate) async fn supervise_own_gateway(interpreter: PathBuf, mut log: File) {
    loop {
        let Err(error) = run_gateway(&interpreter, &log).await;
        // The log only explains findings.
        let _ = writeln!(log, "the gateway has ended: {error:#}");
        sleep(OWN_RETRY_PAUSE).await;
    }
}

async fn run_gateway(interpreter: &Path, log: &File) -> Result<Infallible> {
    let (_, port) = OWN_GATEWAY_ADDRESS;
    std::fs::write("gateway.py", PYTHON_SOURCE)?;
    let mut command = Command::new(interpreter);
    command.args(["gateway.py", OWN_GATEWAY_NAME, &TestHost::Clients.address(), SECRET_FILE]);
    command.arg(port.to_string());
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
    let status = command.kill_on_drop(true).status().await;
    bail!("{}", status.with_context(|| format!("cannot run {}", interpreter.display()))?)
}
