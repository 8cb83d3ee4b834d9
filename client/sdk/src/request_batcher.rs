//! Combines items of many connections into batched requests.
//!
//! A batch takes the items of one turn of the event loop. While another batch is in flight, it waits
//! for that one, but only for a short time. Each item gets exactly one result.

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, error,
    limits::{BATCH_ITEMS_MAX, BATCH_QUEUE_MAX, BATCH_WAIT, BATCHES_IN_FLIGHT_MAX},
};

type OnResult<R> = Box<dyn FnOnce(Result<R, Error>) + Send>;

/// The item was not taken: the queue is full, or the process is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchQueueFull;

pub struct RequestBatcher<I, R> {
    queue: mpsc::Sender<(I, OnResult<R>)>,
}

impl<I, R> std::fmt::Debug for RequestBatcher<I, R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RequestBatcher")
    }
}

impl<I, R> RequestBatcher<I, R>
where
    I: Send + 'static,
    R: Send + 'static,
{
    /// Starts the task that passes batches to `send`, each with a clone of `client`. `send` returns one
    /// result for each item, in order.
    pub(crate) fn start<C, F>(
        client: C,
        send: impl Fn(C, Vec<I>) -> F + Send + Sync + 'static,
        stop: &CancellationToken,
    ) -> Self
    where
        C: Clone + Send + Sync + 'static,
        F: Future<Output = Result<Vec<R>, Error>> + Send + 'static,
    {
        let (queue, items) = mpsc::channel(BATCH_QUEUE_MAX);
        let batches = send_batches(items, move |batch| send(client.clone(), batch));
        tokio::spawn(stop.clone().run_until_cancelled_owned(batches));
        Self { queue }
    }

    /// Adds an item. `on_result` must not block.
    pub fn try_submit(
        &self,
        item: I,
        on_result: impl FnOnce(Result<R, Error>) + Send + 'static,
    ) -> Result<(), BatchQueueFull> {
        self.queue.try_send((item, Box::new(on_result))).map_err(|_| BatchQueueFull)
    }

    /// Like [`Self::try_submit`], but waits while the queue is full. Drops the item if the process
    /// is shutting down.
    pub async fn submit(&self, item: I, on_result: impl FnOnce(Result<R, Error>) + Send + 'static) {
        let _ = self.queue.send((item, Box::new(on_result))).await;
    }

    /// Like [`Self::submit`], but returns the result.
    pub async fn call(&self, item: I) -> Result<R, Error> {
        let (caller, result) = oneshot::channel();
        self.submit(item, |result| drop(caller.send(result))).await;
        result.await.unwrap_or_else(|_| Err(error::runtime_ended()))
    }
}

async fn send_batches<I, R, C, F>(mut items: mpsc::Receiver<(I, OnResult<R>)>, send: C)
where
    I: Send + 'static,
    R: Send + 'static,
    C: Fn(Vec<I>) -> F + Send + Sync + 'static,
    F: Future<Output = Result<Vec<R>, Error>> + Send + 'static,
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
            let (mut results, error) = match results.await {
                Ok(results) => (results.into_iter(), None),
                Err(error) => {
                    tracing::debug!(%error, "batch failed");
                    (Vec::new().into_iter(), Some(error))
                }
            };
            let missing = || Error::OutcomeUnknown { message: "the item has no result".into() };
            for on_result in callbacks {
                on_result(results.next().ok_or_else(|| error.clone().unwrap_or_else(missing)));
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

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simultaneous_items_share_a_batch_and_each_gets_its_result() {
        let requests = Arc::new(AtomicUsize::new(0));
        let batcher = RequestBatcher::start(
            requests.clone(),
            |counter: Arc<AtomicUsize>, items: Vec<u32>| {
                counter.fetch_add(1, Ordering::Relaxed);
                // Returns no result for the last item.
                async move { Ok(items.iter().take(items.len() - 1).map(|item| item * 2).collect()) }
            },
            &CancellationToken::new(),
        );
        let mut results = Vec::new();
        for item in 1..=100_u32 {
            let (sender, receiver) = oneshot::channel();
            batcher.try_submit(item, |result| sender.send(result).unwrap()).unwrap();
            results.push((item, receiver));
        }
        for (item, result) in results {
            assert_eq!(result.await.unwrap().ok(), (item != 100).then_some(item * 2));
        }
        assert_eq!(requests.load(Ordering::Relaxed), 1);
    }
}
