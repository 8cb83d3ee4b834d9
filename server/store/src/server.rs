//! Starting, running and stopping a store process.

mod api_key_file;
mod identity;
mod open_node;
mod readiness;

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use axum::Router;
use futures::future::BoxFuture;
use switchboard_admin::{Admin, admin_rpcs, http_routes};
use switchboard_api::v1;
use switchboard_engine::{
    Clock, SystemClock,
    fs::{Files, RealFiles},
    log::{Log, LogOpenError},
};
use switchboard_node::{
    LocalAccess, LoginLimit, MembershipFileError, PeerNodes, StoreNode, StoreNodeOptions,
    http_router, serve_grpc,
};
use switchboard_process::{
    BindError, Readiness, bind,
    grpc::AcceptedCallers,
    http,
    tls::{CredentialsError, IdentityError, is_wrong_content},
};
use switchboard_raft::{BootstrapError, Node, NodeOpenError};
use switchboard_transport::InProcessNetwork;
use tokio::{net::TcpListener, task::JoinHandle};
#[cfg(feature = "redis")]
use {switchboard_node::RespListener, switchboard_process::tls::Identity};

pub use self::api_key_file::ApiKeyFileError;
use crate::{config::StoreConfig, limits};

const LOG_FAILED: &str = "the log is closed after a failed write or sync";

/// Why a store did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreStartError {
    /// An address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] NodeOpenError),
    /// A one-node cluster cannot be created, or differs from the configuration.
    #[error(transparent)]
    Initialize(#[from] BootstrapError),
    /// The members of the cluster cannot be read.
    #[error(transparent)]
    Membership(#[from] MembershipFileError),
    /// The certificate of this node cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The certificate for the Redis protocol cannot be used.
    #[error(transparent)]
    RespCertificate(#[from] IdentityError),
    /// Another node has seen a later state of this node's disk.
    #[error(
        "{} is an older copy of the disk of node {node_id}, which has forgotten votes and entries: \
         move it away, start the node with an empty directory, and run `switchboard node add \
         {node_id} ADDRESS --lost-disk`", .data.display()
    )]
    OldDisk {
        /// This node.
        node_id: u64,
        /// The data directory.
        data: PathBuf,
    },
    /// The node runs with `single`, but another cluster or cell knows its address.
    #[error(
        "{} holds a second cluster at an address that another cluster knows: move the directory \
         away, and start node {node_id} without the setting `single`. Its log then says how it \
         returns. To keep this cluster instead, first stop the other one for good",
        .data.display()
    )]
    SecondCluster {
        /// This node.
        node_id: u64,
        /// The data directory.
        data: PathBuf,
    },
    /// A server cannot be set up.
    #[error("the store cannot serve: {reason}")]
    Serve {
        /// What failed.
        reason: String,
    },
}

impl StoreStartError {
    /// Whether an operator must correct a setting or the content of a file before a restart. A
    /// missing file does not count, because it may be mounted later.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        matches!(self, Self::Credentials(error) if error.is_configuration_error())
            || matches!(self, Self::RespCertificate(error) if is_wrong_content(error))
            || matches!(self, Self::SecondCluster { .. })
    }

    /// Whether another process uses the data directory.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        matches!(self, Self::Open(NodeOpenError::Log(LogOpenError::InUse { .. })))
    }

    /// Whether the data belongs to another node, or to a cluster of several nodes.
    #[must_use]
    pub fn is_of_another_node(&self) -> bool {
        matches!(self, Self::Initialize(BootstrapError::OtherVoters { .. }))
    }
}

/// Why a running store stopped without being asked to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store has failed: {reason}")]
pub struct StoreFailure {
    /// What failed.
    pub reason: String,
}

/// A running store.
pub struct StoreServer {
    addresses: Vec<(&'static str, SocketAddr)>,
    store: Arc<StoreNode>,
    admin: Arc<Admin>,
    readiness: Readiness,
    /// The node is a cluster of `single` at an address that another cluster may know.
    yields_to_claims: bool,
    grpc: JoinHandle<Result<(), tonic::transport::Error>>,
}

impl std::fmt::Debug for StoreServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreServer").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// The clock and the disk that a store uses, and extra HTTP routes to serve. Tests and simulations
/// replace the clock and the disk.
#[derive(Clone)]
#[non_exhaustive]
pub struct Environment {
    /// The clock for log times and leases.
    pub clock: Arc<dyn Clock>,
    /// The disk.
    pub files: Arc<dyn Files>,
    /// Extra routes to serve on the HTTP address, in addition to the store's own.
    pub pages: Router,
    /// Where a chat in the same process finds the store, and passes it messages in memory.
    pub local: InProcessNetwork,
    /// How long a new node with `single` listens for a cluster that knows its address. Beyond
    /// loopback, the timeout of a connection is added. `None`: no cluster can know the address.
    pub founding_wait: Option<Duration>,
}

impl Default for Environment {
    fn default() -> Self {
        let (clock, files) = (Arc::new(SystemClock::new()), Arc::new(RealFiles));
        let (pages, local) = (Router::new(), InProcessNetwork::default());
        Self { clock, files, pages, local, founding_wait: Some(limits::FOUNDING_WAIT) }
    }
}

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Environment").field("clock", &self.clock).finish_non_exhaustive()
    }
}

/// Opens the data directory and starts to serve. The configuration must have been validated.
///
/// # Errors
/// See [`StoreStartError`]. No task keeps running after an error.
pub async fn start(config: StoreConfig) -> Result<StoreServer, StoreStartError> {
    start_with(config, Environment::default()).await
}

/// Like [`start`], but with another clock or disk.
///
/// # Errors
/// See [`StoreStartError`]. No task keeps running after an error.
pub fn start_with(
    config: StoreConfig,
    environment: Environment,
) -> BoxFuture<'static, Result<StoreServer, StoreStartError>> {
    // Without the box, each crate that awaits this would compile the server's tasks again.
    Box::pin(launch(config, environment, Host::Process))
}

/// Starts a node inside another program: it serves no HTTP, and installs no recorder of metrics. It
/// tells other nodes that it expects to found a cluster with `founders`, but leaves that to the caller.
///
/// # Errors
/// See [`StoreStartError`]. No task keeps running after an error.
pub fn start_in_program(
    config: StoreConfig,
    founders: Vec<v1::NodeInfo>,
) -> BoxFuture<'static, Result<StoreServer, StoreStartError>> {
    Box::pin(launch(config, Environment::default(), Host::Program { founders }))
}

/// What a node runs in.
enum Host {
    Process,
    Program { founders: Vec<v1::NodeInfo> },
}

async fn launch(
    config: StoreConfig,
    environment: Environment,
    host: Host,
) -> Result<StoreServer, StoreStartError> {
    let serve_error =
        |error: &dyn std::fmt::Display| StoreStartError::Serve { reason: error.to_string() };
    let grpc_listener = bind("listen", config.listen)?;
    let (http_listener, founders) = match host {
        Host::Process => (Some(bind("http", config.http)?), Vec::new()),
        Host::Program { founders } => (None, founders),
    };
    #[cfg(feature = "redis")]
    let resp = config.listen_resp.map(|address| open_resp(address, &config)).transpose()?;
    let grpc_address = grpc_listener.local_addr().map_err(|error| serve_error(&error))?;
    let http_address = http_listener.as_ref().map(TcpListener::local_addr).transpose();
    let http_address = http_address.map_err(|error| serve_error(&error))?;
    let credentials = config.credentials.load()?;
    let accepted = AcceptedCallers { credentials, insecure: config.insecure };
    let credentials = accepted.credentials.clone();
    let peers = PeerNodes::open(config.node_id, config.formats, &config.data, credentials)?;
    let founding_wait = identity::founding_wait(&config, environment.founding_wait);
    let defers = founding_wait.is_some();
    let node = open_node::open_node(&config, &environment, &peers, grpc_address, defers).await?;
    let store = StoreNode::start(node, peers, node_options(&config), &environment.local);
    let readiness = Readiness::new();
    let admin = Admin::start(&store, &readiness, http_address, config.shards, founders);
    if config.single {
        admin.statuses.note_single_setting();
    }
    let mut addresses = vec![("store-grpc", grpc_address)];
    if let Some((listener, address)) = http_listener.zip(http_address) {
        let local_access = LocalAccess::new(address, config.credentials.are_set());
        let pages = http_router(&store, local_access, http_routes(&admin)).merge(environment.pages);
        #[cfg(feature = "console")]
        let pages = crate::console::router(admin.statuses.clone()).merge(pages);
        http::serve(listener, &readiness, pages, &store.shutdown)
            .map_err(|error| serve_error(&error))?;
        addresses.push(("store-http", address));
    }
    let grpc = serve_grpc(
        &store,
        admin_rpcs(&admin),
        grpc_listener,
        &readiness,
        accepted,
        &environment.local,
    )
    .map_err(|error| serve_error(&error))?;
    store
        .shutdown
        .spawn_until_triggered(readiness::keep_up_to_date(store.clone(), readiness.clone()));
    #[cfg(feature = "redis")]
    if let Some(resp) = resp {
        addresses.push(("store-resp", resp.start(&store).map_err(|error| serve_error(&error))?));
    }
    let server = StoreServer { addresses, store, admin, readiness, yields_to_claims: defers, grpc };
    match founding_wait.filter(|_| open_node::is_new(server.store.replicas.raft())) {
        Some(wait) => found_unless_claimed(server, &config, wait).await,
        None => Ok(server),
    }
}

/// Creates a one-node cluster, unless a cluster calls within `wait`. The node then waits to be added.
async fn found_unless_claimed(
    mut server: StoreServer,
    config: &StoreConfig,
    wait: Duration,
) -> Result<StoreServer, StoreStartError> {
    if identity::is_claimed_within(&server.store, wait).await {
        server.yields_to_claims = false;
        return Ok(server);
    }
    let founded = open_node::open_single_node_cluster(server.store.replicas.raft(), config).await;
    if let Err(error) = founded {
        server.shutdown().await;
        return Err(error);
    }
    Ok(server)
}

fn node_options(config: &StoreConfig) -> StoreNodeOptions {
    let login_limit =
        LoginLimit { per_s: config.logins_per_s(), is_adaptive: config.logins_per_second == 0 };
    StoreNodeOptions {
        lease: Duration::from_millis(config.lease_ms),
        login_limit,
        default_policy: config.access_policy.into(),
        value_memory_bytes_max: config.limits.value_memory_bytes_max,
    }
}

#[cfg(feature = "redis")]
fn open_resp(address: SocketAddr, config: &StoreConfig) -> Result<RespListener, StoreStartError> {
    let listener = bind("listen_resp", address)?;
    let files = config.tls_resp_cert.as_ref().zip(config.tls_resp_key.as_ref());
    let identity = files.map(|(cert, key)| Identity::load(cert, key)).transpose()?;
    // Without certificates, the gRPC port gives every local process the values anyway.
    let needs_key = !address.ip().is_loopback() || config.credentials.are_set();
    Ok(RespListener::new(listener, identity, needs_key))
}

/// Resolves with the reason when the node cannot continue.
async fn wait_for_failure(store: &Arc<StoreNode>, yields_to_claims: bool) -> String {
    tokio::select! {
        failure = store.replicas.raft().wait_for_failure() => failure.to_string(),
        () = wait_for_log_failure(store.replicas.raft()) => LOG_FAILED.to_owned(),
        conflict = identity::wait_for_conflict(store, yields_to_claims) => conflict.to_string(),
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

    /// The parts that serve operators.
    #[must_use]
    pub fn admin(&self) -> &Arc<Admin> {
        &self.admin
    }

    /// Resolves when this node belongs to a cluster in which every shard has a leader, or 10 s
    /// after half of them have one, and its replicas have caught up.
    pub async fn ready(&self) {
        readiness::wait_until_ready(&self.store).await;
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
        StoreFailure { reason: wait_for_failure(&self.store, self.yields_to_claims).await }
    }

    /// Resolves when the store cannot continue, for example because its disk failed.
    pub async fn wait(&mut self) -> StoreFailure {
        let reason = tokio::select! {
            reason = wait_for_failure(&self.store, self.yields_to_claims) => reason,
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
            self.store.replicas.raft().hand_over_leadership().await;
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
        drop((self.store, self.admin));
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
}

struct ShutdownOutcome {
    has_drained: bool,
    /// True if all gRPC clients have closed their connections in time. An unreachable one never does.
    have_clients_left: bool,
    has_log_failed: bool,
    /// The data directory can be opened again.
    is_released: bool,
}
