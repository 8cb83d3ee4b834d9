//! A complete deployment: store nodes, a chat process and gateways.

use anyhow::Result;
use switchboard_harness::TestProcess;

use super::security::{DeploymentSecurity, SecurityFiles};
use super::{ANY_PORT, BenchReport, StoreCluster, bench, pid_list, quiet_binary};
use crate::chat_client::ChatServers;
use crate::run::BenchRun;

/// A long interval between keepalives of devices. With the default of 30 s, a million devices on
/// this machine would send 33,000 frames per second, and connections would not be idle.
const KEEPALIVE: (&str, &str) = ("SWITCHBOARD_KEEPALIVE_MS", "600000");
/// Has no effect in the runs that give the gateways a key.
const ACCEPT_ANY_TOKEN: (&str, &str) = ("SWITCHBOARD_ACCEPT_ANY_TOKEN", "true");
/// Deployments with up to this many gateways use the default lease duration. With more gateways,
/// about a hundred processes share two cores while devices connect. A gateway may then wait longer
/// for the CPU than its default lease lasts.
const GATEWAYS_WITH_DEFAULT_LEASE_MAX: usize = 12;
const LONG_LEASE: (&str, &str) = ("SWITCHBOARD_LEASE_MS", "60000");
/// Lifts the login rate limit, because the benchmark measures the maximum login rate. In
/// production, the limit keeps logins from crowding out other requests.
const UNLIMITED_LOGINS: (&str, &str) = ("SWITCHBOARD_LOGINS_PER_SECOND", "1000000");

/// Running processes of a complete system.
pub struct FullDeployment {
    // Fields are dropped in declaration order, so the store stops last.
    gateways: Vec<TestProcess>,
    /// `None` if each gateway runs its own chat.
    chat: Option<TestProcess>,
    store: StoreCluster,
    files: SecurityFiles,
    security: DeploymentSecurity,
}

impl FullDeployment {
    /// Starts all processes and waits until they are ready.
    pub fn start(run: &BenchRun, gateways: usize, security: DeploymentSecurity) -> Result<Self> {
        Self::start_processes::<1>(run, gateways, security, false, &[])
    }

    /// Starts a store node and one `gateway --with-chat`, and waits until they are ready.
    pub fn start_gateway_with_chat(run: &BenchRun) -> Result<Self> {
        Self::start_processes::<1>(run, 1, DeploymentSecurity::Open, true, &[])
    }

    /// Starts three store nodes and two gateways with their chats, all with these environment variables.
    pub fn start_cluster(run: &BenchRun, variables: &[(&str, &str)]) -> Result<Self> {
        Self::start_processes::<3>(run, 2, DeploymentSecurity::Open, true, variables)
    }

    /// Starts a store node, a chat and a gateway, all with these environment variables.
    pub fn start_with_variables(run: &BenchRun, variables: &[(&str, &str)]) -> Result<Self> {
        Self::start_processes::<1>(run, 1, DeploymentSecurity::Open, false, variables)
    }

    /// The certificate that devices have to trust.
    pub fn authority(&self) -> std::path::PathBuf {
        self.files.authority()
    }

    fn start_processes<const NODES: usize>(
        run: &BenchRun,
        gateways: usize,
        security: DeploymentSecurity,
        is_chat_in_gateway: bool,
        variables: &[(&str, &str)],
    ) -> Result<Self> {
        let files = SecurityFiles::create(run, security)?;
        let environment = [&files.environment(), variables].concat();
        let limits = match gateways {
            // The load generator starts its own gateways and measures the defaults.
            0 => &[][..],
            1..=GATEWAYS_WITH_DEFAULT_LEASE_MAX => &[UNLIMITED_LOGINS],
            _ => &[UNLIMITED_LOGINS, LONG_LEASE],
        };
        let settings = [limits, &environment].concat();
        let store = StoreCluster::start_with_settings::<NODES>(
            run,
            StoreCluster::DEFAULT_SHARDS,
            &settings,
        )?;
        let addresses = store.addresses();
        let any_port = ["--listen", ANY_PORT, "--http", ANY_PORT];
        let chat = ["chat", "--name", "chat", "--store", &addresses];
        let binary = quiet_binary(&environment)?;
        let start_chat = || binary.start_ready([&chat[..], &any_port].concat());
        let chat = (!is_chat_in_gateway).then(start_chat).transpose()?;
        let binary = binary.with_variables([KEEPALIVE, ACCEPT_ANY_TOKEN]);
        let start_gateway = |number: usize| {
            let name = format!("gateway-{number}");
            let mut arguments = vec!["gateway", "--name", &name, "--store", &addresses];
            arguments.extend(any_port);
            arguments.extend(["--listen-tcp", ANY_PORT, "--listen-ws", ANY_PORT]);
            arguments.extend(files.gateway_arguments());
            if is_chat_in_gateway {
                arguments.extend(["--with-chat", "--chat-port", "0"]);
            }
            binary.start_ready(arguments)
        };
        let gateways = (0..gateways).map(start_gateway).collect::<Result<_>>()?;
        Ok(Self { gateways, chat, store, files, security })
    }

    /// Returns the gateway addresses, formatted as the `--gateway` argument.
    pub fn gateway_addresses(&self) -> Result<String> {
        let (listener, scheme) = match self.security {
            DeploymentSecurity::DeviceTls | DeploymentSecurity::AllTls => ("gateway-tls", "tls"),
            DeploymentSecurity::Open | DeploymentSecurity::TokensAndRoles => ("gateway-tcp", "tcp"),
        };
        self.gateway_urls(listener, scheme)
    }

    fn gateway_urls(&self, listener: &str, scheme: &str) -> Result<String> {
        let url = |gateway: &TestProcess| Ok(format!("{scheme}://{}", gateway.address(listener)?));
        Ok(self.gateways.iter().map(url).collect::<Result<Vec<_>>>()?.join(","))
    }

    /// The gateways' addresses for plain TCP, and all processes.
    pub(crate) fn chat_servers(&self) -> Result<ChatServers> {
        let addresses = self.gateways.iter().map(|server| server.address("gateway-tcp"));
        Ok(ChatServers { addresses: addresses.collect::<Result<_>>()?, pids: self.pids() })
    }

    /// Returns the store addresses, formatted as the `--store` argument.
    pub fn store_addresses(&self) -> String {
        self.store.addresses()
    }

    /// The process ids of the gateways.
    pub fn gateway_pids(&self) -> Vec<u32> {
        self.gateways.iter().map(TestProcess::pid).collect()
    }

    /// The process ids of all servers.
    pub fn pids(&self) -> Vec<u32> {
        let mut pids = self.gateway_pids();
        pids.extend(self.chat.iter().map(TestProcess::pid));
        pids.extend(self.store.pids());
        pids
    }

    /// Runs `switchboard bench message` with these arguments. Its devices always use plain TCP.
    pub fn bench_messages(&self, arguments: &[&str]) -> Result<BenchReport> {
        let store = self.store_addresses();
        let gateways = self.gateway_urls("gateway-tcp", "tcp")?;
        let pids = pid_list(&self.pids());
        let servers = ["--store", &store, "--gateway", &gateways, "--pid", &pids];
        let arguments = [&["message", "--quiet"], &servers[..], arguments].concat();
        match self.security {
            DeploymentSecurity::DeviceTls | DeploymentSecurity::AllTls => {
                bench(&arguments, &self.files.environment())
            }
            DeploymentSecurity::Open | DeploymentSecurity::TokensAndRoles => self.bench(&arguments),
        }
    }

    /// Runs `switchboard bench` with these arguments.
    pub fn bench(&self, arguments: &[&str]) -> Result<BenchReport> {
        let arguments = [arguments, &self.files.bench_arguments()].concat();
        bench(&arguments, &self.files.environment())
    }
}
