//! Graceful shutdown of one server, on request or by a signal.

use std::{future::Future, time::Duration};

use futures::FutureExt as _;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    task::JoinHandle,
};
use tokio_util::{
    sync::{CancellationToken, WaitForCancellationFuture},
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

use crate::{limits::SHUTDOWN_MAX, tasks::spawn_boxed_tracked, telemetry};

/// The exit code if the shutdown takes longer than [`SHUTDOWN_MAX`].
const EXIT_TIMEOUT: i32 = 1;
/// The exit code after a second signal (128 + SIGINT).
const EXIT_SECOND_SIGNAL: i32 = 130;

/// A cancellation token, and the tasks that end after it is cancelled.
///
/// Clones share one token and one set of tasks.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let shutdown = switchboard_process::Shutdown::new();
/// let token = shutdown.token();
/// shutdown.spawn(async move { token.cancelled().await });
/// shutdown.trigger();
/// assert!(shutdown.drain(std::time::Duration::from_secs(5)).await);
/// # });
/// ```
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    token: CancellationToken,
    tasks: TaskTracker,
}

impl Shutdown {
    /// Creates a shutdown that has not begun.
    pub fn new() -> Self {
        Self::default()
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

    /// Spawns a task that [`Shutdown::drain`] waits for. Its output is dropped.
    pub fn spawn(&self, task: impl Future + Send + 'static) -> JoinHandle<()> {
        spawn_boxed_tracked(&self.tasks, Box::pin(task.map(drop)))
    }

    /// Spawns a task that is dropped when the shutdown begins, whatever it waits for. Other servers may
    /// stop at the same time, so that their answers never come.
    pub fn spawn_until_triggered(&self, task: impl Future + Send + 'static) {
        self.spawn(self.token().run_until_cancelled_owned(task));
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

    /// Begins the shutdown at the first SIGTERM or SIGINT. Exits the process at the second signal,
    /// or [`SHUTDOWN_MAX`] after the first signal, before a supervisor would kill the process.
    /// SIGHUP does not end the process: [`FileChanges`](crate::FileChanges) handles it.
    ///
    /// Signals are handled in a thread with a runtime of its own, so that they work even if all
    /// threads of the server's runtime are blocked.
    ///
    /// # Errors
    /// When the signal handlers cannot be installed.
    pub fn trigger_on_signals(&self) -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let installed = {
            let _entered = runtime.enter();
            Signals::install()
        };
        let signals = match installed {
            Ok(signals) => signals,
            Err(error) => {
                // A plain drop of the runtime would panic, because this code runs in a task of
                // another runtime.
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let token = self.token();
        std::thread::Builder::new()
            .name("signals".to_owned())
            .spawn(move || runtime.block_on(handle_signals(signals, token)))?;
        Ok(())
    }
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn install() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal that asks the process to end.
    async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => {
                    tracing::info!(
                        "SIGHUP reloads certificates and login keys; other settings need a restart"
                    );
                }
            }
        }
    }
}

/// Cancels `token` at the first signal. Exits the process at the second signal or after
/// `SHUTDOWN_MAX`. Does not return: in a normal shutdown, the process exits while this function
/// waits for the second signal.
async fn handle_signals(mut signals: Signals, token: CancellationToken) {
    let signal = signals.next().await;
    tracing::info!(signal, "shutting down");
    token.cancel();
    let code = match tokio::time::timeout(SHUTDOWN_MAX, signals.next()).await {
        Ok(signal) => {
            tracing::warn!(signal, "second signal: exiting at once");
            EXIT_SECOND_SIGNAL
        }
        Err(_) => {
            tracing::error!("shutdown timed out after {SHUTDOWN_MAX:?}: exiting at once");
            EXIT_TIMEOUT
        }
    };
    telemetry::flush();
    std::process::exit(code);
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
        shutdown.spawn_until_triggered(std::future::pending::<()>());
        shutdown.trigger();
        assert!(shutdown.drain(Duration::from_secs(60)).await);
    }
}
