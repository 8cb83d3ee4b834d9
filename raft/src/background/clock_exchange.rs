//! Reads the clocks of all peers once a second, for [`ClusterClocks`].
//!
//! Each reading is a [`PeerRequest::Clock`]. The peer is assumed to read its clock halfway between
//! request and response, so the error of a reading is at most half of [`CLOCK_ANSWER_WAIT_MAX`].

use std::collections::BTreeSet;
use std::sync::Arc;

use switchboard_engine::internal::META_GROUP;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::NodeId;
use crate::group::Group;
use crate::limits::{CLOCK_ANSWER_WAIT_MAX, CLOCK_EXCHANGE_INTERVAL, CLOCK_EXCHANGE_RETRY};
use crate::local_node::GroupTable;
use crate::openraft::transport::{PeerRequest, PeerResponse, Transport};
use crate::tasks::join_all;
use crate::time::clocks::{ClockReading, ClusterClocks};

/// Reads the clocks repeatedly, and more often while too few clocks are known.
pub(crate) async fn run(
    clocks: Arc<ClusterClocks>,
    transport: Arc<dyn Transport>,
    node_id: NodeId,
    groups: Arc<GroupTable>,
    mut role_changes: watch::Receiver<()>,
    stop: CancellationToken,
) {
    loop {
        let peers = update_peers(&clocks, node_id, &groups.all()).await;
        let readings = peers.into_iter().map(|peer| read_clock(&clocks, &*transport, peer));
        let readings = join_all(readings);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = readings => clocks.check_own_clock(),
        }
        let is_settled = clocks.median_ms().is_some();
        let pause = if is_settled { CLOCK_EXCHANGE_INTERVAL } else { CLOCK_EXCHANGE_RETRY };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            // A node without peers gets some when its cluster grows.
            Ok(()) = role_changes.changed(), if is_settled && !clocks.has_peers() => {}
        }
    }
}

/// Passes the current peers to `clocks`, and each group's members to its `LogTime`. Returns the
/// peers.
///
/// Peers are the other nodes that share a group with this node. While no group has members, the
/// peers are unknown. This is the case on a node with an empty disk, until the cluster is
/// bootstrapped or a leader contacts the node.
pub(crate) async fn update_peers(
    clocks: &ClusterClocks,
    node_id: NodeId,
    groups: &[Arc<Group>],
) -> BTreeSet<NodeId> {
    let mut members = BTreeSet::new();
    let reported = join_all(groups.iter().map(|group| group.members())).await;
    for (group, group_members) in groups.iter().zip(reported) {
        // A stopped group reports no members.
        let group_members = group_members.unwrap_or_default();
        // A majority of the voters can commit, so it must not wait for the clocks of dead learners.
        let voters = group.status().voters;
        let counted = if voters.contains(&node_id) { &voters } else { &group_members };
        group.log_time().set_members(counted);
        members.extend(group_members);
    }
    if members.is_empty() {
        clocks.set_peers(None);
        return members;
    }
    members.remove(&node_id);
    clocks.set_peers(Some(&members));
    members
}

/// Reads one peer's clock. Without a response, the last reading stays until it expires.
async fn read_clock(clocks: &ClusterClocks, transport: &dyn Transport, peer: NodeId) {
    let asked_at = clocks.own_clock().monotonic();
    // Every node has a replica of the meta group, so this request can always be delivered.
    let response =
        transport.call(peer, META_GROUP, PeerRequest::Clock, Some(CLOCK_ANSWER_WAIT_MAX)).await;
    let elapsed = clocks.own_clock().monotonic().saturating_sub(asked_at);
    if let Ok(PeerResponse::Clock { unix_ms }) = response
        && elapsed <= CLOCK_ANSWER_WAIT_MAX
    {
        clocks.observe(peer, ClockReading { unix_ms, read_at: asked_at + elapsed / 2 });
    }
}
