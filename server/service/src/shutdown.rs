//! Graceful shutdown of one server.

use std::{future::Future, time::Duration};

use futures::FutureExt as _;
use tokio::task::JoinHandle;
use tokio_util::{
    sync::{CancellationToken, WaitForCancellationFuture},
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

use crate::tasks::{BackgroundTasks, spawn_boxed_tracked};

/// A cancellation token, and the tasks that end after it is cancelled.
///
/// Clones share one token and one set of tasks.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let shutdown = switchboard_process_service::Shutdown::new();
/// let token = shutdown.token();
/// shutdown.spawn(async move { token.cancelled().await });
/// shutdown.trigger();
/// assert!(shutdown.drain(std::time::Duration::from_secs(5)).await);
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Shutdown {
    token: CancellationToken,
    tasks: TaskTracker,
    background: BackgroundTasks,
}

impl Default for Shutdown {
    fn default() -> Self {
        Self::with_alarm_of(&BackgroundTasks::default())
    }
}

impl Shutdown {
    /// Creates a shutdown that has not begun.
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`Self::new`]. The background tasks share the alarm of `others`.
    pub fn with_alarm_of(others: &BackgroundTasks) -> Self {
        let token = CancellationToken::new();
        let tasks = TaskTracker::new();
        let background = others.until(&token).tracked_by(&tasks);
        Self { token, tasks, background }
    }

    /// Returns the token that is cancelled when the shutdown begins.
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Begins the shutdown. Further calls have no effect.
    pub fn trigger(&self) {
        self.token.cancel();
    }

    /// Whether the shutdown has begun.
    pub fn is_triggered(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Resolves when the shutdown begins.
    pub fn triggered(&self) -> WaitForCancellationFuture<'_> {
        self.token.cancelled()
    }

    /// Spawns the task of a request, which [`Shutdown::drain`] waits for. Its output is dropped.
    pub fn spawn(&self, task: impl Future + Send + 'static) -> JoinHandle<()> {
        spawn_boxed_tracked(&self.tasks, Box::pin(task.map(drop)))
    }

    /// Starts tasks that are dropped when the shutdown begins, whatever they wait for. Other servers
    /// may stop at the same time, so that their answers never come.
    pub fn background(&self) -> &BackgroundTasks {
        &self.background
    }

    /// Returns a guard. [`Shutdown::drain`] waits until the guard is dropped.
    pub fn hold(&self) -> TaskTrackerToken {
        self.tasks.token()
    }

    /// Waits until all tasks have ended. Returns false after `timeout`.
    pub async fn drain(&self, timeout: Duration) -> bool {
        self.tasks.close();
        tokio::time::timeout(timeout, self.tasks.wait()).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn drain_waits_for_tasks_and_times_out() {
        let shutdown = Shutdown::new();
        let (release, released) = tokio::sync::oneshot::channel::<()>();
        shutdown.spawn(async move { released.await.ok() });
        shutdown.trigger();
        assert!(!shutdown.drain(Duration::ZERO).await);
        drop(release);
        assert!(shutdown.drain(Duration::from_secs(60)).await);
        assert!(shutdown.is_triggered());
    }

    #[tokio::test]
    async fn a_background_task_that_waits_for_ever_does_not_delay_the_shutdown() {
        let shutdown = Shutdown::new();
        shutdown.background().start("idle", (), |()| std::future::pending());
        shutdown.trigger();
        assert!(shutdown.drain(Duration::from_secs(60)).await);
    }
}
