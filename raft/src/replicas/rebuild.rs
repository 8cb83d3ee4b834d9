//! Rebuilds the wrong replicas of the groups that this node leads.
//!
//! ```text
//!  the replica freezes ─▶ the leader's log grows past it ─▶ checkpoint, purge ─▶ snapshot
//! ```
//! After the purge, the replica lacks entries that only a snapshot has. It keeps its vote and its log
//! until then, so it never forgets what a majority has relied on.
//!
//! Rejected alternatives:
//! - Remove the replica, and add it again. That needs two changes of members, and leaves only two
//!   voters for a time.
//! - Repair only the damaged record from a peer. That needs a further protocol, and would not help
//!   a replica that has diverged.

use std::collections::BTreeMap;
use std::sync::Arc;

use switchboard_engine::{
    GroupId,
    internal::{Command, EntryBuilder},
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::NodeId;
use crate::group::Group;
use crate::group::checkpoint::{must_keep_log, take_checkpoint_and_purge};
use crate::health::HealthBoard;
use crate::limits::{APPEND_ENTRIES_MAX, COMMIT_WAIT_MAX, REBUILD_INTERVAL, REBUILD_RETRY_PAUSE};
use crate::local_node::GroupTable;
use crate::openraft::types::EntryData;

pub(crate) async fn run(groups: Arc<GroupTable>, board: Arc<HealthBoard>, stop: CancellationToken) {
    stop.run_until_cancelled(rebuild_repeatedly(&groups, &board)).await;
}

async fn rebuild_repeatedly(groups: &GroupTable, board: &HealthBoard) {
    // For each replica: the term and its last index when the log was purged, or when that failed.
    let mut attempts = BTreeMap::<(GroupId, NodeId), ((u64, u64), Option<Instant>)>::new();
    loop {
        sleep(REBUILD_INTERVAL).await;
        let view = board.view();
        attempts.retain(|(group, node), _| {
            view.list_rebuilds(*group).iter().any(|(wrong, _)| wrong == node)
        });
        for group in groups.all().iter().filter(|it| it.is_leader() && !it.is_wrong()) {
            for (node, last_index) in view.list_rebuilds(group.id()) {
                let replica = (group.id(), node);
                let state = (group.status().term, last_index);
                let is_due = attempts.get(&replica).is_none_or(|(tried, failed_at)| {
                    *tried != state
                        || failed_at.is_some_and(|at| at.elapsed() > REBUILD_RETRY_PAUSE)
                });
                // A snapshot that is on its way may end too early. A checkpoint then replaces it.
                let is_sending = is_due && group.end_replay(node);
                if is_sending || (is_due && !must_keep_log(group)) {
                    tracing::warn!(group = group.id(), node, "rebuilding a wrong replica");
                    let is_purged = purge_past(group, last_index).await || is_sending;
                    attempts.insert(replica, (state, (!is_purged).then(Instant::now)));
                }
            }
        }
    }
}

/// Returns whether the log was purged up to an entry after `index`.
async fn purge_past(group: &Arc<Group>, index: u64) -> bool {
    let applied = || group.shard().applied().map_or(0, |at| at.index);
    // openraft sends a snapshot only if the purge includes an entry that it has not tried to match.
    let goal = index.max(applied()) + 1;
    while applied() < goal && append_ticks(group, goal - applied().min(goal)).await {}
    applied() > index && take_checkpoint_and_purge(group, true).await.is_some()
}

/// Appends up to `count` entries that change nothing. Returns whether they were applied.
async fn append_ticks(group: &Group, count: u64) -> bool {
    let mut entry = EntryBuilder::new(group.shard().log_time_ms());
    if !group.is_leader()
        || !group.has_room_for(&Command::Tick)
        || entry.push(&Command::Tick).is_err()
    {
        return false;
    }
    let entry = entry.finish();
    let count = count.min(APPEND_ENTRIES_MAX);
    let last = group.last_index() + count;
    for _ in 0..count {
        if group.raft().client_write_ff(EntryData(entry.clone()), None).await.is_err() {
            return false;
        }
    }
    group.wait_applied(last, Instant::now() + COMMIT_WAIT_MAX).await.is_ok()
}
