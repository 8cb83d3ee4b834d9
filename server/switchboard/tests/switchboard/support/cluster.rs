//! Servers with fixed addresses, which they keep when they are killed and restarted.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use switchboard_loadgen::process::free_addresses;

use super::network::{Namespace, TestNetwork};
use super::{TestProcess, command, http_get, run_successfully};

/// Maximum number of attempts to start a server. An attempt fails if another process takes one of
/// its ports first.
const START_ATTEMPTS: usize = 20;
/// Nodes of a test cluster.
const NODES: u32 = 3;

/// A store, gateway or chat.
pub(crate) struct TestServer {
    /// The subcommand that runs it.
    pub(crate) kind: &'static str,
    args: Vec<String>,
    pub(crate) process: TestProcess,
    /// How many times the server has been killed.
    pub(crate) kills: u32,
    /// `None` if the server runs in the network namespace of the test.
    namespace: Option<Namespace>,
}

impl TestServer {
    /// Starts a server with a free address for each flag in `address_flags`, and waits until it
    /// listens.
    pub(crate) fn start(kind: &'static str, args: &[&str], address_flags: &[&str]) -> TestServer {
        for _ in 0..START_ATTEMPTS {
            let addresses = free_addresses(address_flags.len()).expect("there are free ports");
            let mut all_args = vec![kind.to_owned()];
            all_args.extend(args.iter().map(|arg| (*arg).to_owned()));
            for (flag, address) in address_flags.iter().zip(addresses) {
                all_args.extend([(*flag).to_owned(), address.to_string()]);
            }
            let mut process = spawn(kind, &all_args, None);
            if process.wait_listening(address_flags.len()).is_ok() {
                return TestServer { kind, args: all_args, process, kills: 0, namespace: None };
            }
        }
        panic!("a {kind} does not start");
    }

    /// Starts a store in a network namespace.
    fn start_store_in(namespace: Namespace, args: &[&str]) -> TestServer {
        let mut all_args = vec!["store".to_owned()];
        all_args.extend(args.iter().map(|arg| (*arg).to_owned()));
        all_args.extend(["--listen".to_owned(), namespace.address()]);
        all_args.extend(["--http", "127.0.0.1:7401", "--insecure"].map(str::to_owned));
        let mut process = spawn("store", &all_args, Some(&namespace));
        if let Err(error) = process.wait_listening(2) {
            panic!("a store does not start: {error}\n{}", process.stderr());
        }
        let namespace = Some(namespace);
        TestServer { kind: "store", args: all_args, process, kills: 0, namespace }
    }

    pub(crate) fn namespace(&self) -> Option<&Namespace> {
        self.namespace.as_ref()
    }

    /// Returns the value of `flag` on the server's command line.
    pub(crate) fn arg(&self, flag: &str) -> String {
        let index = self.args.iter().position(|arg| arg == flag).expect("the flag was passed");
        self.args[index + 1].clone()
    }

    /// The text of its `/metrics`.
    pub(crate) fn metrics(&self) -> String {
        http_get(self.arg("--http"), "/metrics").1
    }

    /// Sends SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
        self.kills += 1;
    }

    /// Starts the server again with the same arguments, and waits until it is ready.
    pub(crate) fn restart(&mut self) {
        self.process = spawn(self.kind, &self.args, self.namespace.as_ref());
        self.process.wait_ready();
    }

    /// Starts a store again, and waits only until it listens.
    pub(crate) fn restart_store_unready(&mut self) {
        self.process = spawn(self.kind, &self.args, self.namespace.as_ref());
        self.process.wait_listening(2).expect("the store starts");
    }

    /// Kills the server and restarts it after at most half a second.
    pub(crate) fn kill_and_restart(&mut self, random: &mut StdRng) {
        self.kill();
        std::thread::sleep(Duration::from_millis(random.random_range(0..500)));
        self.restart();
    }
}

fn spawn(kind: &str, args: &[String], namespace: Option<&Namespace>) -> TestProcess {
    let address = args.iter().position(|arg| arg == "--listen").map_or("", |at| &args[at + 1]);
    let mut command = match namespace {
        None => command(args),
        Some(namespace) => namespace.command(args),
    };
    TestProcess::spawn(&mut command, log_file(kind, address))
}

/// Opens the file in the `SWITCHBOARD_TEST_LOGS` directory that collects a server's output across
/// restarts. Returns `None` if the variable is not set.
fn log_file(kind: &str, address: &str) -> Option<File> {
    let dir = std::env::var_os("SWITCHBOARD_TEST_LOGS")?;
    let name = format!("{kind}-{}.log", address.replace(':', "-"));
    std::fs::create_dir_all(&dir).expect("the directory can be created");
    let file = File::options().create(true).append(true).open(Path::new(&dir).join(name));
    Some(file.expect("the log can be created"))
}

/// Starts a cluster of three stores. If `SWITCHBOARD_TEST_NETNS` is set, each has a network
/// namespace.
pub(crate) fn start_cluster(data: &Path, shards: u32) -> Vec<TestServer> {
    start_cluster_with_settings("", data, shards)
}

/// Like [`start_cluster`], with settings for all stores in TOML.
pub(crate) fn start_cluster_with_settings(
    settings: &str,
    data: &Path,
    shards: u32,
) -> Vec<TestServer> {
    init_cluster(start_stores(settings, data), shards, &[])
}

/// Starts three stores that do not belong to a cluster yet.
pub(crate) fn start_stores(settings: &str, data: &Path) -> Vec<TestServer> {
    let config = data.join("store.toml");
    std::fs::write(&config, settings).expect("the configuration can be written");
    let config = config.display().to_string();
    let network = std::env::var_os("SWITCHBOARD_TEST_NETNS").map(|_| TestNetwork::create(NODES));
    let start = |node: u32| {
        let (data, id) = (data.join(format!("store-{node}")), node.to_string());
        let data = data.display().to_string();
        let args = ["--config", &config, "--node-id", &id, "--data", &data];
        match &network {
            None => TestServer::start("store", &args, &["--listen", "--http"]),
            Some(network) => {
                TestServer::start_store_in(Namespace::new(network.clone(), node), &args)
            }
        }
    };
    (1..=NODES).map(start).collect()
}

/// Runs `cluster init` for the stores, with `flags` as extra arguments.
pub(crate) fn init_cluster(
    mut stores: Vec<TestServer>,
    shards: u32,
    flags: &[&str],
) -> Vec<TestServer> {
    let peers: Vec<String> = (1..=NODES)
        .zip(&stores)
        .map(|(node, store)| format!("{node}={}", store.arg("--listen")))
        .collect();
    let (peers, shards, first) = (peers.join(","), shards.to_string(), stores[0].arg("--listen"));
    let init = ["cluster", "init", "--store", &first, "--peers", &peers, "--shards", &shards];
    run_successfully([&init, flags].concat());
    for store in &mut stores {
        store.process.wait_ready();
    }
    stores
}

/// The value of `--store` for these stores.
pub(crate) fn store_addresses(stores: &[TestServer]) -> String {
    stores.iter().map(|store| store.arg("--listen")).collect::<Vec<_>>().join(",")
}
