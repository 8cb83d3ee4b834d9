//! Servers on loopback, and clusters of stores.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::Result;
use parking_lot::Mutex;
use switchboard_loadgen::process::StartupError;

use crate::{Operator, TestBinary, TestProcess};

/// A loopback address at which the system chooses the port.
pub const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Maximum number of attempts to start a server. An attempt fails if another process takes one of
/// its ports first.
const START_ATTEMPTS_MAX: usize = 20;
/// Maximum number of ports that [`free_addresses`] remembers: about half of those that it can find.
const USED_PORTS_MAX: usize = 10_000;

/// The ports that [`free_addresses`] has returned.
static USED_PORTS: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Finds `count` loopback addresses with free ports. No port is returned twice, so a test cannot
/// take the port of a server that a concurrent test is about to restart.
pub fn free_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    let mut used = USED_PORTS.lock();
    let mut addresses = Vec::new();
    if used.len() > USED_PORTS_MAX {
        used.clear();
    }
    while addresses.len() < count {
        let found = switchboard_loadgen::process::free_addresses(count - addresses.len())?;
        addresses.extend(found.into_iter().filter(|address| used.insert(address.port())));
    }
    Ok(addresses)
}

/// An address for a server that a test restarts, or starts late. A port that the system chose
/// could go to another socket in the meantime.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn free_address() -> SocketAddr {
    free_addresses(1).expect("a port is free")[0]
}

/// The address of the listener `name`, such as `store-grpc`, among those of a server. Panics if the
/// server has no such listener.
#[track_caller]
pub fn address_of(addresses: &[(&str, SocketAddr)], name: &str) -> SocketAddr {
    match addresses.iter().find(|(listener, _)| *listener == name) {
        Some((_, address)) => *address,
        None => panic!("no listener {name} in {addresses:?}"),
    }
}

/// Store nodes as real processes, and their operator.
#[derive(Debug)]
pub struct ProcessCluster {
    /// The nodes by ascending id, from node 1 on.
    pub stores: Vec<TestProcess>,
    /// Knows the nodes that the cluster started with, until a test changes its addresses.
    pub operator: Operator,
}

impl ProcessCluster {
    /// A cluster of running stores, whose operator runs `binary`.
    pub fn new(binary: TestBinary, stores: Vec<TestProcess>) -> Self {
        let operator = Operator::new(binary, store_addresses(&stores));
        Self { stores, operator }
    }

    /// The gRPC address of a node.
    pub fn node_address(&self, node_id: u64) -> String {
        self.stores[node_id as usize - 1].arg("--listen")
    }
}

impl TestBinary {
    /// Starts a server with a free address for each flag in `address_flags`, and waits until it
    /// listens. The server keeps these addresses when it is restarted.
    pub fn start_server(&self, args: &[&str], address_flags: &[&str]) -> Result<TestProcess> {
        let mut attempts = 0;
        loop {
            let mut all_args: Vec<_> = args.iter().map(|arg| (*arg).to_owned()).collect();
            for (flag, address) in address_flags.iter().zip(free_addresses(address_flags.len())?) {
                all_args.extend([(*flag).to_owned(), address.to_string()]);
            }
            let mut server = self.start(all_args)?;
            let Err(error) = server.wait_listening(address_flags.len()) else { return Ok(server) };
            attempts += 1;
            let has_exited = matches!(error.downcast_ref(), Some(StartupError::Exited));
            if !has_exited || attempts == START_ATTEMPTS_MAX {
                return Err(error);
            }
        }
    }

    /// Starts a store with `flags` as further arguments, and waits until it listens.
    pub fn start_store(&self, node_id: u64, data: &Path, flags: &[&str]) -> Result<TestProcess> {
        let node_id = node_id.to_string();
        let data = data.display().to_string();
        let store = ["store", "--node-id", &node_id, "--data", &data];
        self.start_server(&[&store, flags].concat(), &["--listen", "--http"])
    }

    /// Starts a store that is a cluster of its own, and waits until it listens.
    pub fn start_single_store(&self, data: &Path, flags: &[&str]) -> Result<TestProcess> {
        let data = data.display().to_string();
        let store = ["store", "--single", "--data", &data];
        self.start_server(&[&store, flags].concat(), &["--listen", "--http"])
    }

    /// Starts a chat for the stores at `store`, and waits until it listens.
    pub fn start_chat(&self, store: &str, flags: &[&str]) -> Result<TestProcess> {
        let chat = ["chat", "--store", store];
        self.start_server(&[&chat, flags].concat(), &["--listen", "--http"])
    }

    /// Starts a gateway with TCP and WebSocket for the stores at `store`, and waits until it listens.
    /// Unless `flags` give it keys, it accepts any token.
    pub fn start_gateway(&self, store: &str, flags: &[&str]) -> Result<TestProcess> {
        let gateway = ["gateway", "--accept-any-token", "--store", store];
        let address_flags = ["--listen", "--listen-tcp", "--listen-ws", "--http"];
        self.start_server(&[&gateway, flags].concat(), &address_flags)
    }

    /// Runs `cluster init` with `flags` as further arguments, and waits until the stores are ready.
    pub fn init_cluster(
        &self,
        stores: &mut [TestProcess],
        shards: u32,
        flags: &[&str],
    ) -> Result<()> {
        let init = cluster_init_args(&stores.iter().collect::<Vec<_>>(), shards);
        self.run(init.iter().map(String::as_str).chain(flags.iter().copied()))?;
        stores.iter_mut().try_for_each(|store| store.wait_ready().map(drop))
    }
}

/// The arguments of the command that makes a cluster of these stores. 0 shards are the default.
pub fn cluster_init_args(stores: &[&TestProcess], shards: u32) -> Vec<String> {
    let peer =
        |store: &&TestProcess| format!("{}={}", store.arg("--node-id"), store.arg("--listen"));
    let peers = stores.iter().map(peer).collect::<Vec<_>>().join(",");
    let first = stores[0].arg("--listen");
    let count = shards.to_string();
    let init = ["cluster", "init", "--store", &first, "--peers", &peers, "--shards", &count];
    init.into_iter().take(if shards == 0 { 6 } else { 8 }).map(str::to_owned).collect()
}

/// The value of `--store` for these stores.
pub fn store_addresses(stores: &[TestProcess]) -> String {
    stores.iter().map(|store| store.arg("--listen")).collect::<Vec<_>>().join(",")
}

/// The arguments that run `switchboard dev` on free ports.
pub fn dev_args(data: &Path) -> Vec<String> {
    vec!["dev".into(), "--free-ports".into(), "--data".into(), data.display().to_string()]
}
