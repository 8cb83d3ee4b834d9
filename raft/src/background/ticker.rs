//! Proposes ticks: entries that carry only a timestamp. They advance log time, so that messages
//! expire even if no client writes.
//!
//! A leader proposes one tick a second, and only while something in its shard is due to expire. An
//! idle cluster writes nothing. A tick frees few values, so ticks follow faster while many have expired.

use std::sync::Arc;

use tokio::time::{MissedTickBehavior, sleep};
use tokio_util::sync::CancellationToken;

use crate::group::Group;
use crate::limits::{BACKLOG_TICK_INTERVAL, TICK_INTERVAL};

pub(crate) async fn run(groups: impl Fn() -> Vec<Arc<Group>> + Send, stop: CancellationToken) {
    let mut interval = tokio::time::interval(TICK_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut with_backlog = Vec::new();
    loop {
        let due = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = interval.tick() => groups(),
            () = sleep(BACKLOG_TICK_INTERVAL), if !with_backlog.is_empty() => with_backlog,
        };
        with_backlog = Vec::new();
        for group in due {
            if group.tick_if_due() && group.shard().has_expiry_backlog(group.log_time_now_ms()) {
                with_backlog.push(group);
            }
            // `tick_if_due` takes a while on a large shard, so yield between groups.
            tokio::task::yield_now().await;
        }
    }
}
