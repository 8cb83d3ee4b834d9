//! A state machine without I/O or a clock. It decides which messages are written to the device,
//! when and in which order.
//!
//! ```text
//!   claim, push, tail, page, ack ─▶ Delivery ─▶ Deliver, Fetch, BacklogDelivered, Acknowledged
//!
//!   seqs of a mailbox:
//!   0 ── acknowledged ── unacked ── delivered_up_to ── not delivered yet ── known_tail
//! ```
//! The mailbox at the store is authoritative. A push only saves a fetch.
//!
//! Invariants:
//! - This connection has written every message of the mailbox up to `delivered_up_to`, except for
//!   messages that the device had already acknowledged. `delivered_up_to` never decreases. Messages
//!   up to that seq are written again only as resends.
//! - A push is written only if `prev_seq ≤ delivered_up_to < seq`, because then no message is
//!   missing before `seq`. Any other message above `delivered_up_to` is fetched.
//! - `unacked` is in ascending order. It has at most `window` entries, and none is above
//!   `delivered_up_to`.
//! - While `known_tail > delivered_up_to`, a fetch is in flight or starts as soon as the window and
//!   the queues have capacity.

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, VecDeque},
    time::Instant,
};

use smallvec::SmallVec;
use switchboard_api::v1::{ConnectionRef, Message};

use super::mailbox::{ClaimedSession, DeliveredMessage, FetchedPage, PageRequest};
use crate::{
    limits::{
        EARLY_ACK_SEQS_MAX, PAGE_BYTES_MAX, PAGE_MESSAGES_MAX, RESEND_MAX, RESEND_MIN, RETRY_MAX,
        RETRY_MIN, WRITE_QUEUE_BYTES_MAX,
    },
    seeded_backoff::SeededBackoff,
};

/// What the caller of [`Delivery`] has to do.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum DeliveryAction {
    /// Write this fetched message or receipt to the device.
    Deliver(Box<Message>),
    /// Fetch a page from the store.
    Fetch(PageRequest),
    /// Tell the device that its backlog has been delivered.
    BacklogDelivered,
    /// The device has acknowledged this message.
    Acknowledged(DeliveredMessage),
}

/// Most inputs cause one action, which then needs no allocation.
pub(crate) type DeliveryActions = SmallVec<[DeliveryAction; 1]>;

/// The state of a [`Delivery`] that has nothing to deliver and awaits nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IdleDelivery {
    pub(crate) epoch: u64,
    delivered_up_to: u64,
    last_fetch_id: u64,
    window: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchPurpose {
    /// Get the messages after `delivered_up_to`. `known_tail` is the tail that was known when the
    /// fetch started.
    NewMessages { known_tail: u64 },
    /// Write unacknowledged messages again.
    Resend,
}

#[derive(Debug)]
pub(crate) struct Delivery {
    epoch: u64,
    window: usize,
    delivered_up_to: u64,
    /// The highest seq known to be stored in the mailbox.
    known_tail: u64,
    /// `known_tail` at the time of the claim.
    backlog_tail: u64,
    is_backlog_delivered: bool,
    /// Messages written and not acknowledged.
    unacked: VecDeque<DeliveredMessage>,
    early_acks: EarlyAcks,
    /// Bytes that wait to be written to the device.
    queued_bytes: usize,
    /// How many more acknowledged messages the ack queue can take.
    ack_capacity: usize,
    fetch_in_flight: Option<(PageRequest, FetchPurpose)>,
    last_fetch_id: u64,
    /// The earliest time of the next fetch after a failed one.
    fetch_retry_at: Option<Instant>,
    fetch_backoff: SeededBackoff,
    /// When to resend the messages in `unacked`.
    resend_at: Option<Instant>,
    resend_backoff: SeededBackoff,
}

impl Delivery {
    pub(crate) fn new(session: ClaimedSession, window: u32, seed: u64) -> Self {
        Self {
            epoch: session.epoch,
            window: usize::try_from(window.max(1)).unwrap_or(1),
            delivered_up_to: 0,
            known_tail: session.tail,
            backlog_tail: session.tail,
            is_backlog_delivered: false,
            unacked: VecDeque::new(),
            early_acks: EarlyAcks::default(),
            queued_bytes: 0,
            ack_capacity: usize::MAX,
            fetch_in_flight: None,
            last_fetch_id: 0,
            fetch_retry_at: None,
            fetch_backoff: SeededBackoff::new(RETRY_MIN, RETRY_MAX, seed),
            resend_at: None,
            resend_backoff: SeededBackoff::new(RESEND_MIN, RESEND_MAX, seed.rotate_left(32)),
        }
    }

    /// Returns the state to resume from, if there is nothing to deliver and nothing is awaited from
    /// the device or the store.
    pub(crate) fn idle_state(&self) -> Option<IdleDelivery> {
        let is_idle = self.is_backlog_delivered
            && self.unacked.is_empty()
            && self.fetch_in_flight.is_none()
            && self.known_tail <= self.delivered_up_to
            && self.early_acks.are_all_delivered(self.delivered_up_to);
        is_idle.then_some(IdleDelivery {
            epoch: self.epoch,
            delivered_up_to: self.delivered_up_to,
            last_fetch_id: self.last_fetch_id,
            window: u32::try_from(self.window).unwrap_or(u32::MAX),
        })
    }

    pub(crate) fn resume(idle: IdleDelivery, seed: u64) -> Self {
        let session = ClaimedSession { epoch: idle.epoch, tail: idle.delivered_up_to };
        Self {
            delivered_up_to: idle.delivered_up_to,
            is_backlog_delivered: true,
            last_fetch_id: idle.last_fetch_id,
            ..Self::new(session, idle.window, seed)
        }
    }

    /// The highest seq that was written or skipped.
    pub(crate) fn delivered_up_to(&self) -> u64 {
        self.delivered_up_to
    }

    /// The lowest seq that was written and not acknowledged.
    pub(crate) fn lowest_unacked(&self) -> Option<u64> {
        self.unacked.front().map(|message| message.seq)
    }

    pub(crate) fn unacked_bytes(&self) -> usize {
        self.unacked.iter().map(|message| message.body_len).sum()
    }

    /// Number of messages written and not acknowledged.
    pub(crate) fn unacked_len(&self) -> usize {
        self.unacked.len()
    }

    /// Updates the inputs for backpressure: the bytes in the socket's write queue, and the free
    /// capacity of the ack queue.
    pub(crate) fn set_capacity(&mut self, queued_bytes: usize, ack_capacity: usize) {
        self.queued_bytes = queued_bytes;
        self.ack_capacity = ack_capacity;
    }

    /// Handles a message that a chat pushed for this session. Returns true if the caller has to
    /// write the message to the device.
    #[must_use]
    pub(crate) fn handle_push(
        &mut self,
        message: &Message,
        receipt_to: Option<ConnectionRef>,
        now: Instant,
        actions: &mut DeliveryActions,
    ) -> bool {
        self.known_tail = self.known_tail.max(message.seq);
        let is_next =
            message.prev_seq <= self.delivered_up_to && self.delivered_up_to < message.seq;
        is_next && self.has_capacity() && self.record_delivery(message, receipt_to, now, actions)
    }

    /// Raises `known_tail` to at least `tail`, the seq of a message known to be in the mailbox.
    pub(crate) fn advance_tail(&mut self, tail: u64) {
        self.known_tail = self.known_tail.max(tail);
    }

    /// Handles the answer to a fetch.
    pub(crate) fn handle_page(
        &mut self,
        fetch_id: u64,
        page: FetchedPage,
        now: Instant,
        actions: &mut DeliveryActions,
    ) {
        let Some((request, purpose)) = self.fetch_in_flight.take_if(|(it, _)| it.id == fetch_id)
        else {
            return;
        };
        self.fetch_retry_at = None;
        self.fetch_backoff.reset();
        match purpose {
            FetchPurpose::NewMessages { known_tail } => {
                self.deliver_page(page, known_tail, now, actions);
            }
            FetchPurpose::Resend => self.resend(&request, page, actions),
        }
    }

    /// Handles a failed fetch.
    pub(crate) fn handle_fetch_failure(&mut self, fetch_id: u64, now: Instant) {
        if self.fetch_in_flight.take_if(|(request, _)| request.id == fetch_id).is_some() {
            self.fetch_retry_at = Some(now + self.fetch_backoff.next(RETRY_MIN));
        }
    }

    /// Marks a message that the device cannot show. Returns false unless the message is written and
    /// not acknowledged.
    pub(crate) fn mark_unreadable(&mut self, seq: u64) -> bool {
        let Ok(index) = self.unacked.binary_search_by_key(&seq, |message| message.seq) else {
            return false;
        };
        self.unacked[index].is_unreadable = true;
        true
    }

    /// Handles an acknowledgement from the device.
    pub(crate) fn handle_ack(
        &mut self,
        up_to_seq: u64,
        seqs: &[u64],
        now: Instant,
        actions: &mut DeliveryActions,
    ) {
        let unacked_before = self.unacked.len();
        while let Some(message) = self.unacked.pop_front_if(|message| message.seq <= up_to_seq) {
            actions.push(DeliveryAction::Acknowledged(message));
        }
        for seq in seqs {
            if let Ok(index) = self.unacked.binary_search_by_key(seq, |message| message.seq) {
                actions.extend(self.unacked.remove(index).map(DeliveryAction::Acknowledged));
            }
        }
        // A device may send `u64::MAX` to acknowledge everything. This must not cover messages that
        // are stored later.
        self.early_acks.add(up_to_seq.min(self.known_tail), seqs, self.delivered_up_to);
        if self.unacked.len() < unacked_before {
            self.resend_backoff.reset();
            self.resend_at = None;
        }
        self.schedule_resend(now);
    }

    /// Appends the actions that are due to `actions`. Must be called after each input, and at
    /// [`Delivery::wake_at`].
    pub(crate) fn poll(&mut self, now: Instant, actions: &mut DeliveryActions) {
        if !self.is_backlog_delivered && self.delivered_up_to >= self.backlog_tail {
            self.is_backlog_delivered = true;
            actions.push(DeliveryAction::BacklogDelivered);
        }
        if self.fetch_in_flight.is_some() || self.fetch_retry_at.is_some_and(|at| now < at) {
            return;
        }
        let is_resend_due = self.resend_at.is_some_and(|at| at <= now);
        if is_resend_due {
            self.resend_at = Some(now + self.resend_backoff.next(RESEND_MIN));
        }
        // Nothing is resent while bytes are queued, because the device may not have received the
        // messages yet.
        if is_resend_due && self.queued_bytes == 0 {
            let after_seq = self.lowest_unacked().unwrap_or(1) - 1;
            self.fetch(after_seq, self.unacked.len(), FetchPurpose::Resend, actions);
        } else if self.known_tail > self.delivered_up_to && self.has_capacity() {
            let messages = (self.window - self.unacked.len()).min(self.ack_capacity);
            let purpose = FetchPurpose::NewMessages { known_tail: self.known_tail };
            self.fetch(self.delivered_up_to, messages, purpose, actions);
        }
    }

    /// The time at which [`Delivery::poll`] has to be called even without an input.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        if self.fetch_in_flight.is_some() {
            return None;
        }
        let Some(fetch_retry_at) = self.fetch_retry_at else { return self.resend_at };
        if self.known_tail > self.delivered_up_to && self.has_capacity() {
            return Some(fetch_retry_at);
        }
        self.resend_at.map(|at| at.max(fetch_retry_at))
    }

    fn has_capacity(&self) -> bool {
        self.unacked.len() < self.window
            && self.queued_bytes < WRITE_QUEUE_BYTES_MAX
            && self.ack_capacity > 0
    }

    fn fetch(
        &mut self,
        after_seq: u64,
        messages: usize,
        purpose: FetchPurpose,
        actions: &mut DeliveryActions,
    ) {
        self.last_fetch_id += 1;
        let bytes = WRITE_QUEUE_BYTES_MAX.saturating_sub(self.queued_bytes);
        let request = PageRequest {
            id: self.last_fetch_id,
            after_seq,
            messages_max: u32::try_from(messages.clamp(1, PAGE_MESSAGES_MAX)).unwrap_or(1),
            bytes_max: u32::try_from(bytes.clamp(1, PAGE_BYTES_MAX)).unwrap_or(1),
            // The replica must have applied the claim and every message known to be stored.
            min_position: self.epoch.max(self.known_tail),
        };
        self.fetch_in_flight = Some((request, purpose));
        self.fetch_retry_at = None;
        actions.push(DeliveryAction::Fetch(request));
    }

    /// Delivers the new messages of a page. `tail_at_fetch` is the value of `known_tail` when the
    /// page was requested.
    fn deliver_page(
        &mut self,
        page: FetchedPage,
        tail_at_fetch: u64,
        now: Instant,
        actions: &mut DeliveryActions,
    ) {
        self.known_tail = self.known_tail.max(page.tail);
        let mut is_complete = !page.more;
        for message in page.messages {
            if message.seq <= self.delivered_up_to {
                // A push has delivered this message during the fetch.
                continue;
            }
            if !self.has_capacity() {
                is_complete = false;
                break;
            }
            if self.record_delivery(&message, None, now, actions) {
                actions.push(DeliveryAction::Deliver(Box::new(message)));
            }
        }
        if is_complete {
            // The page reaches the end of the mailbox, so nothing up to `tail_at_fetch` or
            // `page.tail` is left to deliver.
            self.delivered_up_to = self.delivered_up_to.max(tail_at_fetch).max(page.tail);
        }
    }

    /// Writes unacknowledged messages again, except those that are no longer in the mailbox.
    fn resend(&mut self, request: &PageRequest, page: FetchedPage, actions: &mut DeliveryActions) {
        let last_seq = page.messages.last().map_or(request.after_seq, |message| message.seq);
        let page_end = if page.more { last_seq } else { u64::MAX };
        let in_mailbox: Vec<u64> = page.messages.iter().map(|message| message.seq).collect();
        // If a message is missing although the page covers its seq, the message has expired or was
        // purged.
        self.unacked.retain(|message| {
            message.seq > page_end
                || message.seq > request.min_position
                || in_mailbox.binary_search(&message.seq).is_ok()
        });
        for message in page.messages {
            let is_unacked =
                self.unacked.binary_search_by_key(&message.seq, |message| message.seq).is_ok();
            if is_unacked && self.queued_bytes < WRITE_QUEUE_BYTES_MAX {
                self.queued_bytes += message.body.len();
                actions.push(DeliveryAction::Deliver(Box::new(message)));
            }
        }
        if self.unacked.is_empty() {
            self.resend_at = None;
        }
    }

    /// Records the next message as delivered. Returns false if the message must not be written,
    /// because the device has acknowledged it already.
    fn record_delivery(
        &mut self,
        message: &Message,
        receipt_to: Option<ConnectionRef>,
        now: Instant,
        actions: &mut DeliveryActions,
    ) -> bool {
        debug_assert!(message.seq > self.delivered_up_to);
        self.delivered_up_to = message.seq;
        let delivered = DeliveredMessage::new(message, receipt_to);
        if self.early_acks.take(message.seq) {
            self.ack_capacity = self.ack_capacity.saturating_sub(1);
            actions.push(DeliveryAction::Acknowledged(delivered));
            return false;
        }
        self.queued_bytes += message.body.len();
        self.unacked.push_back(delivered);
        self.schedule_resend(now);
        true
    }

    fn schedule_resend(&mut self, now: Instant) {
        if self.unacked.is_empty() {
            self.resend_at = None;
        } else if self.resend_at.is_none() {
            self.resend_at = Some(now + self.resend_backoff.next(RESEND_MIN / 2));
        }
    }
}

/// Acknowledgements for messages that this connection has not delivered yet. The device received
/// these messages on an earlier connection.
#[derive(Debug, Default)]
struct EarlyAcks {
    up_to_seq: u64,
    seqs: BTreeSet<u64>,
}

impl EarlyAcks {
    /// Remembers the acknowledged seqs above `delivered_up_to`. If there are too many, the highest
    /// seqs are dropped: the device acknowledges their messages again when they are delivered.
    fn add(&mut self, up_to_seq: u64, seqs: &[u64], delivered_up_to: u64) {
        self.up_to_seq = self.up_to_seq.max(up_to_seq);
        if !self.seqs.is_empty() {
            self.seqs = self.seqs.split_off(&delivered_up_to.saturating_add(1).max(self.up_to_seq));
        }
        self.seqs.extend(seqs.iter().filter(|seq| **seq > delivered_up_to));
        while self.seqs.len() > EARLY_ACK_SEQS_MAX {
            self.seqs.pop_last();
        }
    }

    /// Whether every remembered seq is at or below `delivered_up_to`.
    fn are_all_delivered(&self, delivered_up_to: u64) -> bool {
        self.up_to_seq <= delivered_up_to
            && self.seqs.last().is_none_or(|last| *last <= delivered_up_to)
    }

    /// Whether the device has acknowledged `seq`. Forgets `seq` if it was acknowledged
    /// individually.
    fn take(&mut self, seq: u64) -> bool {
        self.seqs.remove(&seq) || seq <= self.up_to_seq
    }
}
