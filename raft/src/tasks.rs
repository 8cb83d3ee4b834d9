//! Starts and joins tasks, and runs blocking work such as file I/O.
//!
//! Tokio's `spawn` and the `join_all` of `futures` are compiled again for each type of future. The
//! functions here box the work first, so that this code is compiled once.
//!
//! Blocking work runs on Tokio's blocking thread pool. A simulation has only one thread, because a
//! run with several threads could not be repeated exactly. A simulation therefore runs the work on
//! its only thread. The work is short, because the simulated disk is in memory.

use std::{any::Any, sync::Arc};

use futures::future::BoxFuture;
use switchboard_engine::internal::Shard;
use tokio::sync::watch::{Receiver, error::RecvError};
use tokio::task::{JoinError, JoinHandle};

type AnyResult = Box<dyn Any + Send>;

/// Runs a future as a task of the current runtime.
pub(crate) fn spawn<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(Box::pin(future) as BoxFuture<'static, T>)
}

/// Runs the futures concurrently on the calling task, and returns their results in order.
pub(crate) fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut boxed: Vec<BoxFuture<'a, T>> = Vec::new();
    for future in futures {
        boxed.push(Box::pin(future));
    }
    collect_results(boxed)
}

fn collect_results<'a, T: Send + 'a>(futures: Vec<BoxFuture<'a, T>>) -> BoxFuture<'a, Vec<T>> {
    Box::pin(async move {
        let mut results: Vec<Option<T>> = futures.iter().map(|_| None).collect();
        let mut stores: Vec<BoxFuture<'_, ()>> = Vec::new();
        for (future, result) in futures.into_iter().zip(&mut results) {
            stores.push(Box::pin(async move { *result = Some(future.await) }));
        }
        futures::future::join_all(stores).await;
        results.into_iter().flatten().collect()
    })
}

/// Runs blocking work. An error means that the work panicked.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let result = spawn_blocking(Box::new(move || Box::new(work()))).await?;
    Ok(*result.downcast().expect("the task returns the result of `work`"))
}

fn spawn_blocking(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        // The work runs in a separate task, so that a panic is returned as an error here too.
        return spawn(async move { work() });
    }
    tokio::task::spawn_blocking(work)
}

/// Like [`run_blocking`], for work whose result does not depend on when it runs. A simulation does
/// such work at once.
pub(crate) async fn run_independent<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        return Ok(work());
    }
    run_blocking(work).await
}

/// Runs blocking work, and panics if the work panics.
pub(crate) async fn run_or_panic<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match run_blocking(work).await {
        Ok(result) => result,
        // The runtime is shutting down, and is about to drop the calling task.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Runs a client's read of about `bytes` from the files of `shard`. Raft's own work never waits for
/// the threads of such reads.
pub(crate) async fn run_client_read<T: Send + 'static>(
    shard: Arc<Shard>,
    bytes: usize,
    read: impl FnOnce() -> T + Send + 'static,
) -> T {
    if !has_threads() {
        return run_or_panic(read).await;
    }
    // A step may use the runtime, as it can on the runtime's own threads.
    let runtime = tokio::runtime::Handle::current();
    let read_in_runtime = move || {
        let _entered = runtime.enter();
        read()
    };
    shard.read_pool().run(bytes, read_in_runtime).await
}

/// False in a simulation, where no thread can wait for another.
pub(crate) fn has_threads() -> bool {
    cfg_select! {
        feature = "simulation" => !crate::simulation::is_running(),
        _ => true,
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

/// Lets the runtime finish so many turns. In each, it runs all ready tasks and looks at its sockets.
pub(crate) async fn wait_turns(turns: usize) {
    // In the caller's own task, any other wake-up would end a yield early.
    let yielding = spawn(async move {
        for _ in 0..turns {
            tokio::task::yield_now().await;
        }
    });
    // This fails only if the runtime is shutting down.
    let _ = yielding.await;
}

/// Waits for a change of a watch channel that other tasks wait on too.
///
/// Tokio wakes several waiters in a random order. A simulation must be repeatable, so it polls
/// instead.
pub(crate) async fn changed<T>(receiver: &mut Receiver<T>) -> Result<(), RecvError> {
    #[cfg(feature = "simulation")]
    while crate::simulation::is_running() && !receiver.has_changed()? {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    receiver.changed().await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn joined_futures_run_concurrently_and_keep_their_order() {
        let started = Instant::now();
        let futures = [3, 1, 2].map(|seconds| async move {
            sleep(Duration::from_secs(seconds)).await;
            seconds
        });
        assert_eq!(join_all(futures).await, [3, 1, 2]);
        assert_eq!(started.elapsed(), Duration::from_secs(3));
    }

    #[test]
    fn blocking_work_that_an_ending_runtime_cancels_is_no_panic() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let handle = runtime.handle().clone();
        drop(runtime);
        let _entered = handle.enter();
        assert_eq!(futures::FutureExt::now_or_never(run_or_panic(|| "done")), None);
    }

    #[tokio::test]
    async fn blocking_work_returns_its_result_or_its_panic() {
        assert_eq!(run_blocking(|| "done").await.expect("no panic"), "done");
        assert!(run_blocking(|| panic!("on purpose")).await.is_err_and(|it| it.is_panic()));
    }
}
