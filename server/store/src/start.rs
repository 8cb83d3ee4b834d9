//! Starts a node from its configuration, and adds HTTP, metrics and the Redis port.

#![allow(clippy::result_large_err, reason = "a process starts once")]

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use axum::Router;
use futures::future::BoxFuture;
use switchboard_admin::{ServerOptions, StoreServer, StoreStartError, start_node};
use switchboard_engine::{
    Clock, SystemClock,
    internal::fs::{Files, RealFiles},
};
use switchboard_http::{HttpApi, LocalAccess, http_router};
use switchboard_messaging::MessagingOptions;
use switchboard_process::{
    bind,
    connections::PortRule,
    grpc::{AcceptedCallers, with_reflection},
    http,
    tls::{Credentials, Identity},
};
use switchboard_raft::NodeOptions;
use switchboard_redis::{RespListener, RespPasswords, StepOrder};
use switchboard_transport::InProcessNetwork;
use tokio::net::TcpListener;

use crate::{
    config::{RespOrder, StoreConfig},
    console,
    formation::ClusterFounder,
    limits,
    node_metrics::{report_metrics, report_view},
    operator_routes,
};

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
    /// The folder with `proc` and `sys`, where the node reads how much memory it has and uses.
    pub system_root: PathBuf,
}

impl Default for Environment {
    fn default() -> Self {
        let clock = Arc::new(SystemClock::new());
        let files = Arc::new(RealFiles);
        let pages = Router::new();
        let local = InProcessNetwork::default();
        let founding_wait = Some(limits::FOUNDING_WAIT);
        Self { clock, files, pages, local, founding_wait, system_root: "/".into() }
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
    Box::pin(launch(config, environment))
}

async fn launch(
    config: StoreConfig,
    environment: Environment,
) -> Result<StoreServer, StoreStartError> {
    let grpc_listener = bind("listen", config.listen)?;
    let http_listener = bind("http", config.http)?;
    let http_address = http_listener.local_addr().map_err(StoreStartError::cannot_serve)?;
    let options = build_options(&config, &environment, http_address)?;
    let identity = load_resp_identity(&config, &options.accepted.credentials)?;
    let resp = config.listen_resp.map(|address| open_resp(address, &config, identity.clone()));
    let resp = resp.transpose()?;
    // What is counted before the recorder is installed is lost.
    switchboard_process::metrics::recorder();
    let mut server = start_node(options, grpc_listener).await?;
    if let Err(error) = check_node_id(&server) {
        server.shutdown().await;
        return Err(error);
    }
    if let Some(identity) = identity {
        let dates = Box::new(move || identity.dates("tls_resp_cert"));
        server.admin().statuses.watch_redis_certificate(dates);
    }
    switchboard_redis::enable_executors(server.node());
    let founder = ClusterFounder::new(server.admin(), &config);
    let has_founded_alone = server.has_founded_alone();
    let tasks = server.node().shutdown.background();
    tasks.start("founding", founder, move |founder| founder.run(has_founded_alone));

    let local_access = LocalAccess::new(http_address);
    let served = serve_http(&mut server, http_listener, local_access, environment.pages);
    if let Err(error) = served.and_then(|()| serve_resp(&mut server, resp)) {
        server.shutdown().await;
        return Err(StoreStartError::cannot_serve(error));
    }
    server.admin().allow_format_rise();
    Ok(server)
}

/// Refuses the directory of another member. The peers would take the node's own disk for lost.
fn check_node_id(server: &StoreServer) -> Result<(), StoreStartError> {
    let own = server.admin().identity();
    let mut owners = own.members.iter().filter(|member| member.disk_id == own.disk_id);
    match owners.find(|owner| owner.node_id != own.node_id) {
        None => Ok(()),
        Some(owner) => {
            Err(StoreStartError::OtherNode { node_id: own.node_id, owner: owner.node_id })
        }
    }
}

fn build_options(
    config: &StoreConfig,
    environment: &Environment,
    http_address: SocketAddr,
) -> Result<ServerOptions, StoreStartError> {
    let mut raft = NodeOptions::new(&config.data, config.node_id, config.advertise.clone());
    raft.clock = environment.clock.clone();
    raft.files = environment.files.clone();
    raft.rules = config.limits.rules();
    raft.formats = config.formats;
    raft.waiting_items_max = config.limits.waiting_items_max;
    raft.waiting_bytes_max = config.limits.waiting_bytes_max;
    raft.checkpoint_bytes = config.checkpoint_bytes;
    raft.election_timeout = Duration::from_millis(config.election_timeout_ms);
    raft.log_bytes_max = config.log_bytes_max;
    raft.log.segment_bytes = config.segment_bytes;
    Ok(ServerOptions {
        raft,
        listen: config.listen,
        accepted: AcceptedCallers {
            credentials: config.credentials.load()?,
            insecure: config.insecure,
        },
        single: config.single,
        shards: config.shards,
        founders: config.founders(),
        founding_wait: environment.founding_wait,
        value_memory_bytes_max: config.limits.value_memory_bytes_max,
        system_root: environment.system_root.clone(),
        replace_after: Duration::from_millis(config.replace_after_ms),
        messaging: MessagingOptions {
            lease: Duration::from_millis(config.lease_ms),
            logins_per_second: config.logins_per_second,
            default_policy: config.access_policy.into(),
        },
        local: environment.local.clone(),
        http_address: Some(http_address),
        extend_grpc: |server| with_reflection(server).map_err(StoreStartError::cannot_serve),
    })
}

fn serve_http(
    server: &mut StoreServer,
    listener: TcpListener,
    local_access: LocalAccess,
    further_pages: Router,
) -> io::Result<()> {
    server.add_address("store-http", listener.local_addr()?);
    let node = server.node();
    let statuses = &server.admin().statuses;
    let tasks = node.shutdown.background();
    let state = (server.admin().clone(), server.readiness().clone());
    tasks.start("metrics", state, |(admin, readiness)| report_metrics(admin, readiness));
    tasks.start("cluster_metrics", server.admin().clone(), report_view);
    let operator_routes = operator_routes::bind_routes(server.admin());
    let listener = node.health.ports.limit(listener, PortRule::HTTP);
    let connections_max = listener.limit().connections_max();
    let api = HttpApi::new(&node.values, &node.expiries, server.messaging(), connections_max);
    let api = http_router(api, &node.budget, local_access, operator_routes);
    let pages = console::router(statuses.clone()).merge(api.merge(further_pages));
    http::serve(listener, server.readiness(), pages, &node.shutdown)?;
    Ok(())
}

fn serve_resp(server: &mut StoreServer, listener: Option<RespListener>) -> io::Result<()> {
    if let Some(listener) = listener {
        server.add_address("store-resp", listener.start(server.node())?);
    }
    Ok(())
}

fn load_resp_identity(
    config: &StoreConfig,
    credentials: &Credentials,
) -> Result<Option<Arc<Identity>>, StoreStartError> {
    if config.listen_resp.is_some()
        && let Some(cert) = &config.tls_resp_cert
        && let Some(key) = &config.tls_resp_key
    {
        return Ok(Some(Identity::load_beside(cert, key, credentials)?));
    }
    Ok(None)
}

fn open_resp(
    address: SocketAddr,
    config: &StoreConfig,
    identity: Option<Arc<Identity>>,
) -> Result<RespListener, StoreStartError> {
    let listener = bind("listen_resp", address)?;
    // Without certificates, the gRPC port gives every local process the values anyway.
    let needs_key = !address.ip().is_loopback() || config.credentials.are_set();
    let order = match config.resp_order {
        RespOrder::Connection => StepOrder::Connection,
        RespOrder::Key => StepOrder::Key,
    };
    let passwords = RespPasswords::load(config.resp_password_file.as_deref()).map_err(|error| {
        if error.is_configuration_error() {
            StoreStartError::RespPasswords { reason: error.to_string() }
        } else {
            StoreStartError::cannot_serve(error)
        }
    })?;
    Ok(RespListener::new(listener, identity, needs_key, passwords, order))
}
