//! The gateway processes of a storm, and the sessions that look-ups still return for killed ones.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_api::v1::register_request::Kind;
use switchboard_api::v1::{Read, SessionInfo};
use switchboard_sdk::Client;

use crate::LoadError;
use crate::load::users::prefixed_user;
use crate::process::{StartupError, SwitchboardProcess};

/// How long a gateway may take until it is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// An address with a port chosen by the system.
const ANY_PORT: &str = "127.0.0.1:0";

/// A running gateway; killed when dropped.
#[derive(Debug)]
pub(super) struct StormGateway {
    name: String,
    process: SwitchboardProcess,
}

impl StormGateway {
    /// Starts a gateway that listens for devices on `address`, and waits until it is ready.
    /// Settings that are not among the arguments come from the environment of this process.
    pub(super) async fn start(
        arguments: &[String],
        name: String,
        address: SocketAddr,
    ) -> Result<StormGateway, LoadError> {
        let command = gateway_command(arguments, &name, address);
        let starting = tokio::task::spawn_blocking(|| {
            let mut process = SwitchboardProcess::spawn(&mut command?)?;
            process.wait_ready(READY_TIMEOUT)?;
            Ok(process)
        });
        let started = starting.await.unwrap_or_else(|error| Err(io::Error::from(error).into()));
        match started {
            Ok(process) => Ok(StormGateway { name, process }),
            Err(source) => Err(LoadError::Gateway { name, source }),
        }
    }

    /// The name in the registry of the store.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Sends SIGKILL without waiting, so that several gateways die at the same time.
    pub(super) fn kill(&mut self) {
        // Fails only if the process has exited.
        let _ = self.process.process_mut().start_kill();
    }
}

fn gateway_command(
    arguments: &[String],
    name: &str,
    address: SocketAddr,
) -> Result<Command, StartupError> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("gateway").args(arguments).args(["--name", name]);
    command.args(["--listen", ANY_PORT, "--http", ANY_PORT, "--listen-ws", ANY_PORT]);
    command.args(["--listen-tcp", &address.to_string()]);
    // Only errors are logged, because warnings about the flood of devices are expected.
    command.env("SWITCHBOARD_LOG__FILTER", "error").stdin(Stdio::null());
    Ok(command)
}

/// The gateways that are killed, by id and incarnation.
#[derive(Debug, Clone)]
pub(super) struct KilledGateways(HashSet<(u32, u64)>);

/// What look-ups of devices returned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SessionCounts {
    /// Sessions on a killed gateway.
    pub(super) stale: usize,
    /// Users with a session on a surviving gateway.
    pub(super) live: usize,
}

impl KilledGateways {
    /// Finds the gateways with these names in the registry of the store.
    pub(super) async fn find(
        store: &Client,
        names: &HashSet<&str>,
    ) -> Result<KilledGateways, LoadError> {
        let gateways = store.list_gateways(Kind::Gateway, false).await?;
        let gateways = gateways.iter().filter(|gateway| names.contains(gateway.name.as_str()));
        let found: HashSet<_> =
            gateways.map(|gateway| (gateway.gateway_id, gateway.incarnation)).collect();
        if found.len() < names.len() {
            return Err(LoadError::GatewaysUnlisted { listed: found.len(), started: names.len() });
        }
        Ok(KilledGateways(found))
    }

    fn hosts_session(&self, session: &SessionInfo) -> bool {
        self.0.contains(&(session.gateway_id, session.incarnation))
    }

    /// Looks up devices of the crowd.
    pub(super) async fn look_up(
        &self,
        store: &Client,
        user_prefix: &str,
        devices: impl Iterator<Item = usize>,
    ) -> Result<SessionCounts, LoadError> {
        let users: Vec<_> = devices.map(|device| prefixed_user(user_prefix, device)).collect();
        let mut counts = SessionCounts::default();
        for batch in users.chunks(ITEMS_PER_BATCH_MAX) {
            for user in store.locate(batch.to_vec(), Read::Lease).await?.results {
                let stale =
                    user.sessions.iter().filter(|session| self.hosts_session(session)).count();
                counts.stale += stale;
                counts.live += usize::from(user.sessions.len() > stale);
            }
        }
        Ok(counts)
    }
}
