//! Opens the replicas of a node, and creates a one-node cluster if the configuration asks for it. A
//! node must not serve as a second cluster at the address of a member, or from an older copy of its
//! disk.
//!
//! A node on an empty disk cannot know that it was a member. But the other members call it several
//! times a second, so it listens for them before it founds a cluster. If they call only later, it
//! stops, and a file keeps it from starting with `single` again. A restored node does not stop for
//! members: it is out of service while a majority calls, and its alarm names both clusters.

use std::{io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use switchboard_engine::internal::{META_GROUP, fs::write_atomic};
use switchboard_node::{AddressClaim, PeerNodes, StoreNode, set_rules};
use switchboard_raft::{BootstrapError, Node, NodeOptions};
use switchboard_service::event_loops;
use tokio::time::{Instant, sleep};

use super::{ServerOptions, StoreStartError};
use crate::{limits, placement::splits::note_default_shards};

/// How often a node with `single` checks whether another cluster has called it.
const CLAIM_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// An empty file in the data directory: another cluster has called this address as that of its own node.
const CLAIMED_FILE: &str = "claimed";

/// Opens the data directory. `address` is where the gRPC server listens. With `defers_founding`,
/// a new node creates no cluster yet.
/// The flag is true if a cluster of `single` was created.
pub(super) async fn open_node(
    config: &ServerOptions,
    peers: &Arc<PeerNodes>,
    address: SocketAddr,
    defers_founding: bool,
) -> Result<(Node, bool), StoreStartError> {
    let mut options = config.raft.clone();
    if options.address.is_empty() {
        options.address = address.to_string();
    }
    options.runtimes = event_loops::all();
    options.writes_on_runtimes = event_loops::are_started();
    options.transport = peers.clone();

    check_not_nested(&options)?;
    let node = Node::open(options).await?;
    if let Err(error) = check_disk(&node, config.single) {
        node.shutdown().await;
        return Err(error);
    }
    peers.connect(node.disk_id());
    if peers.membership().is_some() || (defers_founding && is_new(&node)) {
        return Ok((node, false));
    }
    let founds = config.single && is_new(&node);
    match open_single_node_cluster(&node, config).await {
        Ok(()) => Ok((node, founds)),
        Err(error) => {
            node.shutdown().await;
            Err(error)
        }
    }
}

/// `mv` puts a restored directory *into* a directory that exists. The node would then found an empty
/// cluster beside its data.
fn check_not_nested(options: &NodeOptions) -> Result<(), StoreStartError> {
    let has_log = |dir: &Path| {
        options.files.list(dir).is_ok_and(|names| names.iter().any(|name| name == "disk-id"))
    };
    let nested = options.data_dir.join(format!("node-{}", options.node_id));
    if has_log(&nested) && !has_log(&options.data_dir) {
        return Err(StoreStartError::NestedData { data: options.data_dir.clone(), nested });
    }
    Ok(())
}

pub(super) fn is_new(node: &Node) -> bool {
    node.log().group_state(META_GROUP).last.is_none() && node.shard_count().is_none()
}

/// Creates or reopens a one-node cluster. Does nothing on a new node that is to join a larger
/// cluster.
pub(super) async fn open_single_node_cluster(
    node: &Node,
    config: &ServerOptions,
) -> Result<(), StoreStartError> {
    if is_new(node) && !config.single {
        let awaited = if config.founders.is_empty() {
            "`switchboard cluster init` or `node add`"
        } else {
            "the peers"
        };
        tracing::info!("no cluster yet: waiting for {awaited}");
        return Ok(());
    }
    // An existing cluster keeps its shard count, but the count may be unknown until the log is
    // applied. If the configured count differs, the first bootstrap fails with an error that
    // contains the right count. A running split can change it again.
    let has_default_shards = config.shards == 0 && is_new(node);
    let configured = config.shards.max(1);
    let mut shards = node.shard_count().unwrap_or(configured);
    loop {
        match node.bootstrap_single_node(shards).await {
            Err(BootstrapError::OtherShardCount { found, .. }) => shards = found,
            other => break other?,
        }
    }
    if ![0, shards].contains(&config.shards) {
        tracing::warn!(
            "ignored `shards` = {}: the cluster has {shards}, and only `switchboard shard split` \
             changes that",
            config.shards
        );
    }
    if has_default_shards {
        note_default_shards(node).await;
    }
    for group in node.shards().iter() {
        let set = set_rules(node, group).await;
        set.map_err(|error| StoreStartError::Serve {
            reason: format!("the configured limits were not set: {error}"),
        })?;
    }
    Ok(())
}

/// Refuses a disk that is known to be an older copy, or to hold a second cluster. A start without
/// `single` is the operator's word that the cluster on this disk is the right one.
fn check_disk(node: &Node, is_single: bool) -> Result<(), StoreStartError> {
    let node_id = node.node_id();
    let files = &node.options().files;
    let dir = &node.options().data_dir;
    if node.has_old_disk() {
        return Err(old_disk_error(node));
    }
    let failed = |error: io::Error| StoreStartError::Serve {
        reason: format!("cannot read or remove {}: {error}", dir.join(CLAIMED_FILE).display()),
    };
    let is_claimed = files.list(dir).map_err(failed)?.iter().any(|name| name == CLAIMED_FILE);
    if !is_claimed {
        return Ok(());
    }
    if is_single {
        return Err(StoreStartError::SecondCluster { node_id, data: dir.clone() });
    }
    files.remove(&dir.join(CLAIMED_FILE)).map_err(failed)
}

/// How long a new node listens before it founds a cluster; `None` if no cluster can know it.
pub(super) fn founding_wait(config: &ServerOptions) -> Option<Duration> {
    // No cluster knows a port that the system has just chosen.
    let has_fixed_address = config.listen.port() != 0 || !config.raft.address.is_empty();
    if !config.single || !has_fixed_address {
        return None;
    }
    let wait = config.founding_wait?;
    // A call to a machine that was down is repeated only after its timeout.
    let is_local = config.listen.ip().is_loopback();
    Some(if is_local { wait } else { wait + limits::PEER_CONNECT_TIMEOUT })
}

/// Listens for `wait`, and returns whether a cluster knows this node's address.
pub(super) async fn is_claimed_within(store: &StoreNode, wait: Duration) -> bool {
    let started = Instant::now();
    while store.peers.address_claim().is_none() && store.peers.membership().is_none() {
        if started.elapsed() >= wait {
            return false;
        }
        sleep(limits::READY_CHECK_INTERVAL).await;
    }
    tracing::error!("no cluster is founded, although this node has the setting `single`");
    true
}

/// Resolves when this node must stop serving. `yields_to_claims` is true for a cluster of `single`.
pub(super) async fn wait_for_conflict(
    store: &Arc<StoreNode>,
    yields_to_claims: bool,
) -> StoreStartError {
    let node = store.replicas.raft();
    tokio::select! {
        () = node.wait_for_old_disk() => old_disk_error(node),
        () = wait_for_claim(store), if yields_to_claims => {
            let files = node.options().files.clone();
            let data = node.options().data_dir.clone();
            let dir = data.clone();
            let write = move || write_atomic(&*files, &dir, CLAIMED_FILE, &[]);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                tracing::error!(%error, "cannot write the file `{CLAIMED_FILE}`");
            }
            StoreStartError::SecondCluster { node_id: node.node_id(), data }
        }
    }
}

async fn wait_for_claim(store: &StoreNode) {
    while store.peers.membership().is_none() {
        match store.peers.address_claim() {
            Some(AddressClaim::OtherCell) => return,
            Some(AddressClaim::Member) if !store.replicas.is_restored() => return,
            Some(AddressClaim::Member) | None => sleep(CLAIM_CHECK_INTERVAL).await,
        }
    }
    std::future::pending().await
}

fn old_disk_error(node: &Node) -> StoreStartError {
    StoreStartError::OldDisk { node_id: node.node_id(), data: node.options().data_dir.clone() }
}
