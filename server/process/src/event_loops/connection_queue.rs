//! The run queue of the connections on one event loop.
//!
//! It is strictly first in, first out, whichever thread wakes a task. So under load, each connection
//! collects events for a whole round, and handles them with one read and one write. Tokio's queues
//! prefer the tasks that their own thread has woken, which doubles the writes.

use std::{cell::OnceCell, future::poll_fn, pin::pin, task::Poll, time::Instant};

use async_task::{Builder, Runnable};
use tokio::{sync::mpsc, task::LocalSet};

use crate::limits::{LOOP_CONNECTION_BATCHES_MAX, LOOP_CONNECTION_TIME};

thread_local! {
    /// Needs no bound of its own, because it has each task at most once.
    static QUEUE: OnceCell<mpsc::UnboundedSender<Runnable>> = const { OnceCell::new() };
}

/// Spawns a task of a device's connection on the current loop, or else on the current runtime.
pub fn spawn_connection(task: impl Future<Output = ()> + Send + 'static) {
    let Some(queue) = QUEUE.with(|queue| queue.get().cloned()) else {
        return drop(tokio::spawn(task));
    };
    // Sending fails while the process ends. Dropping the task then could take a lock of its waker.
    let schedule = move |runnable| queue.send(runnable).unwrap_or_else(std::mem::forget);
    // A panic goes to the detached handle, so it ends only its own task.
    let (runnable, handle) = Builder::new().propagate_panic(true).spawn(|()| task, schedule);
    handle.detach();
    runnable.schedule();
}

/// Gives the connections their part of each turn of this thread's runtime, until `stopped` resolves.
pub(super) async fn run_until<T>(stopped: impl Future<Output = T>) -> T {
    let (queue, ready) = mpsc::unbounded_channel();
    QUEUE.with(|cell| drop(cell.set(queue)));
    // A `LocalSet` renews Tokio's budget of operations at each poll, and needs no turn of the runtime
    // for that. The budget stops a connection whose socket is never empty.
    let set = LocalSet::new();
    set.spawn_local(run_one_per_poll(ready));
    let mut batch = pin!(set.run_until(stopped));
    poll_fn(|context| {
        let end = Instant::now() + LOOP_CONNECTION_TIME;
        for _ in 0..LOOP_CONNECTION_BATCHES_MAX {
            let polled = batch.as_mut().poll(context);
            if polled.is_ready() || Instant::now() >= end {
                return polled;
            }
        }
        Poll::Pending
    })
    .await
}

async fn run_one_per_poll(mut ready: mpsc::UnboundedReceiver<Runnable>) {
    poll_fn(|context| {
        if let Poll::Ready(Some(task)) = ready.poll_recv(context) {
            task.run();
            context.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::{sync::oneshot, task::coop::consume_budget};

    use super::*;

    #[tokio::test]
    async fn connections_run_in_the_order_of_their_wake_ups_from_any_thread() {
        run_until(async {
            let (report, mut reports) = mpsc::unbounded_channel();
            let [first, second, third] = [1, 2, 3].map(|number| {
                let ((wake, woken), report) = (oneshot::channel::<()>(), report.clone());
                spawn_connection(async move {
                    report.send(number).unwrap();
                    let _ = woken.await;
                    report.send(number).unwrap();
                });
                wake
            });
            let mut next = async || reports.recv().await.unwrap();
            assert_eq!([next().await, next().await, next().await], [1, 2, 3]);
            drop(third);
            std::thread::spawn(|| drop(first)).join().unwrap();
            drop(second);
            assert_eq!([next().await, next().await, next().await], [3, 1, 2]);
        })
        .await;
    }

    #[tokio::test]
    async fn a_connection_that_panics_or_never_waits_stops_no_other_task() {
        run_until(async {
            spawn_connection(async { panic!("a bug in one connection") });
            spawn_connection(async {
                loop {
                    consume_budget().await;
                }
            });
            let (sender, result) = oneshot::channel();
            spawn_connection(async {
                sender.send(tokio::spawn(async { 7 }).await.unwrap()).unwrap()
            });
            assert_eq!(result.await, Ok(7));
        })
        .await;
    }
}
