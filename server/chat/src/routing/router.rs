//! Sends the items of all Route streams to the store.
//!
//! No item waits here. A concurrency limit for each cell sets the windows of the streams, and what does
//! not fit a window waits in its gateway.

use std::{
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_api::v1::{ItemStatus, enqueue_request, enqueue_response, message::Kind};
use switchboard_process::traces::{BatchSpans, TraceStep, TracedItem};
use switchboard_sdk::{Client, Lane, PerLane};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    ItemOutcome,
    concurrency_limit::ConcurrencyLimit,
    metrics::RoutingMetrics,
    ordered_sends::QueuedSend,
    own_copies::{make_own_copies, merge_copy_results},
};
use crate::{
    ChatConfig,
    delivery::{PushDispatcher, StoredItem},
    notifier::{EventWebhook, Notifier},
};

pub(crate) struct Router {
    pub(super) store: Client,
    /// Shared by the tasks of all streams and of the store client. A lock is held only briefly.
    pub(super) limits: PerLane<Mutex<ConcurrencyLimit>>,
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
            limits: PerLane::new(move |_| {
                Mutex::new(ConcurrencyLimit::new(latency_target, Instant::now()))
            }),
            open_streams: AtomicUsize::new(0),
            dispatcher,
            notifier,
            events,
            receipt_delay: Duration::from_millis(config.receipt_merge_ms),
            metrics: RoutingMetrics::new(),
            shutdown,
        }
    }

    /// Pushes stored messages to connected devices, and reports the others.
    pub(super) fn announce<'a>(&self, stored: impl Iterator<Item = StoredItem<'a>> + Clone) {
        self.dispatcher.push_all(stored.clone());
        let pairs = stored.map(|stored| (stored.item, stored.result));
        if let Some(notifier) = &self.notifier {
            notifier.schedule_all(pairs.clone());
        }
        if let Some(events) = &self.events {
            events.add_messages(pairs);
        }
    }

    /// Stores items that belong to one node. Calls `on_results` exactly once, with one result for each
    /// item.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        items: Vec<enqueue_request::Item>,
        on_results: impl FnOnce(Vec<enqueue_response::Result>) + Send + 'static,
    ) {
        let count = items.len();
        let to = items.first().and_then(|item| item.to.as_ref());
        let lane = to.map_or(Lane::HOME, |to| self.store.lane_of(&to.user));
        self.limits.get(lane).lock().start(count);
        let spans = begin_spans(&items);
        let started_at = Instant::now();
        let router = self.clone();
        let finish = move |results: Vec<enqueue_response::Result>| {
            router.complete(lane, started_at, &results);
            spans.end(&results, |result| result.status().as_str_name());
            on_results(results);
        };
        // `finish` is shared with the closure, because it must be called here if `enqueue_then` fails.
        let finish = Arc::new(Mutex::new(Some(finish)));
        let finish_once = move |results| {
            if let Some(finish) = finish.lock().take() {
                finish(results);
            }
        };
        if let Err(error) = self.store.enqueue_then(items, finish_once.clone()) {
            // Cannot happen: the limits of a stream are below those of the store client; see
            // `limits.rs`.
            tracing::error!(%error, "the store client refused a call");
            let status = ItemStatus::Invalid.into();
            finish_once(vec![enqueue_response::Result { status, ..Default::default() }; count]);
        }
    }

    /// Lets the concurrency limit learn from the results of a call.
    fn complete(&self, lane: Lane, started_at: Instant, results: &[enqueue_response::Result]) {
        // UNAVAILABLE is not a sign of load: the leader has changed or a node has failed.
        // Nor is a full memory, and a lower limit would slow down the receipts of its drain.
        let is_overloaded =
            results.iter().any(|it| it.status() == ItemStatus::Overloaded && !it.is_memory_full);
        let now = Instant::now();
        let limit = self.limits.get(lane);
        let mut limit = limit.lock();
        // A failure may come from a node of this cell, and says nothing about the distance.
        if lane != Lane::HOME && results.iter().any(|result| result.status() == ItemStatus::Ok) {
            limit.record_round_trip(started_at, now);
        }
        if results.iter().all(|result| result.status() == ItemStatus::Unavailable) {
            limit.release(results.len());
        } else {
            limit.complete(results.len(), started_at, is_overloaded, now);
        }
        if lane == Lane::HOME {
            self.metrics.store_items_limit.set(limit.limit() as f64);
            self.metrics.store_items.set(limit.in_flight() as f64);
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
            let router = self.clone();
            let stored = copies.clone();
            self.enqueue(copies, move |results| {
                // Copies are pushed, but wake up no device.
                router.dispatcher.push_all(stored.iter().zip(&results).map(StoredItem::from));
                merge_copy_results(&mut outcomes, &positions, &results);
                on_complete(call, outcomes);
            });
        }
    }
}

fn begin_spans(items: &[enqueue_request::Item]) -> BatchSpans {
    let traced = items.iter().map(|item| {
        TracedItem::in_mailbox(item.kind() == Kind::Receipt, &item.message_id, &item.body)
    });
    BatchSpans::begin(TraceStep::Route, traced)
}
