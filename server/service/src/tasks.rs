//! Starts tasks: [`BackgroundTasks`] for those that live long, and functions for rare requests.
//!
//! Tokio compiles several kilobytes of code for each type of future that it spawns. These functions
//! box the future, so all their tasks share that code.

use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

pub use switchboard_tasks::{BackgroundTasks, StuckTask, TASK_ALARM_DURATION, start_thread};

/// Spawns a task on the current runtime.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(task))
}

/// Spawns a task that `tracker` waits for.
pub fn spawn_tracked(tracker: &TaskTracker, task: impl Future<Output = ()> + Send + 'static) {
    spawn_boxed_tracked(tracker, Box::pin(task));
}

fn spawn_boxed(task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(task)
}

pub(crate) fn spawn_boxed_tracked(
    tracker: &TaskTracker,
    task: BoxFuture<'static, ()>,
) -> JoinHandle<()> {
    tracker.spawn(task)
}
