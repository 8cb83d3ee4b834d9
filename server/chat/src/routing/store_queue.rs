//! Calls that wait until the concurrency limit lets them start.
//!
//! ```text
//! messages ─▶ ConcurrencyLimit ─┬─ Start ────────────────────▶ store ─▶ results
//!                               ├─ Wait ─▶ new_calls ───────────▲          │
//!                               └─ Refuse: OVERLOADED           └── room ◀─┘
//! receipts, copies ── no room ──▶ priority_calls ───────────────▲
//! ```

use std::{collections::VecDeque, time::Duration};

use switchboard_api::v1::{enqueue_request, enqueue_response, message::Kind};
use switchboard_process::traces::{BatchSpans, TraceStep, TracedItem};
use tokio::time::Instant;

use super::concurrency_limit::ConcurrencyLimit;

/// Items for the store, and the callback for their results.
pub(super) struct QueuedEnqueue {
    pub(super) items: Vec<enqueue_request::Item>,
    pub(super) on_results: Box<dyn FnOnce(Vec<enqueue_response::Result>) + Send>,
}

impl QueuedEnqueue {
    /// Creates a call, and begins the spans of its traced items.
    pub(super) fn new(
        items: Vec<enqueue_request::Item>,
        on_results: impl FnOnce(Vec<enqueue_response::Result>) + Send + 'static,
    ) -> Self {
        let traced = items.iter().map(|item| {
            TracedItem::in_mailbox(item.kind() == Kind::Receipt, &item.message_id, &item.body)
        });
        let spans = BatchSpans::begin(TraceStep::Route, traced);
        let on_results = Box::new(move |results: Vec<enqueue_response::Result>| {
            spans.end(&results, |result| result.status().as_str_name());
            on_results(results);
        });
        Self { items, on_results }
    }
}

/// The waiting calls for one cell, and the limit that decides when they start.
pub(super) struct StoreQueue {
    pub(super) limit: ConcurrencyLimit,
    /// Calls with new messages. Bounded by [`ConcurrencyLimit`] and by the limits of the streams.
    pub(super) new_calls: VecDeque<QueuedEnqueue>,
    /// Calls with receipts and copies. They get every second start, however many messages wait,
    /// because they belong to messages that were already accepted. Bounded by the limits of the streams.
    pub(super) priority_calls: VecDeque<QueuedEnqueue>,
    is_turn_of_messages: bool,
    /// Set while a task is starting waiting calls. Other tasks then leave the remaining calls to
    /// that task.
    pub(super) is_starting: bool,
    /// The Route streams that share the limit.
    pub(super) streams: usize,
}

impl StoreQueue {
    pub(super) fn new(latency_target: Duration) -> Self {
        Self {
            limit: ConcurrencyLimit::new(latency_target, Instant::now()),
            new_calls: VecDeque::new(),
            priority_calls: VecDeque::new(),
            is_turn_of_messages: false,
            is_starting: false,
            streams: 0,
        }
    }

    /// Takes the next call that can start. The caller has to reset `is_starting` after it has
    /// started the call.
    pub(super) fn take_next(&mut self) -> Option<QueuedEnqueue> {
        if self.is_starting {
            return None;
        }
        let must_wait = self.is_turn_of_messages && !self.new_calls.is_empty();
        let priority_call = self.priority_calls.front().filter(|_| !must_wait);
        let is_priority = priority_call.is_some();
        let (queue, has_started) = match priority_call {
            Some(call) => {
                let has_started = self.limit.start_priority(call.items.len());
                (&mut self.priority_calls, has_started)
            }
            None => {
                let items = self.new_calls.front()?.items.len();
                (&mut self.new_calls, self.limit.start_waiting(items))
            }
        };
        if !has_started {
            return None;
        }
        let call = queue.pop_front();
        (self.is_starting, self.is_turn_of_messages) = (call.is_some(), is_priority);
        call
    }
}

#[cfg(test)]
mod tests {
    use super::{super::concurrency_limit::CallAdmission, *};
    use crate::limits::STORE_ITEMS_INITIAL;

    fn call_with_items(items: usize) -> QueuedEnqueue {
        let items = vec![enqueue_request::Item::default(); items];
        QueuedEnqueue::new(items, |_| {})
    }

    #[test]
    fn receipts_and_copies_start_before_new_messages() {
        let started_at = Instant::now();
        let mut queue = StoreQueue::new(Duration::from_millis(100));
        assert_eq!(queue.limit.admit(STORE_ITEMS_INITIAL), CallAdmission::Start);
        assert_eq!(queue.limit.admit(1), CallAdmission::Wait);
        queue.new_calls.push_back(call_with_items(1));
        assert!(!queue.limit.start_priority(2), "there is no room");
        queue.priority_calls.push_back(call_with_items(2));
        assert!(queue.take_next().is_none());
        queue.limit.complete(STORE_ITEMS_INITIAL, started_at, false, started_at);
        for items in [2, 1] {
            assert_eq!(queue.take_next().map(|call| call.items.len()), Some(items));
            queue.is_starting = false;
        }
        assert!(queue.take_next().is_none());
        assert_eq!(queue.limit.in_flight(), 3);
    }

    #[test]
    fn a_flood_of_receipts_takes_turns_with_messages() {
        let mut queue = StoreQueue::new(Duration::from_millis(100));
        queue.priority_calls.extend([9, 9, 9].map(call_with_items));
        queue.new_calls.push_back(call_with_items(1));
        let next = || {
            queue.is_starting = false;
            queue.take_next().map(|call| call.items.len())
        };
        assert_eq!(Vec::from_iter(std::iter::from_fn(next)), [9, 1, 9, 9]);
    }
}
