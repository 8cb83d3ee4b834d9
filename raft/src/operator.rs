//! Cluster operations for tests. In a real cluster, an operator or the store's balancer starts
//! them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use switchboard_engine::GroupId;
use tokio::time::sleep;

use crate::NodeId;
use crate::error::MembershipError;
use crate::group::Group;
use crate::group::checkpoint::take_checkpoint_and_purge;
use crate::node::Node;
use crate::openraft::convert::to_engine;

/// Pause between checks of a replica that has to catch up. It is longer than a heartbeat takes.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After this many checks, the operation is given up.
const CATCH_UP_POLLS_MAX: u32 = 20;
/// Maximum lag, in entries, at which a replica counts as caught up.
const CATCH_UP_ENTRIES_MAX: u64 = 16;

/// Opens a group, and creates a replica of it if the node has none.
pub async fn open_group(node: &Node, id: GroupId) -> Option<Arc<Group>> {
    node.placement().ensure_replica(id).await.ok()
}

/// Drops the node's replica of a group if no voter depends on it, and creates an empty one. Returns
/// whether the replica was dropped.
pub async fn recreate_replica(node: &Node, id: GroupId) -> bool {
    let dropped = node.placement().drop_replica_if_unneeded(id).await;
    // This fails only if the disk fails.
    let _ = node.placement().ensure_replica(id).await;
    dropped
}

/// Creates a group with these voters. Each of the voters has to call this. Returns false if the
/// group exists already.
pub async fn initialize_group(group: &Group, voters: BTreeSet<NodeId>) -> bool {
    group.initialize(voters).await.is_ok()
}

/// Adds a learner, and waits until it has caught up.
pub async fn add_learner(group: &Group, id: NodeId) -> bool {
    if group.add_learner(id).await.is_err() {
        return false;
    }
    for _ in 0..CATCH_UP_POLLS_MAX {
        sleep(CATCH_UP_POLL_INTERVAL).await;
        let progress = group.replication_progress(id);
        if progress.is_some_and(|progress| progress.is_near(CATCH_UP_ENTRIES_MAX)) {
            return true;
        }
    }
    false
}

/// Changes the voters through joint consensus, and waits until the change is complete. Voters that
/// are not in `voters` leave the group.
pub async fn change_voters(group: &Group, voters: BTreeSet<NodeId>) -> bool {
    for _ in 0..CATCH_UP_POLLS_MAX {
        match group.change_voters(&voters).await {
            // The replica learns the commit index with the next heartbeat, and may vote then.
            Err(MembershipError::TooNew { .. }) => sleep(CATCH_UP_POLL_INTERVAL).await,
            changed => return changed.is_ok(),
        }
    }
    false
}

/// The members of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMembers {
    /// The nodes that vote.
    pub voters: BTreeSet<NodeId>,
    /// The nodes that have a replica and do not vote.
    pub learners: BTreeSet<NodeId>,
}

/// Returns the group's members, or `None` while a membership change is in progress or not
/// committed.
pub fn settled_members(group: &Group) -> Option<GroupMembers> {
    let committed = group.status().committed;
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let membership = &metrics.membership_config;
    let is_committed = membership.log_id().as_ref().map(to_engine) <= committed;
    let is_settled = is_committed && membership.membership().get_joint_config().len() == 1;
    is_settled.then(|| GroupMembers {
        voters: membership.membership().voter_ids().collect(),
        learners: membership.membership().non_write_voter_ids().collect(),
    })
}

/// Completes a change of voters that an earlier leader left unfinished.
pub async fn finish_voter_change(group: &Group) -> bool {
    group.finish_voter_change().await.is_ok()
}

/// Removes a voter or learner from the group.
pub async fn remove_member(group: &Group, id: NodeId) -> bool {
    group.remove_voters(&BTreeSet::from([id])).await.is_ok()
        && group.remove_learner(id).await.is_ok()
}

/// Starts a transfer of leadership, and does not wait for its end.
pub async fn transfer_leader(group: &Group, to: NodeId) -> bool {
    group.raft().start_transfer(to).await.is_ok()
}

/// Takes a checkpoint and purges the log up to it, even if other nodes have replicas.
pub async fn checkpoint_and_purge(group: &Arc<Group>) -> bool {
    take_checkpoint_and_purge(group, true).await.is_some()
}

/// Returns why openraft has stopped the replica, or `None` if the replica is running.
pub fn stop_reason(group: &Group) -> Option<String> {
    let metrics = group.raft().metrics();
    let running = metrics.borrow_watched().running_state.clone();
    // After a panic the metrics keep their last value, and their channel is closed.
    let panicked = metrics.is_closed().then(|| "a panic".to_owned());
    running.err().map(|error| error.to_string()).or(panicked)
}
