//! The task that sends each batch of a queue as a call of its own.
//!
//! A batch takes the items of one turn of the event loop. While another batch is in flight, it waits
//! for that one, but only for a short time.

use std::time::Duration;

use futures::{StreamExt as _, stream::FuturesUnordered};
use switchboard_transport::RequestQueue;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{CallQueue, ItemQueue, ItemResults, batches::OutgoingBatch};
use crate::{
    Error, error,
    limits::{BATCH_WAIT, QUEUE_ITEMS_MAX, UNARY_BATCH_ITEMS_ENOUGH, UNARY_BATCHES_IN_FLIGHT_MAX},
};

impl<P, T, R> ItemQueue<P, T, R>
where
    P: Copy + Eq + Send + 'static,
    T: Send + 'static,
    R: Send + 'static,
{
    /// Starts the driver on the current runtime. `send` returns one result for each item, in order. A
    /// batch fails once its first item has waited for `deadline`.
    pub(crate) fn start_unary<F>(
        deadline: Duration,
        stop: CancellationToken,
        send: impl Fn(P, Vec<T>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Vec<R>, Error>> + Send + 'static,
    {
        let queue = CallQueue::new(QUEUE_ITEMS_MAX, UNARY_BATCHES_IN_FLIGHT_MAX);
        let driven = queue.clone();
        let closer = queue.close_on_drop();
        tokio::spawn(async move {
            stop.run_until_cancelled(driven.send_batches(deadline, send)).await;
            drop(closer);
        });
        queue
    }

    async fn send_batches<F>(&self, deadline: Duration, send: impl Fn(P, Vec<T>) -> F)
    where
        F: Future<Output = Result<Vec<R>, Error>>,
    {
        let mut in_flight = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = in_flight.next() => continue,
                () = self.source.wait_for_request() => {}
            }
            let unsent_items = self.source.with_queue(|batches| batches.unsent_items());
            if !in_flight.is_empty() && unsent_items < UNARY_BATCH_ITEMS_ENOUGH {
                let _ = timeout(BATCH_WAIT, in_flight.next()).await;
            }
            while let Some(batch) = self.source.with_queue(RequestQueue::next_request) {
                let OutgoingBatch { id, parameters, items, opened_at } = batch;
                let time_left = deadline.saturating_sub(opened_at.elapsed());
                in_flight.push(self.run_call(id, time_left, send(parameters, items)));
            }
        }
    }

    async fn run_call(
        &self,
        id: u64,
        time_left: Duration,
        call: impl Future<Output = Result<Vec<R>, Error>>,
    ) {
        if time_left.is_zero() {
            return self.complete(id, |_| Err(error::no_answer()));
        }
        let results = timeout(time_left, call).await.unwrap_or_else(|_| Err(error::no_answer()));
        if let Err(error) = &results
            && error.is_rejected()
        {
            tracing::warn!(%error, "batch rejected");
        }
        self.complete(id, |_| results.map(ItemResults::new));
    }
}
