//! Combines items of many connections into batched requests.
//!
//! A batch takes the items of one turn of the event loop. While another batch is in flight, it waits
//! for that one, but only for a short time. Each item gets exactly one result.

use futures::{StreamExt as _, stream::FuturesUnordered};
use switchboard_process::tasks::spawn_until;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::limits::{BATCH_ITEMS_MAX, BATCH_QUEUE_MAX, BATCH_WAIT, BATCHES_IN_FLIGHT_MAX};

type OnResult<R> = Box<dyn FnOnce(R) + Send>;

/// The item was not taken: the queue is full, or the process is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchQueueFull;

pub(super) struct RequestBatcher<I, R> {
    queue: mpsc::Sender<(I, OnResult<R>)>,
}

impl<I, R> RequestBatcher<I, R>
where
    I: Send + 'static,
    R: Send + 'static,
{
    /// Starts the task that passes batches to `send`. `send` must return one result for each item,
    /// in order. Items without a result get `missing_result`.
    pub(super) fn start<C, F>(send: C, missing_result: fn() -> R, stop: &CancellationToken) -> Self
    where
        C: Fn(Vec<I>) -> F + Send + Sync + 'static,
        F: Future<Output = Vec<R>> + Send + 'static,
    {
        let (queue, items) = mpsc::channel(BATCH_QUEUE_MAX);
        spawn_until(stop, send_batches(items, send, missing_result));
        Self { queue }
    }

    /// Adds an item. `on_result` must not block.
    pub(super) fn try_submit(
        &self,
        item: I,
        on_result: impl FnOnce(R) + Send + 'static,
    ) -> Result<(), BatchQueueFull> {
        self.queue.try_send((item, Box::new(on_result))).map_err(|_| BatchQueueFull)
    }

    /// Like [`Self::try_submit`], but waits while the queue is full. Drops the item if the process
    /// is shutting down.
    pub(super) async fn submit(&self, item: I, on_result: impl FnOnce(R) + Send + 'static) {
        let _ = self.queue.send((item, Box::new(on_result))).await;
    }
}

async fn send_batches<I, R, C, F>(
    mut items: mpsc::Receiver<(I, OnResult<R>)>,
    send: C,
    missing_result: fn() -> R,
) where
    I: Send + 'static,
    R: Send + 'static,
    C: Fn(Vec<I>) -> F + Send + Sync + 'static,
    F: Future<Output = Vec<R>> + Send + 'static,
{
    let mut in_flight = FuturesUnordered::new();
    loop {
        let first = tokio::select! {
            biased;
            Some(()) = in_flight.next() => continue,
            first = items.recv() => first,
        };
        let Some(first) = first else { return in_flight.collect().await };
        if in_flight.len() >= BATCHES_IN_FLIGHT_MAX {
            in_flight.next().await;
        } else if !in_flight.is_empty() && 1 + items.len() < BATCH_ITEMS_MAX {
            let _ = timeout(BATCH_WAIT, in_flight.next()).await;
        }
        let others = std::iter::from_fn(|| items.try_recv().ok()).take(BATCH_ITEMS_MAX - 1);
        let (batch, callbacks): (Vec<I>, Vec<_>) = std::iter::once(first).chain(others).unzip();
        let results = send(batch);
        in_flight.push(async move {
            let mut results = results.await.into_iter();
            for on_result in callbacks {
                on_result(results.next().unwrap_or_else(missing_result));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simultaneous_items_share_a_batch_and_each_gets_its_result() {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        let batcher = RequestBatcher::start(
            move |items: Vec<u32>| {
                counter.fetch_add(1, Ordering::Relaxed);
                // Returns no result for the last item.
                async move { items.iter().take(items.len() - 1).map(|item| item * 2).collect() }
            },
            || 0,
            &CancellationToken::new(),
        );
        let mut results = Vec::new();
        for item in 1..=100_u32 {
            let (sender, receiver) = oneshot::channel();
            batcher.try_submit(item, |result| sender.send(result).unwrap()).unwrap();
            results.push((item, receiver));
        }
        for (item, result) in results {
            assert_eq!(result.await.unwrap(), if item == 100 { 0 } else { item * 2 });
        }
        assert_eq!(requests.load(Ordering::Relaxed), 1);
    }
}
