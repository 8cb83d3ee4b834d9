//! Network namespaces for nodes, so that a node can be isolated. A bridge connects them. They need
//! root and iproute2, and are removed when [`TestNetwork`] is dropped.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use switchboard_harness::TestProcess;

use crate::support::server_binary;

/// The port for gRPC in each namespace.
const PORT: u16 = 7400;
/// A link-layer address that no interface has.
const UNUSED_LINK_ADDRESS: &str = "02:00:00:00:00:01";

/// Networks created by this process.
static NETWORKS: AtomicU32 = AtomicU32::new(0);

/// How a node is isolated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Nothing goes in or out.
    Complete,
    /// The node receives, but nothing that it sends arrives.
    Outgoing,
}

/// A bridge with a namespace for each node.
pub(crate) struct TestNetwork {
    nodes: u32,
    /// Part of all names and addresses, so that several tests can run at the same time.
    id: u32,
}

/// The namespace of one node.
#[derive(Clone)]
pub(crate) struct Namespace {
    network: Arc<TestNetwork>,
    node: u32,
}

fn run_ip(args: &str) {
    let status = Command::new("ip").args(args.split_whitespace()).status();
    assert!(status.expect("iproute2 is installed").success(), "ip {args} failed; it needs root");
}

impl TestNetwork {
    pub(crate) fn create(nodes: u32) -> Arc<Self> {
        let id = std::process::id() + NETWORKS.fetch_add(1, Ordering::Relaxed) * 7_919;
        let network = Arc::new(Self { nodes, id: id % 100_000 });
        let bridge = network.bridge_name();
        run_ip(&format!("link add {bridge} type bridge"));
        run_ip(&format!("addr add {}/24 dev {bridge}", network.host_address(254)));
        run_ip(&format!("link set {bridge} up"));
        for node in 1..=nodes {
            let name = network.namespace_name(node);
            let veth = network.veth_name(node);
            run_ip(&format!("netns add {name}"));
            run_ip(&format!("link add {veth} type veth peer name eth0 netns {name}"));
            run_ip(&format!("link set {veth} master {bridge} up"));
            run_ip(&format!("-n {name} addr add {}/24 dev eth0", network.host_address(node)));
            run_ip(&format!("-n {name} link set eth0 up"));
            run_ip(&format!("-n {name} link set lo up"));
        }
        network
    }

    fn bridge_name(&self) -> String {
        format!("sl{}br", self.id)
    }

    fn namespace_name(&self, node: u32) -> String {
        format!("sl{}-{node}", self.id)
    }

    fn veth_name(&self, node: u32) -> String {
        format!("sl{}v{node}", self.id)
    }

    fn host_address(&self, number: u32) -> String {
        format!("10.78.{}.{number}", self.id % 250)
    }
}

impl Drop for TestNetwork {
    fn drop(&mut self) {
        let ip_ignoring_errors = |args: [&str; 3]| {
            let _ = Command::new("ip").args(args).stderr(Stdio::null()).status();
        };
        for node in 1..=self.nodes {
            ip_ignoring_errors(["netns", "del", &self.namespace_name(node)]);
        }
        ip_ignoring_errors(["link", "del", &self.bridge_name()]);
    }
}

impl Namespace {
    pub(crate) fn new(network: Arc<TestNetwork>, node: u32) -> Self {
        Self { network, node }
    }

    /// Starts the node's store in this namespace, and waits until it listens.
    pub(crate) fn start_store(&self, config: &str, dir: &Path) -> TestProcess {
        let id = self.node.to_string();
        let name = format!("store-{}", self.node);
        let data = dir.join(&name).display().to_string();
        let listen = format!("{}:{PORT}", self.network.host_address(self.node));
        let store = ["store", "--config", config, "--node-id", &id, "--data", &data];
        let listeners = ["--listen", &listen, "--http", "127.0.0.1:7401", "--insecure"];
        let wrapper = ["ip", "netns", "exec", &self.network.namespace_name(self.node)];
        let binary = server_binary(&name).with_wrapper(wrapper);
        let mut store = binary.start([&store[..], &listeners].concat()).unwrap();
        store.wait_listening(2).unwrap();
        store
    }

    pub(crate) fn isolate(&self, isolation: Isolation) {
        match isolation {
            Isolation::Complete => {
                run_ip(&format!("link set {} down", self.network.veth_name(self.node)))
            }
            Isolation::Outgoing => self.change_neighbours(|host| {
                format!("neigh replace {host} lladdr {UNUSED_LINK_ADDRESS} nud permanent dev eth0")
            }),
        }
    }

    pub(crate) fn reconnect(&self, isolation: Isolation) {
        match isolation {
            Isolation::Complete => {
                run_ip(&format!("link set {} up", self.network.veth_name(self.node)))
            }
            Isolation::Outgoing => {
                self.change_neighbours(|host| format!("neigh del {host} dev eth0"));
            }
        }
    }

    /// Changes the link-layer addresses that the node uses for all others.
    fn change_neighbours(&self, change: impl Fn(&str) -> String) {
        let name = self.network.namespace_name(self.node);
        let others = (1..=self.network.nodes).chain([254]).filter(|number| *number != self.node);
        for number in others {
            run_ip(&format!("-n {name} {}", change(&self.network.host_address(number))));
        }
    }
}
