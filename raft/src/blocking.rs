//! Runs blocking work, such as file I/O.
//!
//! The work runs on Tokio's blocking thread pool. A simulation has only one thread, because a run
//! with several threads could not be repeated exactly. A simulation therefore runs the work on its
//! only thread. The work is short, because the simulated disk is in memory.

use tokio::task::JoinError;

/// Runs blocking work. An error means that the work panicked.
#[cfg(not(feature = "simulation"))]
pub(crate) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    tokio::task::spawn_blocking(work).await
}

/// Runs blocking work. An error means that the work panicked.
#[cfg(feature = "simulation")]
pub(crate) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if crate::simulation::is_running() {
        // The work runs in a separate task, so that a panic is returned as an error, as with
        // `spawn_blocking`.
        tokio::spawn(async move { work() }).await
    } else {
        tokio::task::spawn_blocking(work).await
    }
}

/// Like [`run`], for work whose result does not depend on when it runs. A simulation does it at once.
pub(crate) async fn run_independent<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        return Ok(work());
    }
    run(work).await
}

/// Runs blocking work, and panics if the work panics.
pub(crate) async fn run_or_panic<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match run(work).await {
        Ok(result) => result,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// The number of blocking tasks to run at the same time.
pub(crate) fn parallelism() -> usize {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        return 1;
    }
    std::thread::available_parallelism().map_or(2, usize::from)
}
