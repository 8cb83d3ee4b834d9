//! The background tasks of a node. Each runs until the node shuts down or is dropped.

use std::sync::Arc;

use switchboard_engine::internal::Command;
use switchboard_engine::internal::budget::BackgroundBudget;
use switchboard_engine::internal::limits::NODE_EXPIRY_TICKS;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::group::Group;
use crate::limits::TICK_INTERVAL;
use crate::local_node::GroupTable;
use crate::tasks;

mod absences;
pub(crate) mod checkpointer;
pub(crate) mod clock_exchange;
pub(crate) mod disk_reports;
pub(crate) mod failure_watch;
pub(crate) mod heartbeats;
pub(crate) mod scrubber;

/// Proposes ticks: entries that carry only a timestamp. They advance log time, so that messages
/// expire even if no client writes.
///
/// A leader proposes one tick a second, and only while something in its shard is due to expire. An
/// idle cluster writes nothing. A tick frees few values, so ticks follow faster while many values
/// have expired.
pub(crate) async fn propose_ticks(
    groups: Arc<GroupTable>,
    budget: Arc<BackgroundBudget>,
    stop: CancellationToken,
) {
    let mut interval = tokio::time::interval(TICK_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut with_backlog: Vec<Arc<Group>> = Vec::new();
    loop {
        let free_backlogs = async {
            tasks::join_all(with_backlog.iter().map(|group| free_expired(group))).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = interval.tick() => {}
            () = free_backlogs => {}
        }
        budget.refresh_load();
        with_backlog.clear();
        for group in groups.all() {
            check_date(&group);
            if group.tick_if_due() && group.shard().has_expiry_backlog(group.log_time_now_ms()) {
                with_backlog.push(group);
            }
            // `tick_if_due` takes a while on a large shard, so yield between groups.
            tokio::task::yield_now().await;
        }
    }
}

/// Frees a backlog of expired or flushed values, for as long as the replica leads, and no watcher
/// on this node needs a break.
async fn free_expired(group: &Group) {
    while group.shard().may_free_backlog(group.log_time_now_ms()) {
        // The watchers on other nodes cannot ask for a break, and could not keep up with larger pieces.
        if !group.propose_pieces(vec![Command::Tick; NODE_EXPIRY_TICKS], 1).await {
            return;
        }
    }
    // The rest is too small for a backlog, and would wait for the next regular tick.
    group.tick_if_due();
}

/// Compares the group's time with the clocks. A leader proposes a correction if one is due.
fn check_date(group: &Group) {
    let has_unapplied = group.log().group_state(group.id()).last > *group.watch_applied().borrow();
    if has_unapplied && !group.log_time().is_settled() {
        return;
    }
    if let Some(command) = group.log_time().find_due_command(group.is_leader()) {
        tracing::info!(group = group.id(), ?command, "following the clocks");
        // After a failure, the next check finds the command again.
        drop(group.propose(vec![command]));
    }
}
