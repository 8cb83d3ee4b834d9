//! Proposes ticks: entries that carry only a timestamp. They advance log time, so that messages
//! expire even if no client writes.
//!
//! A leader proposes at most one tick a second, and only while messages in its shard are due to
//! expire. An idle cluster writes nothing.

use std::sync::Arc;

use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::group::Group;
use crate::limits::TICK_INTERVAL;

pub(crate) async fn run(groups: impl Fn() -> Vec<Arc<Group>> + Send, stop: CancellationToken) {
    let mut interval = tokio::time::interval(TICK_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = interval.tick() => {}
        }
        for group in groups() {
            group.tick_if_due();
            // `tick_if_due` takes a while on a large shard, so yield between groups.
            tokio::task::yield_now().await;
        }
    }
}
