//! Keeps a node from serving as something that it is not: as a second cluster at the address of a
//! member, or from an older copy of its disk.
//!
//! A node on an empty disk cannot know that it was a member. But the other members call it several
//! times a second, so it listens for them before it founds a cluster. If they call only later, it
//! stops, and a file keeps it from starting with `single` again. A restored node does not stop for
//! members: it is out of service while a majority calls, and its alarm names both clusters.

use std::{io, sync::Arc, time::Duration};

use switchboard_engine::fs::write_atomic;
use switchboard_node::{AddressClaim, StoreNode};
use switchboard_raft::Node;
use tokio::time::{Instant, sleep};

use super::{ServerOptions, StoreStartError};
use crate::limits;

/// An empty file in the data directory: another cluster has called this address as that of its own node.
const CLAIMED_FILE: &str = "claimed";

/// Refuses a disk that is known to be an older copy, or to hold a second cluster. A start without
/// `single` is the operator's word that the cluster on this disk is the right one.
pub(super) fn check_disk(node: &Node, is_single: bool) -> Result<(), StoreStartError> {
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
            Some(AddressClaim::Member) | None => sleep(limits::CLAIM_CHECK_INTERVAL).await,
        }
    }
    std::future::pending().await
}

fn old_disk_error(node: &Node) -> StoreStartError {
    StoreStartError::OldDisk { node_id: node.node_id(), data: node.options().data_dir.clone() }
}
