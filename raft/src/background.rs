//! The background tasks of a node. Each runs until the node shuts down or is dropped.

use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_engine::budget::BackgroundBudget;
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::group::Group;
use crate::limits::TICK_INTERVAL;
use crate::local_node::GroupTable;
use crate::tasks;

pub(crate) mod checkpointer;
pub(crate) mod clock_exchange;
pub(crate) mod compactor;
pub(crate) mod disk_reports;
pub(crate) mod failure_watch;
pub(crate) mod heartbeats;
pub(crate) mod scrubber;

/// The running tasks of a node. Dropping this value asks them to stop.
#[derive(Default)]
pub(crate) struct BackgroundTasks {
    stop: CancellationToken,
    /// The lock is held only to add a handle or to take all of them.
    handles: Mutex<Vec<JoinHandle<()>>>,
}

impl BackgroundTasks {
    /// Starts a task. The task gets a token, and must end soon after the token is cancelled.
    pub(crate) fn spawn<F>(&self, task: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let handle = tasks::spawn(task(self.stop.clone()));
        self.handles.lock().push(handle);
    }

    /// Stops all tasks, and waits until they have ended.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        let handles = std::mem::take(&mut *self.handles.lock());
        for handle in handles {
            if let Err(error) = handle.await {
                tracing::error!(%error, "background task did not stop cleanly");
            }
        }
    }
}

impl Drop for BackgroundTasks {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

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
            tasks::join_all(with_backlog.iter().map(|group| group.free_expired())).await;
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
            group.check_date();
            if group.tick_if_due() && group.shard().has_expiry_backlog(group.log_time_now_ms()) {
                with_backlog.push(group);
            }
            // `tick_if_due` takes a while on a large shard, so yield between groups.
            tokio::task::yield_now().await;
        }
    }
}
