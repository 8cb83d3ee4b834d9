//! Sends the items of all Route streams to the store.

use std::{
    iter::once,
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_api::v1::{ConnectionRef, ItemStatus, enqueue_request, enqueue_response};
use switchboard_sdk::{Client, Lane, PerLane};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    concurrency_limit::CallAdmission,
    item_outcome::ItemOutcome,
    metrics::RoutingMetrics,
    ordered_sends::QueuedSend,
    own_copies::{make_own_copies, merge_copy_results},
    store_queue::{QueuedEnqueue, StoreQueue},
};
use crate::{
    ChatConfig,
    delivery::PushDispatcher,
    notifier::{EventWebhook, Notifier},
};

/// Sends items to the store. A concurrency limit for each cell bounds the items in flight.
pub(crate) struct Router {
    pub(super) store: Client,
    /// Shared by the tasks of all streams and of the store client. A lock is held only briefly.
    pub(super) queues: PerLane<Mutex<StoreQueue>>,
    pub(super) open_streams: AtomicUsize,
    pub(super) dispatcher: Arc<PushDispatcher>,
    /// `None` if wake-ups are not configured.
    pub(super) notifier: Option<Arc<Notifier>>,
    /// `None` if events are not configured.
    pub(super) events: Option<Arc<EventWebhook>>,
    /// How long a receipt waits to be merged with other receipts.
    pub(super) receipt_delay: Duration,
    pub(super) metrics: RoutingMetrics,
    /// Cancelled when the process shuts down. From then on, no new requests are read.
    pub(super) shutdown: CancellationToken,
}

impl Router {
    pub(crate) fn new(
        config: &ChatConfig,
        store: Client,
        dispatcher: Arc<PushDispatcher>,
        notifier: Option<Arc<Notifier>>,
        events: Option<Arc<EventWebhook>>,
        shutdown: CancellationToken,
    ) -> Self {
        let latency_target = Duration::from_millis(config.store_latency_ms);
        Self {
            store,
            queues: PerLane::new(move |_| Mutex::new(StoreQueue::new(latency_target))),
            open_streams: AtomicUsize::new(0),
            dispatcher,
            notifier,
            events,
            receipt_delay: Duration::from_millis(config.receipt_merge_ms),
            metrics: RoutingMetrics::new(),
            shutdown,
        }
    }

    /// Pushes a stored message to connected devices, and reports the others.
    pub(super) fn announce(
        &self,
        item: &enqueue_request::Item,
        result: &enqueue_response::Result,
        receipt_to: Option<ConnectionRef>,
    ) {
        self.dispatcher.push_stored(item, result, receipt_to);
        if let Some(notifier) = &self.notifier {
            notifier.schedule_all(once((item, result)));
        }
        if let Some(events) = &self.events {
            events.add_messages(once((item, result)));
        }
    }

    /// Returns the lane of a call. Callers split their items by node, so the first item decides.
    fn lane_of(&self, call: &QueuedEnqueue) -> Lane {
        let to = call.items.first().and_then(|item| item.to.as_ref());
        to.map_or(Lane::HOME, |to| self.store.lane_of(&to.user))
    }

    /// Stores new messages as soon as the concurrency limit allows it, or refuses them if too many
    /// items wait. Calls `on_results` exactly once, with one result for each item.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        items: Vec<enqueue_request::Item>,
        on_results: impl FnOnce(Vec<enqueue_response::Result>) + Send + 'static,
    ) {
        let count = items.len();
        let call = QueuedEnqueue::new(items, on_results);
        let lane = self.lane_of(&call);
        let queue = self.queues.get(lane);
        let mut queue = queue.lock();
        match queue.limit.admit(count) {
            CallAdmission::Wait => queue.new_calls.push_back(call),
            CallAdmission::Start => {
                drop(queue);
                self.start(lane, call);
            }
            CallAdmission::Refuse => {
                drop(queue);
                self.metrics.refused_by_limit.increment(count as u64);
                (call.on_results)(results_with_status(ItemStatus::Overloaded, count));
            }
        }
    }

    /// Stores receipts or copies as soon as the concurrency limit allows it, in turns with new messages.
    /// They are never refused because of the limit: a refused item would be sent again, and would
    /// delay the message that it belongs to.
    pub(super) fn enqueue_with_priority(
        self: &Arc<Self>,
        items: Vec<enqueue_request::Item>,
        on_results: impl FnOnce(Vec<enqueue_response::Result>) + Send + 'static,
    ) {
        let call = QueuedEnqueue::new(items, on_results);
        let lane = self.lane_of(&call);
        let queue = self.queues.get(lane);
        let mut queue = queue.lock();
        if !queue.limit.start_priority(call.items.len()) {
            return queue.priority_calls.push_back(call);
        }
        drop(queue);
        self.start(lane, call);
    }

    fn start(self: &Arc<Self>, lane: Lane, call: QueuedEnqueue) {
        let QueuedEnqueue { items, on_results } = call;
        let (count, started_at) = (items.len(), Instant::now());
        // `on_results` is shared with the closure instead of moved into it, because it must be
        // called here if `enqueue_then` fails.
        let on_results = Arc::new(Mutex::new(Some(on_results)));
        let (router, shared) = (self.clone(), on_results.clone());
        let accepted = self.store.enqueue_then(items, move |results| {
            router.complete(lane, count, started_at, &results);
            let on_results = shared.lock().take();
            if let Some(on_results) = on_results {
                on_results(results);
            }
        });
        if let Err(error) = accepted {
            // Cannot happen: the limits of a stream are below those of the store client; see
            // `limits.rs`.
            tracing::error!(%error, "the store client refused a call");
            self.complete(lane, count, started_at, &[]);
            let on_results = on_results.lock().take();
            if let Some(on_results) = on_results {
                on_results(results_with_status(ItemStatus::Invalid, count));
            }
        }
    }

    /// Records the results of a call, and starts waiting calls.
    fn complete(
        self: &Arc<Self>,
        lane: Lane,
        items: usize,
        started_at: Instant,
        results: &[enqueue_response::Result],
    ) {
        // UNAVAILABLE is not a sign of load: the leader has changed or a node has failed.
        let is_overloaded = results.iter().any(|result| result.status() == ItemStatus::Overloaded);
        let (queue, now) = (self.queues.get(lane), Instant::now());
        let mut queue = queue.lock();
        // A failure may come from a node of this cell, and says nothing about the distance.
        if lane != Lane::HOME && results.iter().any(|result| result.status() == ItemStatus::Ok) {
            queue.limit.record_round_trip(started_at, now);
        }
        if results.iter().all(|result| result.status() == ItemStatus::Unavailable) {
            queue.limit.release(items);
        } else {
            queue.limit.complete(items, started_at, is_overloaded, now);
        }
        let (limit, in_flight) = (queue.limit.limit(), queue.limit.in_flight());
        drop(queue);
        if lane == Lane::HOME {
            self.metrics.store_items_limit.set(limit as f64);
            self.metrics.store_items.set(in_flight as f64);
        }
        self.start_waiting(lane);
    }

    /// Starts waiting calls while the concurrency limit allows it.
    ///
    /// A call can complete before `start` returns. Its completion then calls this function again.
    /// The inner invocation returns at once because of `is_starting`, so the stack does not grow.
    fn start_waiting(self: &Arc<Self>, lane: Lane) {
        let queue = self.queues.get(lane);
        loop {
            let Some(call) = queue.lock().take_next() else { return };
            self.start(lane, call);
            queue.lock().is_starting = false;
        }
    }

    /// For each message with `to_own_devices` set, stores a copy for the sender's other devices.
    ///
    /// Groups the messages by the store node that has the sender's mailboxes, and calls
    /// `on_complete` once per group. If a copy has to be sent again, its message is sent again too.
    /// The store then detects the message as a duplicate.
    pub(super) fn store_own_copies(
        self: &Arc<Self>,
        call: Vec<QueuedSend>,
        outcomes: Vec<ItemOutcome>,
        on_complete: impl FnOnce(Vec<QueuedSend>, Vec<ItemOutcome>) + Clone + Send + 'static,
    ) {
        if !call.iter().any(|send| send.to_own_devices) {
            on_complete(call, outcomes);
            return;
        }
        let answered: Vec<_> = call.into_iter().zip(outcomes).collect();
        for part in self.store.by_node(answered, |(send, _)| send.sender()) {
            let (call, mut outcomes): (Vec<_>, Vec<_>) = part.into_iter().unzip();
            let (positions, copies) = make_own_copies(&call, &outcomes);
            let on_complete = on_complete.clone();
            if copies.is_empty() {
                on_complete(call, outcomes);
                continue;
            }
            let (router, stored) = (self.clone(), copies.clone());
            self.enqueue_with_priority(copies, move |results| {
                // Copies are pushed, but wake up no device.
                router.dispatcher.push_all(stored.iter().zip(&results));
                merge_copy_results(&mut outcomes, &positions, &results);
                on_complete(call, outcomes);
            });
        }
    }
}

fn results_with_status(status: ItemStatus, count: usize) -> Vec<enqueue_response::Result> {
    vec![enqueue_response::Result { status: status.into(), ..Default::default() }; count]
}
