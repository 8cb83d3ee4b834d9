//! The task that owns a node from its start to its shutdown. So the node always shuts down in order,
//! also if the future of `start` or `close` is dropped.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock, Weak},
};

use switchboard_admin::{Admin, StoreFailure, StoreServer, StoreStartError, start_node};
use switchboard_engine::internal::fs::FileLock;
use switchboard_node::StoreNode;
use switchboard_sdk::{
    Client, ClientOptions,
    internal::{ClientInternals as _, with_own_node},
};
use switchboard_service::{Readiness, bind};
use switchboard_transport::InProcessNetwork;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{ClusterError, ClusterOptions, formation::Formation, growth};

/// Weak, so that a handle which outlives `close` does not keep the directory.
struct NodeParts {
    node: Weak<StoreNode>,
    admin: Weak<Admin>,
    readiness: Readiness,
    address: SocketAddr,
    client: Arc<NodeClientSlot>,
}

/// A node that serves. Dropping it begins the shutdown.
pub(crate) struct RunningNode {
    pub(crate) node: Weak<StoreNode>,
    pub(crate) admin: Weak<Admin>,
    readiness: Readiness,
    pub(crate) address: SocketAddr,
    pub(crate) client: Arc<NodeClientSlot>,
    stop: CancellationToken,
    /// Set when the port and the directory are free.
    end: watch::Receiver<Option<Result<(), ClusterError>>>,
    _stops_on_drop: DropGuard,
}

impl RunningNode {
    pub(crate) async fn start(options: ClusterOptions) -> Result<Self, ClusterError> {
        let stop = CancellationToken::new();
        let _stops_on_drop = stop.clone().drop_guard();
        let (report_start, started) = oneshot::channel();
        let (report_end, end) = watch::channel(None);
        let token = stop.clone();
        tokio::spawn(async move {
            report_end.send_replace(Some(Box::pin(run(&options, &token, report_start)).await));
        });
        match started.await {
            Ok(NodeParts { node, admin, readiness, address, client }) => {
                Ok(Self { node, admin, readiness, address, client, stop, end, _stops_on_drop })
            }
            Err(_) => Err(wait_for_end(end).await.err().unwrap_or(ClusterError::Closed)),
        }
    }

    pub(crate) async fn close(&self) -> Result<(), ClusterError> {
        self.stop.cancel();
        self.stopped().await
    }

    pub(crate) async fn stopped(&self) -> Result<(), ClusterError> {
        wait_for_end(self.end.clone()).await
    }

    pub(crate) fn is_ready(&self) -> bool {
        let has_task = self.end.has_changed().is_ok();
        has_task && self.readiness.is_ready()
    }

    /// Why the node takes no calls.
    pub(crate) fn explain_stop(&self) -> ClusterError {
        self.end.borrow().clone().and_then(Result::err).unwrap_or(ClusterError::Closed)
    }
}

async fn wait_for_end(
    mut end: watch::Receiver<Option<Result<(), ClusterError>>>,
) -> Result<(), ClusterError> {
    let ended = end.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
    ended.unwrap_or(Err(ClusterError::Closed))
}

async fn run(
    options: &ClusterOptions,
    stop: &CancellationToken,
    report_start: oneshot::Sender<NodeParts>,
) -> Result<(), ClusterError> {
    let config = options.build_config()?;
    let source_lock = growth::import_store(options).await?;
    let listener =
        bind("listen", config.listen).map_err(|error| ClusterError::Open(Arc::new(error)))?;
    let local = config.local.clone();
    let started = start_node(config, listener).await;
    let mut server = started.map_err(|error| explain_start_error(error, options))?;
    // If the runtime ends, this task is dropped, and later calls must be refused.
    let _refuses_calls_on_drop = server.node().shutdown.token().drop_guard();
    let client = Arc::new(NodeClientSlot::new(&server, local));
    let serving = serve(&mut server, options, source_lock, client.clone(), report_start);
    let served = stop.run_until_cancelled(serving).await;
    if served.is_none() {
        client.close_gateways().await;
    }
    let closed = server.close().await;
    served.map_or(closed.map_err(|it| ClusterError::Failed { reason: it.reason }), Err)
}

/// Returns when the node cannot start or continue.
async fn serve(
    server: &mut StoreServer,
    options: &ClusterOptions,
    source_lock: Option<FileLock>,
    client: Arc<NodeClientSlot>,
    report_start: oneshot::Sender<NodeParts>,
) -> ClusterError {
    let formation = Formation::new(server, options);
    tokio::select! {
        biased;
        failure = server.wait_for_node_failure() => return explain_failure(failure, server, options),
        formed = formation.run() => if let Err(error) = formed { return error },
    }
    drop(formation);
    drop(source_lock);
    server.readiness().set(true);
    let parts = NodeParts {
        node: Arc::downgrade(server.node()),
        admin: Arc::downgrade(server.admin()),
        readiness: server.readiness().clone(),
        address: server.addresses()[0].1,
        client,
    };
    // Sending fails if the caller has left, which also stops the node.
    let _ = report_start.send(parts);
    let failure = server.wait().await;
    let error = explain_failure(failure, server, options);
    tracing::error!(%error, "the replicated store stops");
    error
}

fn explain_start_error(error: StoreStartError, options: &ClusterOptions) -> ClusterError {
    let node_id = options.node_id;
    let address = options.address();
    let dir = options.dir.clone();
    match error {
        StoreStartError::OldDisk { .. } => ClusterError::OldDisk { node_id, address },
        StoreStartError::SecondCluster { .. } => ClusterError::SecondCluster { node_id, address },
        StoreStartError::Open(ref error) if let Some(wrong) = error.wrong_directory() => {
            wrong.clone().into()
        }
        _ if error.is_in_use() => ClusterError::InUse { dir },
        _ if error.is_of_another_node() => ClusterError::OtherNode { node_id, dir },
        _ => ClusterError::Open(Arc::new(error)),
    }
}

fn explain_failure(
    failure: StoreFailure,
    server: &StoreServer,
    options: &ClusterOptions,
) -> ClusterError {
    let node_id = options.node_id;
    let address = options.address();
    let node = server.node();
    if node.replicas.raft().has_old_disk() {
        ClusterError::OldDisk { node_id, address }
    } else if node.peers.address_claim().is_some() {
        ClusterError::SecondCluster { node_id, address }
    } else {
        ClusterError::Failed { reason: failure.reason }
    }
}

/// The client through which a program uses the sessions and mailboxes of its own node. It starts at
/// its first use, so a program that has only values pays nothing.
pub(crate) struct NodeClientSlot {
    address: String,
    options: ClientOptions,
    runtime: Handle,
    client: OnceLock<Client>,
}

impl NodeClientSlot {
    /// Frequent calls reach the node through `local`, and all others through a pipe.
    pub(crate) fn new(server: &StoreServer, local: InProcessNetwork) -> Self {
        let node = server.node();
        let options = ClientOptions::default().with_in_process_network(local);
        let pipe = server.pipe_connector().clone();
        let tasks = &node.replicas.raft().options().tasks;
        let options = with_own_node(options, pipe, node.shutdown.token(), tasks);
        let address = node.replicas.raft().options().address.clone();
        Self { address, options, runtime: Handle::current(), client: OnceLock::new() }
    }

    pub(crate) fn get(&self) -> &Client {
        self.client.get_or_init(|| {
            let _entered = self.runtime.enter();
            let client = Client::connect(std::slice::from_ref(&self.address), self.options.clone());
            client.expect("a client with a pipe accepts any address")
        })
    }

    /// Without this, the devices of this copy would count as online until their leases end.
    pub(crate) async fn close_gateways(&self) {
        if let Some(client) = self.client.get() {
            client.close_gateways().await;
        }
    }
}
