//! Starting, running and stopping a node.

mod error;
mod open_node;
mod options;
mod stuck_tasks;

use std::{
    fs,
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use switchboard_api::v1;
use switchboard_engine::internal::log::Log;
use switchboard_messaging::{Messaging, messaging_rpcs, offer_calls};
use switchboard_node::{PeerNodes, StoreNode, build_grpc_server, check_api_key};
use switchboard_raft::Node;
use switchboard_service::{Readiness, connections::PortRule};
use switchboard_transport::{PipeConnector, read_text_file};
use tokio::{net::TcpListener, task::JoinHandle};

use crate::{admin::Admin, limits, rpcs::admin_rpcs};

pub use self::{
    error::{StoreFailure, StoreStartError},
    options::ServerOptions,
};

const LOG_FAILED: &str = "the log is closed after a failed write or sync";

/// A running store.
pub struct StoreServer {
    addresses: Vec<(&'static str, SocketAddr)>,
    store: Arc<StoreNode>,
    messaging: Arc<Messaging>,
    admin: Arc<Admin>,
    readiness: Readiness,
    /// The node is a cluster of `single` at an address that another cluster may know.
    yields_to_claims: bool,
    has_founded_alone: bool,
    grpc: JoinHandle<()>,
    pipe_connector: PipeConnector,
}

impl std::fmt::Debug for StoreServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreServer").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// Opens the data directory and serves gRPC on `listener`, which is bound to `options.listen`.
///
/// # Errors
/// See [`StoreStartError`]. No task keeps running after an error.
pub fn start_node(
    options: ServerOptions,
    listener: TcpListener,
) -> BoxFuture<'static, Result<StoreServer, StoreStartError>> {
    // Without the box, each crate that awaits this would compile the server's tasks again.
    Box::pin(launch(options, listener))
}

async fn launch(
    config: ServerOptions,
    listener: TcpListener,
) -> Result<StoreServer, StoreStartError> {
    let address = listener.local_addr().map_err(StoreStartError::cannot_serve)?;
    let credentials = config.accepted.credentials.clone();
    let raft = &config.raft;
    let peers = PeerNodes::open(
        raft.node_id,
        raft.formats,
        &*raft.files,
        &raft.data_dir,
        credentials,
        raft.tasks.clone(),
    )?;
    let founding_wait = open_node::founding_wait(&config);
    let defers = founding_wait.is_some();
    let (node, has_founded_alone) = open_node::open_node(&config, &peers, address, defers).await?;

    let machine = switchboard_engine::internal::MachineMemory::find(&config.system_root);
    let grpc_rule = machine.total_bytes().map_or(PortRule::GRPC, PortRule::grpc_within);
    let store = StoreNode::start(node, peers, machine, config.value_memory_bytes_max);
    let listener = store.health.ports.limit(listener, grpc_rule);
    let messaging = Messaging::start(&store, config.messaging);
    let founders = config.founders.clone();
    let admin = Admin::start(
        &store,
        &messaging.leases,
        config.http_address,
        config.shards,
        founders,
        config.replace_after,
    );
    if config.single {
        admin.statuses.note_single_setting();
    }
    store.set_further_tables(vec![messaging.clone(), admin.clone()]);
    offer_calls(&messaging, &config.local);

    let readiness = Readiness::new();
    let state = (store.health.clone(), readiness.clone());
    store.shutdown.background().start("readiness", state, |(health, readiness)| {
        health.keep_readiness_up_to_date(readiness)
    });
    let mut rpcs = messaging_rpcs(&messaging);
    rpcs.extend(admin_rpcs(&admin));
    let grpc = build_grpc_server(&store, rpcs, &readiness, config.accepted.clone());
    let pipe_connector = grpc.pipe_connector();
    let grpc = match (config.extend_grpc)(grpc) {
        Ok(grpc) => tokio::spawn(grpc.serve(listener, store.shutdown.token())),
        Err(error) => {
            store.shutdown.trigger();
            store.peers.disconnect();
            store.replicas.raft().shutdown().await;
            return Err(error);
        }
    };
    let addresses = vec![("store-grpc", address)];
    let server = StoreServer {
        addresses,
        store,
        messaging,
        admin,
        readiness,
        yields_to_claims: defers,
        has_founded_alone,
        grpc,
        pipe_connector,
    };
    if let Some(wait) = founding_wait
        && open_node::is_new(server.store.replicas.raft())
    {
        return found_unless_claimed(server, &config, wait).await;
    }
    Ok(server)
}

/// Creates a one-node cluster, unless a cluster calls within `wait`. The node then waits to be added.
async fn found_unless_claimed(
    mut server: StoreServer,
    config: &ServerOptions,
    wait: Duration,
) -> Result<StoreServer, StoreStartError> {
    if open_node::is_claimed_within(&server.store, wait).await {
        server.yields_to_claims = false;
        return Ok(server);
    }
    let founded = open_node::open_single_node_cluster(server.store.replicas.raft(), config).await;
    if let Err(error) = founded {
        server.shutdown().await;
        return Err(error);
    }
    server.has_founded_alone = true;
    Ok(server)
}

/// Resolves with the reason when the node cannot continue.
async fn wait_for_failure(store: &Arc<StoreNode>, admin: &Admin, yields_to_claims: bool) -> String {
    tokio::select! {
        failure = store.replicas.raft().wait_for_failure() => failure.to_string(),
        () = wait_for_log_failure(store.replicas.raft()) => LOG_FAILED.to_owned(),
        conflict = open_node::wait_for_conflict(store, yields_to_claims) => conflict.to_string(),
        task = stuck_tasks::wait_until_node_must_stop(admin) => task.to_string(),
    }
}

/// Resolves when the log has failed. The log is polled, because the groups notice a failure only
/// when they append. They do not append while the node is idle or its disk is full.
async fn wait_for_log_failure(node: &Node) {
    while !node.log().stats().closed {
        tokio::time::sleep(limits::LOG_CHECK_INTERVAL).await;
    }
}

impl StoreServer {
    /// All bound addresses, each with the name of its listener.
    #[must_use]
    pub fn addresses(&self) -> &[(&'static str, SocketAddr)] {
        &self.addresses
    }

    /// The node, for a program that contains it. The shutdown waits until all clones are dropped.
    #[must_use]
    pub fn node(&self) -> &Arc<StoreNode> {
        &self.store
    }

    /// Lets a program that contains the node make any rpc, without a socket or a certificate.
    #[must_use]
    pub fn pipe_connector(&self) -> &PipeConnector {
        &self.pipe_connector
    }

    /// The parts that serve operators.
    #[must_use]
    pub fn admin(&self) -> &Arc<Admin> {
        &self.admin
    }

    #[must_use]
    pub fn messaging(&self) -> &Arc<Messaging> {
        &self.messaging
    }

    #[must_use]
    pub fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// True if this start has created a cluster of `single`.
    #[must_use]
    pub fn has_founded_alone(&self) -> bool {
        self.has_founded_alone
    }

    /// Lists a further listener, which serves until the node's shutdown.
    pub fn add_address(&mut self, name: &'static str, address: SocketAddr) {
        self.addresses.push((name, address));
    }

    /// Resolves when this node belongs to a cluster in which every shard has a leader, or 10 s
    /// after half of them have one, and its replicas have caught up.
    pub async fn ready(&self) {
        self.store.health.wait_until_ready().await;
    }

    /// Like [`Self::ready`], but fails if the node cannot continue, and so never becomes ready.
    ///
    /// # Errors
    /// Why the node has to stop, such as an older copy of its disk.
    pub async fn ready_or_refused(&self) -> Result<(), StoreFailure> {
        tokio::select! {
            () = self.ready() => Ok(()),
            failure = self.wait_for_node_failure() => Err(failure),
        }
    }

    /// Like [`Self::wait`], but does not watch the gRPC server.
    pub async fn wait_for_node_failure(&self) -> StoreFailure {
        StoreFailure {
            reason: wait_for_failure(&self.store, &self.admin, self.yields_to_claims).await,
        }
    }

    /// Resolves when the store cannot continue, for example because its disk failed.
    pub async fn wait(&mut self) -> StoreFailure {
        let reason = tokio::select! {
            reason = wait_for_failure(&self.store, &self.admin, self.yields_to_claims) => reason,
            ended = &mut self.grpc => format!("the gRPC server ended: {ended:?}"),
        };
        self.readiness.stop();
        StoreFailure { reason }
    }

    /// Refuses new calls, completes those in flight, syncs the log, and returns when the data
    /// directory can be opened again. Returns false if calls were cut off after
    /// [`limits::DRAIN_TIMEOUT`].
    ///
    /// Until all calls are answered, the node stays connected to the other nodes and continues to
    /// replicate. The calls may wait for requests that this node forwarded, or for entries that it
    /// proposed.
    pub async fn shutdown(self) -> bool {
        let outcome = self.stop().await;
        outcome.has_drained && outcome.have_clients_left
    }

    /// Like [`Self::shutdown`].
    ///
    /// # Errors
    /// If the log has failed, the directory is still in use, or calls were cut off.
    pub async fn close(self) -> Result<(), StoreFailure> {
        let reason = match self.stop().await {
            ShutdownOutcome { has_log_failed: true, .. } => LOG_FAILED,
            ShutdownOutcome { is_released: false, .. } => "the data directory is still in use",
            ShutdownOutcome { has_drained: false, .. } => "calls in flight were cut off",
            _ => return Ok(()),
        };
        Err(StoreFailure { reason: reason.to_owned() })
    }

    async fn stop(self) -> ShutdownOutcome {
        self.readiness.stop();
        if !self.store.peers.is_alone() {
            self.store.replicas.raft().prepare_shutdown().await;
        }
        self.store.shutdown.trigger();
        let drained = self.store.shutdown.drain(limits::DRAIN_TIMEOUT).await;
        self.store.peers.disconnect();
        let abort = self.grpc.abort_handle();
        // `wait` may have taken the result, and a second poll would panic.
        let ended = self.grpc.is_finished()
            || tokio::time::timeout(limits::DRAIN_TIMEOUT, self.grpc).await.is_ok();
        if !drained || !ended {
            tracing::warn!(drained, ended, "shutdown timed out: cutting off calls");
            abort.abort();
        }
        self.store.replicas.raft().shutdown().await;
        let files = self.store.replicas.raft().options().files.clone();
        let data_dir = self.store.replicas.raft().options().data_dir.clone();
        let has_log_failed = self.store.replicas.raft().log().stats().closed;
        drop((self.store, self.messaging, self.admin));
        // Connection tasks may hold the log open for a moment after they have ended.
        let released = async {
            while !Log::is_closed(&*files, &data_dir) {
                tokio::time::sleep(limits::RELEASE_CHECK_INTERVAL).await;
            }
        };
        let is_released = tokio::time::timeout(limits::DRAIN_TIMEOUT, released).await.is_ok();
        if !is_released {
            tracing::warn!(data = %data_dir.display(), "data directory still in use");
        }
        ShutdownOutcome {
            has_drained: drained,
            have_clients_left: ended,
            has_log_failed,
            is_released,
        }
    }

    /// Returns the valid key in the file. If there is none, creates a key with the default scopes
    /// and writes it to the file, which only the owner can read.
    ///
    /// # Errors
    /// See [`ApiKeyFileError`].
    pub async fn ensure_api_key(&self, name: &str, path: &Path) -> Result<String, ApiKeyFileError> {
        let found = read_text_file(path).unwrap_or_default();
        if check_api_key(&self.store.replicas, found.trim()).is_some() {
            return Ok(found.trim().to_owned());
        }
        let request = v1::CreateApiKeyRequest { name: name.to_owned(), ..Default::default() };
        let created = self.admin.api_keys.create_api_key(request).await;
        let refused = |status: tonic::Status| ApiKeyFileError::Refused(status.message().to_owned());
        let key = created.map_err(refused)?.secret;
        replace_key_file(path, &key)
            .map_err(|source| ApiKeyFileError::File { path: path.to_owned(), source })?;
        Ok(key)
    }
}

struct ShutdownOutcome {
    has_drained: bool,
    /// True if all gRPC clients have closed their connections in time. An unreachable one never does.
    have_clients_left: bool,
    has_log_failed: bool,
    /// The data directory can be opened again.
    is_released: bool,
}

/// Why a valid API key could not be written to a file.
#[derive(Debug, thiserror::Error)]
pub enum ApiKeyFileError {
    /// The file cannot be written.
    #[error("cannot write {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The store did not create a key.
    #[error("{0}")]
    Refused(String),
}

/// Replaces the file by a rename, so that the key is never in a file that other users can read.
fn replace_key_file(path: &Path, key: &str) -> io::Result<()> {
    let temporary = path.with_extension("new");
    // A crash may have left the temporary file behind.
    let _ = fs::remove_file(&temporary);
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(&temporary)?;
    writeln!(file, "{key}")?;
    fs::rename(&temporary, path)
}
