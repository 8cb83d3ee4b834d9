//! The task of one Route stream: I/O around [`OrderedSends`] and [`ReceiptMerger`].
//!
//! Each call is split into one part for each store node, and each part completes separately. So a
//! slow or failed node does not delay messages for other nodes. Messages with the same ordering key
//! are always in one part.
//!
//! Only this task changes the [`OrderedSends`] and the [`ReceiptMerger`] of the stream. The results
//! of the store arrive over a channel. The task of the store client queues the pushes, in the order
//! of the store's answers, and before the gateway gets its answer.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::StreamExt as _;
use switchboard_api::{
    SYSTEM_USER,
    limits::ROUTE_ITEMS_MAX,
    v1::{
        ItemStatus, RouteRequest, RouteResponse, StoredMessage,
        route_response::Result as SendAnswer,
    },
    validate::{self, ValidationError},
};
use switchboard_sdk::Lane;
use switchboard_transport::{Backoff, IncomingMessages, Responder};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tonic::Status;
use tracing::debug;

use super::{
    ItemOutcome, is_retryable,
    ordered_sends::{OrderedSends, QueuedSend, SendActions},
    receipt_merger::{MergedReceipt, ReceiptMerger},
    router::Router,
};
use crate::{
    delivery::StoredItem,
    limits::{STORE_ITEMS_INITIAL, STORE_ITEMS_MAX, STREAM_BYTES_MAX, STREAM_ITEMS_MAX},
};

/// The initial `retry_after` in answers to a gateway. It grows while failures continue.
const RETRY_AFTER_BASE: Duration = Duration::from_millis(30);

/// The longest `retry_after` in answers to a gateway.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(2);

/// A call with the outcomes of its items.
enum AnsweredCall {
    Sends(Vec<QueuedSend>, Vec<ItemOutcome>),
    Receipts(Vec<MergedReceipt>, Vec<ItemOutcome>),
}

/// Serves one stream until the gateway ends it, the stream breaks or the process shuts down.
/// Answers all accepted requests before it returns, unless the stream is broken.
pub(super) async fn run(
    router: Arc<Router>,
    mut requests: IncomingMessages<RouteRequest>,
    mut responses: Responder<RouteResponse>,
) -> Result<(), Status> {
    // The channel needs no bound of its own, because the number of unanswered items is limited.
    let (completed, mut completed_calls) = mpsc::unbounded_channel();
    router.limits.get(Lane::HOME).lock().streams += 1;
    let mut stream = RouteStream {
        lane: Lane::HOME,
        router: router.clone(),
        sends: OrderedSends::default(),
        receipts: ReceiptMerger::default(),
        window: STORE_ITEMS_INITIAL,
        flush_at: None,
        completed,
        answers: Vec::new(),
        retry_after: RetryAfter::new(),
    };
    if router.events.is_some() {
        let response = RouteResponse { wants_connections: true, ..RouteResponse::default() };
        // Fails if the stream has ended. The loop below notices that.
        responses.send(response).await;
    }
    let mut is_reading = true;
    let mut shutdown = pin!(router.shutdown.cancelled());
    loop {
        let flush_at = stream.flush_at;
        tokio::select! {
            biased;
            Some(call) = completed_calls.recv(), if stream.is_busy() => {
                stream.complete(call);
                // Answer all completed calls in a single response.
                while let Ok(call) = completed_calls.try_recv() {
                    stream.complete(call);
                }
            }
            () = async { sleep_until(flush_at.unwrap_or_else(Instant::now)).await }, if flush_at.is_some() => {
                stream.flush_receipts();
            }
            () = &mut shutdown, if is_reading => {
                is_reading = false;
                stream.flush_receipts();
            }
            request = requests.next(), if is_reading && stream.has_room() => match request.transpose() {
                Ok(Some(request)) => stream.accept(request)?,
                Ok(None) => {
                    is_reading = false;
                    stream.flush_receipts();
                }
                Err(status) => {
                    debug!(%status, "Route stream broken");
                    return Ok(());
                }
            },
        }
        if !stream.send_answers(&mut responses).await || (!is_reading && !stream.is_busy()) {
            return Ok(());
        }
    }
}

struct RouteStream {
    router: Arc<Router>,
    /// The lane of the latest items, whose limit sets the window. A gateway has a stream for each lane.
    lane: Lane,
    sends: OrderedSends,
    receipts: ReceiptMerger,
    /// The window that the gateway was last told.
    window: usize,
    /// When to flush the pending receipts to the store.
    flush_at: Option<Instant>,
    completed: mpsc::UnboundedSender<AnsweredCall>,
    /// The answers for the next response.
    answers: Vec<SendAnswer>,
    retry_after: RetryAfter,
}

impl Drop for RouteStream {
    fn drop(&mut self) {
        self.router.limits.get(self.lane).lock().streams -= 1;
    }
}

impl RouteStream {
    fn follow_lane(&mut self, request: &RouteRequest) {
        let send = request.sends.first();
        let to = send.map(|it| &it.to).or(request.receipts.first().map(|it| &it.to));
        let Some(Some(to)) = to else { return };
        let copy_to = send.filter(|it| it.to_own_devices).and_then(|it| it.from.as_ref());
        let lane = self.router.store.lane_of_message(&to.user, copy_to.map(|it| &it.user[..]));
        if lane != self.lane {
            self.router.limits.get(self.lane).lock().streams -= 1;
            self.router.limits.get(lane).lock().streams += 1;
            self.lane = lane;
        }
    }

    fn unanswered_items(&self) -> usize {
        self.sends.items() + self.receipts.items()
    }

    fn is_busy(&self) -> bool {
        self.unanswered_items() > 0
    }

    /// An idle stream always has room, because no answer would end its wait.
    fn has_room(&self) -> bool {
        let is_store_full = self.router.limits.get(self.lane).lock().in_flight() >= STORE_ITEMS_MAX;
        let is_full = is_store_full
            || self.unanswered_items() >= STREAM_ITEMS_MAX
            || self.sends.bytes() >= STREAM_BYTES_MAX;
        !is_full || !self.is_busy()
    }

    fn accept(&mut self, request: RouteRequest) -> Result<(), Status> {
        self.follow_lane(&request);
        let RouteRequest {
            mut sends,
            receipts,
            failures_seen,
            disconnected: _,
            connections,
            mut relayed,
            stored,
        } = request;
        for (field, count) in [
            ("sends", sends.len()),
            ("receipts", receipts.len()),
            ("connections", connections.len()),
            ("relayed", relayed.len()),
            ("stored", stored.len()),
        ] {
            validate::at_most(field, count, ROUTE_ITEMS_MAX)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        sends.retain(|send| match validate::route_send(send) {
            Ok(()) => true,
            Err(error) => {
                self.refuse(send.id, &error);
                false
            }
        });
        let items_before = self.unanswered_items();
        let actions = self.sends.accept(sends, failures_seen);
        self.perform(actions);
        if self.sends.has_too_many_failed_keys() {
            return Err(Status::resource_exhausted("`failures_seen` does not advance"));
        }
        for receipts in receipts {
            match validate::route_receipts(&receipts) {
                // These receipts are not stored, because no device of the system user would fetch
                // them.
                Ok(()) if receipts.to.as_ref().is_some_and(|to| to.user == SYSTEM_USER) => {
                    let status = ItemStatus::Ok.into();
                    self.answers.push(SendAnswer { id: receipts.id, status, ..Default::default() });
                }
                Ok(()) => self.receipts.accept(&receipts),
                Err(error) => self.refuse(receipts.id, &error),
            }
        }
        if self.unanswered_items() >= self.window {
            let accepted = self.unanswered_items().saturating_sub(items_before);
            self.router.metrics.held_back.increment(accepted as u64);
        }
        relayed.retain(|item| validate::relayed_item(item).is_ok());
        self.router.dispatcher.relay_all(relayed);
        self.announce_stored(stored);
        if let Some(events) = &self.router.events {
            events.add_connections(connections);
        }
        if self.receipts.is_batch_full() {
            self.flush_receipts();
        } else if self.receipts.has_pending() && self.flush_at.is_none() {
            self.flush_at = Some(Instant::now() + self.router.receipt_delay);
        }
        Ok(())
    }

    /// Pushes messages that were enqueued without a chat process.
    fn announce_stored(&self, mut stored: Vec<StoredMessage>) {
        if stored.is_empty() {
            return;
        }
        // A push that names itself as its predecessor makes the gateway fetch the body.
        for result in stored.iter_mut().filter_map(|message| message.result.as_mut()) {
            result.stored.iter_mut().for_each(|stored| stored.prev_seq = stored.seq);
        }
        let complete = stored.iter().filter_map(|it| it.item.as_ref().zip(it.result.as_ref()));
        self.router.announce(complete.map(StoredItem::from));
    }

    fn refuse(&mut self, id: u64, error: &ValidationError) {
        debug!(id, %error, "item refused");
        let status = error.status().into();
        self.answers.push(SendAnswer { id, status, ..Default::default() });
    }

    fn perform(&mut self, actions: SendActions) {
        if self.answers.is_empty() {
            self.answers = actions.answers;
        } else {
            self.answers.extend(actions.answers);
        }
        for call in actions.calls {
            for part in self.router.store.by_node(call, QueuedSend::recipient) {
                self.store_sends(part);
            }
        }
    }

    fn store_sends(&self, call: Vec<QueuedSend>) {
        let items = call.iter().map(|send| send.item.clone()).collect();
        let router = self.router.clone();
        let completed = self.completed.clone();
        self.router.enqueue(items, move |results| {
            router.announce(call.iter().zip(&results).map(|(send, result)| StoredItem {
                item: &send.item,
                result,
                receipt_to: send.receipt_to,
            }));
            let outcomes = ItemOutcome::from_results(&results);
            router.metrics.count_sends(&outcomes);
            router.store_own_copies(call, outcomes, move |call, outcomes| {
                // Fails if the stream has ended. The messages are stored nevertheless.
                let _ = completed.send(AnsweredCall::Sends(call, outcomes));
            });
        });
    }

    fn flush_receipts(&mut self) {
        self.flush_at = None;
        for call in self.receipts.take_calls() {
            for part in self.router.store.by_node(call, MergedReceipt::recipient) {
                self.store_receipts(part);
            }
        }
    }

    fn store_receipts(&self, call: Vec<MergedReceipt>) {
        let items = call.iter().map(|receipt| receipt.item.clone()).collect();
        let router = self.router.clone();
        let completed = self.completed.clone();
        self.router.enqueue(items, move |results| {
            let stored = call.iter().map(|receipt| &receipt.item).zip(&results);
            router.dispatcher.push_all(stored.map(StoredItem::from));
            let outcomes = ItemOutcome::from_results(&results);
            router.metrics.count_receipts(&outcomes);
            let _ = completed.send(AnsweredCall::Receipts(call, outcomes));
        });
    }

    fn complete(&mut self, call: AnsweredCall) {
        match call {
            AnsweredCall::Sends(call, outcomes) => {
                self.update_retry_after(&outcomes);
                let actions = self.sends.complete(&call, &outcomes);
                self.perform(actions);
            }
            AnsweredCall::Receipts(call, outcomes) => {
                self.update_retry_after(&outcomes);
                self.answers.extend(self.receipts.complete(call, &outcomes));
            }
        }
    }

    fn update_retry_after(&mut self, outcomes: &[ItemOutcome]) {
        if outcomes.iter().any(|outcome| !is_retryable(outcome.status)) {
            self.retry_after.reset();
        }
    }

    /// Sends the collected answers in one response. Returns false if the gateway has closed the
    /// stream.
    async fn send_answers(&mut self, responses: &mut Responder<RouteResponse>) -> bool {
        if self.answers.is_empty() {
            return true;
        }
        let mut results = std::mem::take(&mut self.answers);
        let now = Instant::now();
        for answer in &mut results {
            if is_retryable(answer.status()) {
                let wait = self.retry_after.wait(now);
                // A random wait for each item, so that the items are not sent again all at once.
                let wait = wait.mul_f64(rand::random_range(1.0..=f64::from(SPREAD_MAX)));
                answer.retry_after_ms = wait.as_millis().max(1) as u64;
            }
        }
        self.window =
            self.router.limits.get(self.lane).lock().stream_window(self.unanswered_items());
        let response = RouteResponse {
            results,
            failures: self.sends.failures(),
            in_flight_max: self.window as u32,
            ..Default::default()
        };
        responses.send(response).await
    }
}

/// For each failed item, the wait is multiplied by a random factor from 1 to this value, so that
/// the items are not all sent again at the same time.
pub(super) const SPREAD_MAX: u32 = 2;

/// Computes how long a gateway has to wait before it repeats the failed items of one Route stream.
///
/// The wait grows with the duration of a failure, not with the number of failed items. After a
/// leader change, all items in flight fail within milliseconds. If each failure doubled the wait,
/// the last senders would wait for seconds.
#[derive(Debug)]
pub(super) struct RetryAfter {
    backoff: Backoff,
    /// The current delay, and when it expires. Until then, every failed item gets this same delay.
    /// The delay expires once the gateway has had time to retry the first item that got it.
    current: Option<(Duration, Instant)>,
}

impl RetryAfter {
    pub(super) fn new() -> Self {
        Self { backoff: Backoff::new(RETRY_AFTER_BASE, RETRY_AFTER_MAX), current: None }
    }

    /// Returns the retry delay for an item that fails at `now`.
    pub(super) fn wait(&mut self, now: Instant) -> Duration {
        if let Some((wait, until)) = self.current
            && now < until
        {
            return wait;
        }
        let wait = self.backoff.next();
        self.current = Some((wait, now + wait * SPREAD_MAX));
        wait
    }

    /// Starts over with the shortest wait, after the store has accepted an item.
    pub(super) fn reset(&mut self) {
        self.backoff.reset();
        self.current = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_pauses_for_a_move_delays_no_item_for_a_second() {
        // The shortest waits grow fastest. The last failure then gets the longest wait of its step.
        let mut backoff = Backoff::new(RETRY_AFTER_BASE, RETRY_AFTER_MAX);
        let pause = Duration::from_millis(400);
        let mut elapsed = Duration::ZERO;
        let mut longest = Duration::ZERO;
        while elapsed <= pause {
            longest = backoff.next_with_jitter(1.0) * SPREAD_MAX;
            elapsed += longest / 2;
        }
        assert!(pause + longest < Duration::from_secs(1), "{longest:?}");
    }

    #[test]
    fn many_failures_at_once_do_not_make_the_wait_longer() {
        let mut retry_after = RetryAfter::new();
        let now = Instant::now();
        for _ in 0..1_000 {
            assert!(retry_after.wait(now) <= RETRY_AFTER_BASE);
        }
    }

    #[test]
    fn the_wait_grows_up_to_a_bound_while_failures_continue() {
        let mut retry_after = RetryAfter::new();
        let mut now = Instant::now();
        let mut last = Duration::ZERO;
        for _ in 0..20 {
            last = retry_after.wait(now);
            now += last * SPREAD_MAX;
        }
        assert!(last >= RETRY_AFTER_MAX / 2 && last <= RETRY_AFTER_MAX, "{last:?}");
        retry_after.reset();
        assert!(retry_after.wait(now) <= RETRY_AFTER_BASE);
    }
}
