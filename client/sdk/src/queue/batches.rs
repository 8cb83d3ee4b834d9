//! The batches of one queue, and what their callers wait for. Does no I/O.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_transport::RequestQueue;
use tokio::{sync::SetOnce, time::Instant};

use crate::{
    error::{self, Error},
    limits::{COALESCED_BYTES_MAX, QUEUE_BYTES_MAX},
};

/// Bytes counted for each item in addition to its variable parts.
const ITEM_OVERHEAD_BYTES: usize = 96;

/// The size of one call, or of several together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CallSize {
    items: usize,
    bytes: usize,
}

impl CallSize {
    const BATCH_MAX: Self = Self { items: ITEMS_PER_BATCH_MAX, bytes: COALESCED_BYTES_MAX };

    /// `bytes` counts the variable parts of all items.
    pub(crate) fn new(items: usize, bytes: usize) -> Self {
        Self { items, bytes: bytes + items * ITEM_OVERHEAD_BYTES }
    }

    fn plus(self, other: Self) -> Self {
        Self { items: self.items + other.items, bytes: self.bytes + other.bytes }
    }

    fn is_within(self, max: Self) -> bool {
        self.items <= max.items && self.bytes <= max.bytes
    }
}

type SharedOutcome<R> = Arc<SetOnce<Result<R, Error>>>;

/// A call's place in its batch.
pub(crate) struct BatchTicket<R> {
    outcome: SharedOutcome<R>,
    /// Where the call's items are in the batch.
    pub(crate) positions: Range<usize>,
}

impl<R> BatchTicket<R> {
    /// The ticket of a call that is in no batch.
    pub(crate) fn refused(error: Error) -> Self {
        Self { outcome: Arc::new(SetOnce::from(Err(error))), positions: 0..0 }
    }

    /// Waits for the results of the whole batch.
    pub(crate) async fn wait(&self) -> Result<&R, Error> {
        self.outcome.wait().await.as_ref().map_err(Error::clone)
    }

    fn results(&self) -> Result<&R, Error> {
        self.outcome.get().ok_or_else(error::no_answer)?.as_ref().map_err(Error::clone)
    }
}

impl<R> Clone for BatchTicket<R> {
    fn clone(&self) -> Self {
        Self { outcome: self.outcome.clone(), positions: self.positions.clone() }
    }
}

/// One result for each item of a batch. The lock is held while a caller takes its own.
pub(crate) type ItemResults<R> = Mutex<Vec<R>>;

/// The results of a call can be taken once.
impl<R: Default> BatchTicket<ItemResults<R>> {
    /// Takes the results of the call, once its batch has ended.
    pub(crate) fn take_results(&self) -> Result<Vec<R>, Error> {
        let mut results = self.results()?.lock();
        if self.positions == (0..results.len()) {
            return Ok(mem::take(&mut results));
        }
        let own = results.get_mut(self.positions.clone()).ok_or_else(error::no_answer)?;
        Ok(own.iter_mut().map(mem::take).collect())
    }

    /// Like [`Self::take_results`], for a call with one item.
    pub(crate) fn take_result(&self) -> Result<R, Error> {
        let mut results = self.results()?.lock();
        results.get_mut(self.positions.start).map(mem::take).ok_or_else(error::no_answer)
    }

    pub(crate) async fn wait_for_result(&self) -> Result<R, Error> {
        self.wait().await?;
        self.take_result()
    }
}

type BatchCallback<R> = Box<dyn FnOnce(BatchTicket<R>) + Send>;

/// The calls that share a batch.
pub(super) struct BatchCallers<P, R> {
    parameters: P,
    size: CallSize,
    opened_at: Instant,
    outcome: SharedOutcome<R>,
    callbacks: Vec<(BatchTicket<R>, BatchCallback<R>)>,
}

impl<P, R> BatchCallers<P, R> {
    pub(super) fn item_count(&self) -> usize {
        self.size.items
    }

    /// Call this without the queue's lock, because a callback may make the next call.
    pub(super) fn answer(self, outcome: Result<R, Error>) {
        // A batch that has expired has its outcome already.
        let _ = self.outcome.set(outcome);
        for (ticket, callback) in self.callbacks {
            callback(ticket);
        }
    }
}

struct UnsentBatch<P, I, R> {
    callers: BatchCallers<P, R>,
    items: I,
}

struct SentBatch<P, R> {
    callers: BatchCallers<P, R>,
    sent_at: Instant,
}

/// A batch that the driver has taken.
pub(crate) struct OutgoingBatch<P, I> {
    pub(super) id: u64,
    pub(super) parameters: P,
    pub(super) items: I,
    pub(super) opened_at: Instant,
}

pub(super) struct BatchList<P, I, R> {
    /// For each value of the parameters, the last batch is open.
    unsent: VecDeque<UnsentBatch<P, I, R>>,
    /// By id. Ids ascend, so this is also the order of sending.
    in_flight: BTreeMap<u64, SentBatch<P, R>>,
    in_flight_max: usize,
    /// The sum over `unsent` and `in_flight`.
    size: CallSize,
    size_max: CallSize,
    last_id: u64,
    is_closed: bool,
}

impl<P: Copy + Eq, I: Default, R> BatchList<P, I, R> {
    pub(super) fn new(items_max: usize, in_flight_max: usize) -> Self {
        Self {
            unsent: VecDeque::new(),
            in_flight: BTreeMap::new(),
            in_flight_max,
            size: CallSize::default(),
            size_max: CallSize { items: items_max, bytes: QUEUE_BYTES_MAX },
            last_id: 0,
            is_closed: false,
        }
    }

    pub(super) fn push(
        &mut self,
        parameters: P,
        size: CallSize,
        write: impl FnOnce(&mut I),
    ) -> Result<BatchTicket<R>, Error> {
        if self.is_closed {
            return Err(error::no_answer());
        }
        if !self.size.plus(size).is_within(self.size_max) {
            return Err(error::queue_full());
        }
        let open = self.unsent.iter().rposition(|batch| batch.callers.parameters == parameters);
        let index = match open {
            Some(index) if self.has_room(index, size) => index,
            _ => self.open_batch(parameters),
        };
        Ok(self.append(index, size, write))
    }

    pub(super) fn push_to_same_batch(
        &mut self,
        earlier: &BatchTicket<R>,
        size: CallSize,
        write: impl FnOnce(&mut I),
    ) -> Option<BatchTicket<R>> {
        let index = self.find_unsent(earlier)?;
        if !self.has_room(index, size) || !self.size.plus(size).is_within(self.size_max) {
            return None;
        }
        Some(self.append(index, size, write))
    }

    /// `ticket` must have been made under the same lock.
    pub(super) fn add_callback(&mut self, ticket: BatchTicket<R>, callback: BatchCallback<R>) {
        if let Some(index) = self.find_unsent(&ticket) {
            self.unsent[index].callers.callbacks.push((ticket, callback));
        }
    }

    fn find_unsent(&self, ticket: &BatchTicket<R>) -> Option<usize> {
        self.unsent.iter().rposition(|batch| Arc::ptr_eq(&batch.callers.outcome, &ticket.outcome))
    }

    fn has_room(&self, index: usize, size: CallSize) -> bool {
        let callers = &self.unsent[index].callers;
        let has_expired = callers.outcome.initialized();
        !has_expired && callers.size.plus(size).is_within(CallSize::BATCH_MAX)
    }

    fn open_batch(&mut self, parameters: P) -> usize {
        let callers = BatchCallers {
            parameters,
            size: CallSize::default(),
            opened_at: Instant::now(),
            outcome: Arc::new(SetOnce::new()),
            callbacks: Vec::new(),
        };
        self.unsent.push_back(UnsentBatch { callers, items: I::default() });
        self.unsent.len() - 1
    }

    fn append(
        &mut self,
        index: usize,
        size: CallSize,
        write: impl FnOnce(&mut I),
    ) -> BatchTicket<R> {
        let UnsentBatch { callers, items } = &mut self.unsent[index];
        write(items);
        let start = callers.size.items;
        callers.size = callers.size.plus(size);
        self.size = self.size.plus(size);
        BatchTicket { outcome: callers.outcome.clone(), positions: start..callers.size.items }
    }

    /// Refuses all further calls.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn take_in_flight(&mut self, id: u64) -> Option<BatchCallers<P, R>> {
        let callers = self.in_flight.remove(&id)?.callers;
        self.size.items -= callers.size.items;
        self.size.bytes -= callers.size.bytes;
        Some(callers)
    }

    /// Empties the list. The oldest batch comes first.
    pub(super) fn take_all(&mut self) -> Vec<BatchCallers<P, R>> {
        self.size = CallSize::default();
        let sent = mem::take(&mut self.in_flight).into_values().map(|batch| batch.callers);
        sent.chain(self.unsent.drain(..).map(|batch| batch.callers)).collect()
    }

    /// Fails the batches that have a deadline and are older than `age_max`. They stay in the list until
    /// their responses come. Returns the time until the next batch can expire.
    pub(super) fn expire(&self, age_max: Duration, has_deadline: fn(P) -> bool) -> Duration {
        let sent = self.in_flight.values().map(|batch| &batch.callers);
        for callers in sent.chain(self.unsent.iter().map(|batch| &batch.callers)) {
            let age = callers.opened_at.elapsed();
            if age < age_max {
                return age_max - age;
            }
            if has_deadline(callers.parameters) {
                let _ = callers.outcome.set(Err(error::no_answer()));
            }
        }
        age_max
    }

    pub(super) fn unsent_items(&self) -> usize {
        self.unsent.iter().map(|batch| batch.callers.size.items).sum()
    }

    /// The time at which the oldest batch without a response was sent.
    pub(super) fn oldest_in_flight(&self) -> Option<Instant> {
        self.in_flight.first_key_value().map(|(_, batch)| batch.sent_at)
    }
}

impl<P, I, R> RequestQueue for BatchList<P, I, R>
where
    P: Copy + Send + 'static,
    I: Send + 'static,
    R: Send + Sync + 'static,
{
    type Request = OutgoingBatch<P, I>;

    fn has_request(&self) -> bool {
        !self.unsent.is_empty() && self.in_flight.len() < self.in_flight_max
    }

    fn next_request(&mut self) -> Option<OutgoingBatch<P, I>> {
        if !self.has_request() {
            return None;
        }
        let UnsentBatch { callers, items } = self.unsent.pop_front()?;
        let BatchCallers { parameters, opened_at, .. } = callers;
        self.last_id += 1;
        self.in_flight.insert(self.last_id, SentBatch { callers, sent_at: Instant::now() });
        Some(OutgoingBatch { id: self.last_id, parameters, items, opened_at })
    }
}
