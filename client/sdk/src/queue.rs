//! Joins the calls of many tasks into batches. There is one queue for each lane, node and kind of call.
//!
//! ```text
//! callers ── push ──▶ open batch ── driver ══▶ node
//!    ▲                                           │
//!    └── each reads its part ── shared results ◀═╝
//! ```
//!
//! A batch stays open until its driver can send it, so batches grow with the load. A caller has no
//! timer or task of its own, and one that is dropped or not polled delays no other.
//!
//! Invariants:
//! - Calls with equal parameters are sent in their order, and the items of a call stay in one batch.
//! - Each batch gets exactly one outcome.

mod batches;
mod stream_driver;
mod streamed_calls;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use switchboard_tasks::BackgroundTasks;
use switchboard_transport::{RequestQueue, RequestSource};
use tokio::time::timeout;

use self::batches::{BatchList, OutgoingBatch};
use crate::{
    error::{self, Error},
    limits::{QUEUE_ITEMS_MAX, UNARY_BATCHES_IN_FLIGHT_MAX},
};

pub(crate) use self::{
    batches::{BatchTicket, CallSize, ItemResults},
    stream_driver::{DriverOptions, StreamQueue, StreamedCall},
    streamed_calls::{EnqueueCall, LocateCall, LocateParameters},
};

/// How long a unary batch waits for an earlier one, and so for further items.
const BATCH_WAIT: Duration = Duration::from_millis(2);
/// A unary batch with this many items does not wait.
const UNARY_BATCH_ITEMS_ENOUGH: usize = 512;

/// Calls share a batch if their parameters `P` are equal. `I` holds the items of a batch, and `R` its
/// results.
pub(crate) struct CallQueue<P, I, R> {
    source: Arc<RequestSource<BatchList<P, I, R>>>,
}

/// A queue whose batches are lists of `T`, with one `R` for each.
pub(crate) type ItemQueue<P, T, R> = CallQueue<P, Vec<T>, ItemResults<R>>;

impl<P, I, R> CallQueue<P, I, R>
where
    P: Copy + Eq + Send + 'static,
    I: Default + Send + 'static,
    R: Send + Sync + 'static,
{
    fn new(items_max: usize, in_flight_max: usize) -> Self {
        Self { source: RequestSource::new(BatchList::new(items_max, in_flight_max)) }
    }

    /// Adds a call to the open batch. `write` appends the call's items, under the queue's lock.
    ///
    /// # Errors
    /// If the queue is full or closed. Nothing is sent then.
    pub(crate) fn push(
        &self,
        parameters: P,
        size: CallSize,
        write: impl FnOnce(&mut I),
    ) -> Result<BatchTicket<R>, Error> {
        self.source.with_queue(|batches| batches.push(parameters, size, write))
    }

    /// Like [`Self::push`], and calls `done` once the batch has its outcome. `done` runs on the driver's
    /// task, so it must not block. A refused call gets `done` back.
    pub(crate) fn push_then<F: FnOnce(BatchTicket<R>) + Send + 'static>(
        &self,
        parameters: P,
        size: CallSize,
        write: impl FnOnce(&mut I),
        done: F,
    ) -> Result<BatchTicket<R>, (Error, F)> {
        self.source.with_queue(|batches| match batches.push(parameters, size, write) {
            Ok(ticket) => {
                batches.add_callback(ticket.clone(), Box::new(done));
                Ok(ticket)
            }
            Err(error) => Err((error, done)),
        })
    }

    /// Like [`Self::push`], but only if the call fits into the batch of `earlier` and that is still open.
    pub(crate) fn push_to_same_batch(
        &self,
        earlier: &BatchTicket<R>,
        size: CallSize,
        write: impl FnOnce(&mut I),
    ) -> Option<BatchTicket<R>> {
        self.source.with_queue(|batches| batches.push_to_same_batch(earlier, size, write))
    }

    /// Gives a batch in flight its outcome.
    fn complete(&self, id: u64, outcome: impl FnOnce(usize) -> Result<R, Error>) {
        match self.source.with_queue(|batches| batches.take_in_flight(id)) {
            Some(callers) => {
                let outcome = outcome(callers.item_count());
                callers.answer(outcome);
            }
            None => tracing::warn!(id, "response to an unknown request"),
        }
    }

    /// Also fails the batches that were not sent yet. Otherwise they would overtake earlier items that
    /// their callers send again.
    fn fail_all(&self, error: &Error) {
        for callers in self.source.end_stream(BatchList::take_all) {
            callers.answer(Err(error.clone()));
        }
    }

    /// Closes the queue when the result is dropped: at the end of the driver, or with its runtime.
    fn close_on_drop(&self) -> impl Send + use<P, I, R> {
        std::mem::DropGuard::new(self.clone(), |queue| {
            queue.source.with_queue(BatchList::close);
            queue.fail_all(&error::no_answer());
        })
    }
}

impl<P, T, R> ItemQueue<P, T, R>
where
    P: Copy + Eq + Send + 'static,
    T: prost::Message + 'static,
    R: Send + 'static,
{
    /// [`Self::push`] for a call with one item.
    pub(crate) fn push_item(
        &self,
        parameters: P,
        item: T,
    ) -> Result<BatchTicket<ItemResults<R>>, Error> {
        self.push(parameters, CallSize::new(1, item.encoded_len()), |items| items.push(item))
    }
}

/// The driver that sends each batch as a unary call. `stream_driver` sends batches on a stream.
///
/// A batch takes the items of one turn of the event loop. While another batch is in flight, it
/// waits for that one, but at most for [`BATCH_WAIT`].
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
        tasks: &BackgroundTasks,
        send: impl Fn(P, Vec<T>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Vec<R>, Error>> + Send + 'static,
    {
        let queue = CallQueue::new(QUEUE_ITEMS_MAX, UNARY_BATCHES_IN_FLIGHT_MAX);
        tasks.start_recovering(
            "call_batches",
            (queue.clone(), send, queue.close_on_drop()),
            move |(queue, send, _)| Box::pin(queue.send_batches(deadline, &*send)),
            |(queue, ..)| queue.fail_all(&error::no_answer()),
        );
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

impl<P, I, R> Clone for CallQueue<P, I, R> {
    fn clone(&self) -> Self {
        Self { source: self.source.clone() }
    }
}
