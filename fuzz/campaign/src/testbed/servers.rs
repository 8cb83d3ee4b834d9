//! The server processes of a seed.

use std::collections::BTreeMap;
use std::process::{Command, ExitStatus};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use rand::distr::{Alphanumeric, SampleString as _};
use switchboard_harness::{ChildProcess, ErrorOutput, TestBinary, TestProcess, cluster_init_args};

use super::clocks::HostClocks;
use super::disk::StoreDisk;
use super::host::{TestCell, TestHost};
use super::isolated_binary;
use super::logs::ServerLogs;
use crate::limits::{POLL_INTERVAL, RECOVERY_TIMEOUT, STOP_TIMEOUT};
use crate::plan::SeedPlan;

/// The key that signs login tokens, and the authority of the gateways' certificate.
pub(crate) const LOGIN_KEY_FILE: &str = "login-key";
pub(crate) const CA_FILE: &str = "certs/ca.pem";
/// The secret that signs events, and the login tokens for the gateway of one's own.
pub(crate) const SECRET_FILE: &str = "secret";
const SECRET_CHARS: usize = 48;
/// The smallest values, so that light traffic causes checkpoints, purges and snapshots.
const STORE_SETTINGS: [(&str, &str); 3] = [
    ("SWITCHBOARD_SEGMENT_BYTES", "4194304"),
    ("SWITCHBOARD_CHECKPOINT_BYTES", "1048576"),
    ("SWITCHBOARD_LOG_BYTES_MAX", "16777216"),
];

/// An error of the system under test, and not of the testbed: a process has crashed, or the cluster
/// does not do what an operator asks for.
#[derive(Debug)]
pub(crate) struct RecoveryFailure(pub(super) String);

impl std::fmt::Display for RecoveryFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// A server that belongs to the system. It may be down.
struct HostedServer {
    /// 0 unless it is a store.
    node_id: u64,
    process: Option<TestProcess>,
    /// The last result of [`ServerSet::is_ready`].
    is_ready: bool,
}

pub(crate) struct ServerSet {
    plan: SeedPlan,
    pub(crate) clocks: HostClocks,
    servers: BTreeMap<TestHost, HostedServer>,
    /// By cell, so that both use the same ids.
    last_node_ids: [u64; 2],
    pub(crate) logs: ServerLogs,
}

impl ServerSet {
    /// Creates keys and certificates. No server runs yet.
    pub(crate) fn create(plan: &SeedPlan, clocks: HostClocks) -> Result<Self> {
        let servers = BTreeMap::new();
        let logs = ServerLogs::create(plan.logs.as_deref())?;
        let set = Self { plan: plan.clone(), clocks, servers, last_node_ids: [0; 2], logs };
        let [first, second] = TestHost::GATEWAYS;
        let [.., third] = TestHost::SECOND_CELL;
        let gateways = [first, second, third].map(|host| host.ip().to_string()).join(",");
        set.run(&format!("token key {LOGIN_KEY_FILE}"))?;
        std::fs::write(SECRET_FILE, Alphanumeric.sample_string(&mut rand::rng(), SECRET_CHARS))?;
        set.run("cert init")?;
        set.run(&format!("cert issue gateway --host {gateways}"))?;
        set.clocks.ensure_offsets_work(set.binary(), LOGIN_KEY_FILE)?;
        Ok(set)
    }

    /// The command `switchboard ARGUMENTS`, on the host of the clients.
    pub(crate) fn command(&self, arguments: &str) -> Command {
        self.binary().command(arguments.split_whitespace())
    }

    /// Runs such a command for at most `RECOVERY_TIMEOUT`, and returns its output.
    pub(crate) fn run(&self, arguments: &str) -> Result<String> {
        let timeout = ["timeout", "-v", &RECOVERY_TIMEOUT.as_secs().to_string()];
        self.binary().with_wrapper(timeout).run(arguments.split_whitespace())
    }

    /// Runs an operator's command once, with the addresses of all stores.
    pub(crate) fn run_on_cluster(&self, arguments: &str) -> Result<String> {
        let mut stores = self.stores();
        // A command asks the first node for the shard map, and a node with an empty disk has none.
        stores.sort_by_key(|host| !self.servers[host].is_ready);
        let stores: Vec<_> = stores.into_iter().map(TestHost::address).collect();
        self.run(&format!("{arguments} --store {}", stores.join(",")))
    }

    pub(crate) fn binary(&self) -> TestBinary {
        let planted_bug = self.plan.planted_bug.iter().map(|bug| ("PLANTED_BUG", bug));
        isolated_binary(&self.plan.binary).with_variables(planted_bug)
    }

    /// Adds a server and starts it. A store gets a new node id and an empty disk.
    pub(crate) fn add(&mut self, host: TestHost) -> Result<()> {
        let mut node_id = 0;
        if host.is_store() {
            StoreDisk(host).create()?;
            let last = &mut self.last_node_ids[host.cell() as usize];
            *last += 1;
            node_id = *last;
        }
        self.servers.insert(host, HostedServer { node_id, process: None, is_ready: false });
        self.start(host)
    }

    /// Starts three stores, and makes a cluster of them.
    pub(crate) fn create_cluster(&mut self, cell: TestCell, shards: u32) -> Result<()> {
        let stores = cell.first_stores();
        stores.iter().try_for_each(|host| self.add(*host))?;
        let processes = stores.iter().filter_map(|host| self.servers[host].process.as_ref());
        let init = cluster_init_args(&processes.collect::<Vec<_>>(), shards).join(" ");
        let started = Instant::now();
        while let Err(error) = self.run(&init) {
            stores.iter().try_for_each(|host| self.ensure_running(*host))?;
            if stores.iter().all(|host| self.is_ready(*host)) {
                break;
            }
            ensure!(started.elapsed() < RECOVERY_TIMEOUT, error);
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Kills a store, and takes its disk away.
    pub(crate) fn remove_store(&mut self, host: TestHost) -> Result<()> {
        self.servers.remove(&host);
        StoreDisk(host).remove()
    }

    /// Lets two stopped stores change places: each takes its id and its disk to the other's host.
    pub(crate) fn swap_stores(&mut self, first: TestHost, second: TestHost) -> Result<()> {
        let mut take =
            |host| self.servers.remove(&host).with_context(|| format!("{host} is unused"));
        let swapped = [(first, take(second)?), (second, take(first)?)];
        self.servers.extend(swapped);
        StoreDisk(first).swap(StoreDisk(second))
    }

    pub(crate) fn hosts(&self) -> Vec<TestHost> {
        self.hosts_of(TestCell::First)
    }

    pub(crate) fn stores(&self) -> Vec<TestHost> {
        self.stores_of(TestCell::First)
    }

    pub(crate) fn hosts_of(&self, cell: TestCell) -> Vec<TestHost> {
        self.servers.keys().copied().filter(|host| host.cell() == cell).collect()
    }

    pub(crate) fn stores_of(&self, cell: TestCell) -> Vec<TestHost> {
        self.hosts_of(cell).into_iter().filter(|host| host.is_store()).collect()
    }

    pub(crate) fn free_store_host(&self) -> Result<TestHost> {
        let free = TestHost::STORES.into_iter().find(|host| !self.servers.contains_key(host));
        free.context("no host is free")
    }

    pub(crate) fn node_id(&self, host: TestHost) -> u64 {
        self.servers.get(&host).map_or(0, |server| server.node_id)
    }

    fn arguments(&self, host: TestHost) -> String {
        // Chat processes and gateways have to learn the last address from the cluster.
        let [stores @ .., _] = TestHost::STORES.map(TestHost::address);
        let stores = match host.cell() {
            TestCell::First => stores.join(","),
            cell @ TestCell::Second => cell.first_stores().map(TestHost::address).join(","),
        };
        let mut arguments = match host {
            TestHost::Store(_) => {
                let node_id = self.node_id(host);
                let data = StoreDisk(host).data_dir();
                format!("store --node-id {node_id} --data {data}")
            }
            TestHost::Chat(_) => {
                let url = format!("http://{}/", TestHost::webhook_address());
                let events = format!("--events-webhook {url} --events-secret-file {SECRET_FILE}");
                format!("chat --name {host} --store {stores} {events}")
            }
            TestHost::Gateway(_) | TestHost::Clients => {
                let listeners = host.device_listeners();
                let listeners =
                    listeners.map(|(name, at)| format!("--listen-{name} {at}")).join(" ");
                let tls = "--tls-cert certs/gateway.pem --tls-key certs/gateway.key";
                let logins = format!("--auth-keys {LOGIN_KEY_FILE}.pub");
                format!("gateway --name {host} --store {stores} {listeners} {tls} {logins}")
            }
        };
        arguments += &format!(" --insecure --listen {}", host.address());
        arguments
    }

    /// Starts the process of a server, without waiting for it.
    pub(crate) fn start(&mut self, host: TestHost) -> Result<()> {
        self.start_with_flags(host, &[])
    }

    /// Like [`Self::start`], with further flags for this start only.
    pub(crate) fn start_with_flags(&mut self, host: TestHost, flags: &[&str]) -> Result<()> {
        let redis = host.is_store().then(|| ("SWITCHBOARD_LISTEN_RESP", host.redis_address()));
        let settings: &[_] = if host.is_store() { &STORE_SETTINGS } else { &[] };
        let process = self
            .binary()
            .with_wrapper(host.command_prefix().split_whitespace())
            .with_variables(settings.iter().copied())
            .with_variables(redis)
            .with_errors(ErrorOutput::File(self.logs.path(host)))
            .start(self.arguments(host).split_whitespace().chain(flags.iter().copied()))?;
        let server = self.servers.get_mut(&host).with_context(|| format!("{host} is unused"))?;
        server.process = Some(process);
        server.is_ready = false;
        Ok(())
    }

    pub(crate) fn process(&mut self, host: TestHost) -> Result<&mut ChildProcess> {
        let process = self.servers.get_mut(&host).and_then(|server| server.process.as_mut());
        Ok(process.with_context(|| format!("{host} was not started"))?.child())
    }

    /// Waits until a server has announced its first listener.
    pub(crate) fn wait_listening(&mut self, host: TestHost) -> Result<()> {
        let process = self.servers.get_mut(&host).and_then(|server| server.process.as_mut());
        process.with_context(|| format!("{host} was not started"))?.wait_listening(1)
    }

    /// Whether the current process of a server has printed `ready`.
    pub(crate) fn is_ready(&mut self, host: TestHost) -> bool {
        let Some(server) = self.servers.get_mut(&host) else { return false };
        let Some(process) = &mut server.process else { return false };
        server.is_ready = process.is_ready();
        server.is_ready
    }

    /// Fails while a server of any cell is not ready. The inner error is final: a process has exited.
    pub(crate) fn check_readiness(&mut self) -> Result<Result<()>> {
        for host in TestCell::BOTH.map(|cell| self.hosts_of(cell)).concat() {
            if let Err(exit) = self.ensure_running(host) {
                return Ok(Err(exit));
            }
            ensure!(self.is_ready(host), "{host} is not ready");
        }
        Ok(Ok(()))
    }

    /// Sends SIGKILL and waits for the exit. Fails if the process had exited by itself.
    pub(crate) fn kill(&mut self, host: TestHost) -> Result<()> {
        self.ensure_running(host)?;
        self.process(host)?.kill()?;
        Ok(())
    }

    /// Sends SIGTERM and waits for the exit. Fails unless the process stops cleanly.
    pub(crate) fn stop(&mut self, host: TestHost) -> Result<()> {
        self.ensure_running(host)?;
        let status = self.process(host)?.terminate(STOP_TIMEOUT)?;
        ensure!(status.success(), self.explain_exit(host, "did not stop cleanly", status));
        Ok(())
    }

    pub(crate) fn ensure_running(&mut self, host: TestHost) -> Result<()> {
        let process = self.process(host)?;
        if process.is_running() {
            return Ok(());
        }
        let status = process.kill()?;
        bail!(self.explain_exit(host, "has exited by itself", status))
    }

    fn explain_exit(&self, host: TestHost, what: &str, status: ExitStatus) -> RecoveryFailure {
        let log = self.logs.last_lines(host);
        RecoveryFailure(format!("{host} {what} ({status}):\n{log}"))
    }
}
