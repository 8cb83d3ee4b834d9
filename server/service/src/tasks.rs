//! Starts tasks that live long or are rare.
//!
//! Tokio compiles several kilobytes of code for each type of future that it spawns. These functions
//! box the future, so all their tasks share that code.

use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Spawns a task on the current runtime.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(task))
}

/// Spawns a task that is dropped when `stop` is cancelled.
pub fn spawn_until(stop: &CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
    spawn_boxed_until(stop.clone(), Box::pin(task));
}

/// Spawns a task that `tracker` waits for.
pub fn spawn_tracked(tracker: &TaskTracker, task: impl Future<Output = ()> + Send + 'static) {
    spawn_boxed_tracked(tracker, Box::pin(task));
}

fn spawn_boxed(task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(task)
}

fn spawn_boxed_until(stop: CancellationToken, task: BoxFuture<'static, ()>) {
    spawn(async move {
        stop.run_until_cancelled(task).await;
    });
}

pub(crate) fn spawn_boxed_tracked(
    tracker: &TaskTracker,
    task: BoxFuture<'static, ()>,
) -> JoinHandle<()> {
    tracker.spawn(task)
}
