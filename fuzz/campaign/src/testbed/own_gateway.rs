//! A gateway of one's own behind the balancer: `docs/examples/gateway.py`, or its equal in Rust.
//!
//! Both speak lines of JSON with their devices, and both end when their lease does. A supervisor
//! starts them again.

mod connection;
mod incarnation;
mod store_calls;

use std::convert::Infallible;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::connection::serve_device;
use self::incarnation::OwnIncarnation;
use super::host::TestHost;
use super::servers::SECRET_FILE;
use crate::limits::OWN_RETRY_PAUSE;

pub(crate) const OWN_GATEWAY_NAME: &str = "own-gateway";
/// The gateway listens on the loopback address of the seed, which no fault reaches.
pub(crate) const OWN_GATEWAY_ADDRESS: (&str, u16) = ("127.0.0.1", 9000);
const PYTHON_SOURCE: &str = include_str!("../../../../docs/examples/gateway.py");

/// Runs the gateway until the future is dropped. With an `interpreter`, it is the Python example.
pub(crate) async fn supervise_own_gateway(interpreter: Option<PathBuf>, mut log: File) {
    loop {
        let Err(error) = match &interpreter {
            Some(interpreter) => run_in_python(interpreter, &log).await,
            None => run_in_rust(&log).await,
        };
        // The log only explains findings.
        let _ = writeln!(log, "the gateway has ended: {error:#}");
        sleep(OWN_RETRY_PAUSE).await;
    }
}

async fn run_in_python(interpreter: &Path, log: &File) -> Result<Infallible> {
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

async fn run_in_rust(log: &File) -> Result<Infallible> {
    let gateway = Arc::new(OwnIncarnation::register(OWN_GATEWAY_NAME, log.try_clone()?).await?);
    tokio::select! {
        ended = gateway.keep_lease() => ended,
        never = gateway.follow_events() => match never {},
        failed = accept_devices(&gateway) => failed,
    }
}

/// Dropping the future closes all connections.
async fn accept_devices(gateway: &Arc<OwnIncarnation>) -> Result<Infallible> {
    let listener = TcpListener::bind(OWN_GATEWAY_ADDRESS).await?;
    let mut connections = JoinSet::new();
    let mut connection_id = 0;
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        connection_id += 1;
        connections.spawn(serve_device(gateway.clone(), connection_id, socket));
        while connections.try_join_next().is_some() {}
    }
}
