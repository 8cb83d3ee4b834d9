//! Starts, stops and kills the servers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use anyhow::{Result, bail};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchboard_campaign::checks::{Guarantee, SeedJournal};
use switchboard_chat::ChatConfig;
use switchboard_gateway::GatewayConfig;
use switchboard_sdk::{Client, ClientOptions};
use switchboard_store::{Environment, StoreConfig, hash_key, hex};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::disk::NodeDisk;
use crate::host::{Host, Port};
use crate::kernel::with_kernel;
use crate::webhook::WakeUpWebhook;

/// The nodes that found the cluster, and whose addresses clients are given.
pub(crate) const FOUNDERS: [Host; 3] = [Host::Node(1), Host::Node(2), Host::Node(3)];
/// The API key of Redis clients. A key that the store creates would not come from the seed.
pub(crate) const REDIS_PASSWORD: &str = "sb_simulation";
/// The smallest sizes that a node accepts. Each new segment is filled with zeros.
const SEGMENT_BYTES: u64 = 4 << 20;
const CHECKPOINT_BYTES: u64 = 1 << 20;

pub(crate) struct Cluster {
    first_shards: u32,
    journal: Arc<SeedJournal>,
    /// The servers that run, and that no fault is about to stop.
    processes: Mutex<BTreeMap<Host, ServerProcess>>,
    /// Has every node that was ever started.
    disks: Mutex<BTreeMap<Host, NodeDisk>>,
    /// When a fault last took a process.
    last_stop_at: Mutex<Option<Instant>>,
}

/// Dropping this value leaves the process as it is.
pub(crate) struct ServerProcess {
    stop: oneshot::Sender<()>,
    main_task: JoinHandle<()>,
}

impl ServerProcess {
    /// Does what SIGTERM does, and waits until the server has shut down.
    pub(crate) async fn shut_down(self) {
        // A server that has failed listens no more, and has reported that.
        let _ = self.stop.send(());
        self.main_task.await.expect("a panic ends the run");
    }
}

impl Cluster {
    /// Starts the founders, which create the cluster by themselves, and the chats and gateways.
    pub(crate) fn start(first_shards: u32, journal: Arc<SeedJournal>) -> Self {
        let cluster = Self {
            first_shards,
            journal,
            processes: Mutex::default(),
            disks: Mutex::default(),
            last_stop_at: Mutex::default(),
        };
        for host in FOUNDERS.into_iter().chain(Host::CHATS).chain(Host::GATEWAYS) {
            cluster.start_server(host);
        }
        cluster
    }

    pub(crate) fn nodes(&self) -> Vec<Host> {
        self.disks.lock().keys().copied().collect()
    }

    pub(crate) fn disk(&self, node: Host) -> NodeDisk {
        self.disks.lock().entry(node).or_insert_with(NodeDisk::new).clone()
    }

    /// Returns `None` if another fault has taken the process. The taker has to start a new one.
    pub(crate) fn take_process(&self, host: Host) -> Option<ServerProcess> {
        *self.last_stop_at.lock() = Some(Instant::now());
        self.processes.lock().remove(&host)
    }

    /// True if a server was stopped or killed since that time.
    pub(crate) fn has_stopped_server(&self, since: Instant) -> bool {
        self.last_stop_at.lock().is_some_and(|stopped_at| stopped_at >= since)
    }

    pub(crate) fn start_server(&self, host: Host) {
        let (stop, stopped) = oneshot::channel();
        let stopped = async {
            if stopped.await.is_err() {
                std::future::pending().await
            }
        };
        let server: BoxFuture<'_, _> = match host {
            Host::Node(_) => {
                let config = configure_node(host, &FOUNDERS, self.first_shards);
                Box::pin(run_node(config, self.disk(host), "/", stopped))
            }
            Host::Chat(_) => Box::pin(run_chat(host, stopped)),
            Host::Gateway(_) => Box::pin(run_gateway(host, stopped)),
            _ => panic!("{host} runs no server of this cluster"),
        };
        let journal = self.journal.clone();
        let main_task = start_runtime(host).spawn(async move {
            if let Err(error) = server.await {
                journal.add_violation(Guarantee::Recovery, &format!("{host} exits: {error:#}"));
            }
        });
        self.processes.lock().insert(host, ServerProcess { stop, main_task });
    }
}

/// A node among the `founders` creates a cluster with them.
pub(crate) fn configure_node(host: Host, founders: &[Host], shards: u32) -> StoreConfig {
    let node_id = |host: Host| u64::from(host.ip().octets()[3]);
    let mut config = StoreConfig {
        data: "/data".into(),
        node_id: node_id(host),
        listen: host.address(Port::Grpc),
        http: host.address(Port::Http),
        listen_resp: Some(host.address(Port::Redis)),
        segment_bytes: SEGMENT_BYTES,
        checkpoint_bytes: CHECKPOINT_BYTES,
        ..StoreConfig::default()
    };
    if founders.contains(&host) {
        let name_peer = |peer: &Host| format!("{}={}", node_id(*peer), peer.address(Port::Grpc));
        config.single = founders.len() == 1;
        if !config.single {
            config.peers = founders.iter().map(name_peer).collect();
        }
        config.shards = shards;
        config.first_api_keys = vec![format!("redis={}", hex(&hash_key(REDIS_PASSWORD)))];
    }
    config
}

/// `system_root` has the files that describe the node's memory.
pub(crate) async fn run_node(
    config: StoreConfig,
    disk: NodeDisk,
    system_root: &str,
    stopped: impl Future<Output = ()>,
) -> Result<()> {
    let mut environment = Environment::default();
    environment.files = Arc::new(disk);
    environment.system_root = system_root.into();
    let mut server = switchboard_store::start_with(config, environment).await?;
    tokio::select! {
        failure = server.wait() => return Err(failure.into()),
        () = stopped => {}
    }
    server.shutdown().await;
    Ok(())
}

async fn run_chat(host: Host, stopped: impl Future<Output = ()>) -> Result<()> {
    let config = ChatConfig {
        store: list_addresses(&FOUNDERS, Port::Grpc),
        name: Some(host.to_string()),
        listen: host.address(Port::Grpc),
        http: host.address(Port::Http),
        push: WakeUpWebhook::configure_chat(),
        ..ChatConfig::default()
    };
    let server = switchboard_chat::start(config).await?;
    tokio::select! {
        () = server.wait() => bail!("its gRPC server has failed"),
        () = stopped => {}
    }
    server.shutdown().await;
    Ok(())
}

async fn run_gateway(host: Host, stopped: impl Future<Output = ()>) -> Result<()> {
    let config = GatewayConfig {
        store: list_addresses(&FOUNDERS, Port::Grpc),
        name: Some(host.to_string()),
        listen: host.address(Port::Grpc),
        http: host.address(Port::Http),
        listen_tcp: Some(host.address(Port::Devices)),
        listen_tls: None,
        listen_ws: None,
        listen_quic: None,
        accept_any_token: true,
        ..GatewayConfig::default()
    };
    let server = switchboard_gateway::start(config).await?;
    tokio::select! {
        () = server.wait() => bail!("its gRPC server has failed"),
        () = stopped => {}
    }
    server.shutdown().await;
    Ok(())
}

pub(crate) fn list_addresses(hosts: &[Host], port: Port) -> Vec<String> {
    hosts.iter().map(|host| host.address(port).to_string()).collect()
}

/// A client of the SDK on the calling thread's host.
pub(crate) fn connect_client() -> Client {
    let addresses = list_addresses(&FOUNDERS, Port::Grpc);
    Client::connect(&addresses, ClientOptions::default()).expect("the addresses are valid")
}

pub(crate) fn build_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("the simulated kernel has no limits")
}

/// Starts a process on a host. Its runtime runs until the host is killed.
pub(crate) fn start_runtime(host: Host) -> Handle {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let run = move || {
        with_kernel(|kernel| kernel.enter_host(host));
        let runtime = build_runtime();
        sender.send(runtime.handle().clone()).expect("the starter waits");
        runtime.block_on(std::future::pending::<()>());
    };
    thread::Builder::new().name(host.to_string()).spawn(run).expect("a thread starts");
    receiver.recv().expect("the thread sends its runtime")
}
