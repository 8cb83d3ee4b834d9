//! Keeps a node from serving as something that it is not: as a second cluster at the address of a
//! member, or from an older copy of its disk.
//!
//! A node on an empty disk cannot know that it was a member. But the other members call it several
//! times a second, so it listens for them before it founds a cluster. If they call only later, it
//! stops, and a file keeps it from starting with `single` again.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use switchboard_engine::fs::write_atomic;
use switchboard_node::StoreNode;
use switchboard_raft::{Node, NodeId};
use tokio::time::{Instant, sleep};

use super::StoreStartError;
use crate::limits;

/// An empty file in the data directory: another cluster has called this one as its member.
const CLAIMED_FILE: &str = "claimed";

/// Refuses a disk that is known to be an older copy, or to hold a second cluster. A start without
/// `single` is the operator's word that the cluster on this disk is the right one.
pub(super) fn check_disk(node: &Node, is_single: bool) -> Result<(), StoreStartError> {
    let (node_id, files, dir) = (node.node_id(), &node.options().files, &node.options().data_dir);
    if node.has_old_disk() {
        return Err(old_disk_error(node));
    }
    let failed = |error: io::Error| StoreStartError::Serve {
        reason: format!("cannot read or remove {}: {error}", dir.join(CLAIMED_FILE).display()),
    };
    match files.list(dir).map_err(failed)?.iter().any(|name| name == CLAIMED_FILE) {
        true if is_single => Err(StoreStartError::SecondCluster { node_id, data: dir.clone() }),
        true => files.remove(&dir.join(CLAIMED_FILE)).map_err(failed),
        false => Ok(()),
    }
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
    tracing::error!(
        "no cluster is founded, because a running cluster knows this address. Remove `single` \
         from the settings. If this node has lost its disk, run `switchboard node add {} ADDRESS \
         --lost-disk` at another node",
        store.replicas.node_id()
    );
    true
}

/// Resolves when this node must stop serving. `has_founded` is true for a cluster of `single`.
pub(super) async fn wait_for_conflict(
    store: &Arc<StoreNode>,
    has_founded: bool,
) -> StoreStartError {
    let node = store.replicas.raft();
    tokio::select! {
        () = node.wait_for_old_disk() => old_disk_error(node),
        caller = wait_for_claim(store), if has_founded => {
            tracing::error!(caller, "a node of another cluster calls this node as a member");
            let (files, data) = (node.options().files.clone(), node.options().data_dir.clone());
            let dir: PathBuf = data.clone();
            let write = move || write_atomic(&*files, &dir, CLAIMED_FILE, &[]);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                tracing::error!(%error, "cannot write the file `{CLAIMED_FILE}`");
            }
            StoreStartError::SecondCluster { node_id: node.node_id(), data }
        }
    }
}

/// Other cells do not count, because a restored cell may take the address of a lost one.
async fn wait_for_claim(store: &StoreNode) -> NodeId {
    while store.peers.membership().is_none() {
        if let Some(claim) = store.peers.address_claim().filter(|it| !it.is_from_other_cell) {
            return claim.caller;
        }
        sleep(limits::CLAIM_CHECK_INTERVAL).await;
    }
    std::future::pending().await
}

fn old_disk_error(node: &Node) -> StoreStartError {
    StoreStartError::OldDisk { node_id: node.node_id(), data: node.options().data_dir.clone() }
}
