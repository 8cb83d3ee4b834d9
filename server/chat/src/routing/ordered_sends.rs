//! Keeps the messages of one Route stream in order, for each sender and recipient. Does no I/O.
//!
//! A sending device and a recipient form an ordering key. For each key, at most one batch is in
//! flight to the store; later messages wait behind this batch. If a message of the batch has to be
//! sent again, all waiting messages of the key fail too. Before the gateway reads these failures,
//! it may write further messages of the key. These messages must not overtake the messages that are
//! sent again, so they fail as well.
//!
//! To recognise such messages, failures are numbered. Each response carries the number of the last
//! failure. Each request carries the last number that the gateway has read (`failures_seen`).
//! Messages of a key fail until `failures_seen` has reached the last failure of that key.
//!
//! Invariants:
//! - Each message is answered exactly once.
//! - Messages with the same key go to the store in the order of the stream, one batch at a time.
//! - A failed key is removed as soon as a request shows that the gateway has read its last failure.
//!   This is safe, because all later requests have at least the same `failures_seen`.

use std::{
    collections::{BTreeMap, VecDeque, hash_map::Entry},
    hash::BuildHasher as _,
};

use foldhash::{HashMap, quality::RandomState};
use switchboard_api::v1::{
    ConnectionRef, DeviceRef, ItemStatus, enqueue_request, message::Kind, route_request::Send,
    route_response::Result as SendAnswer,
};

use super::{ItemOutcome, is_retryable};
use crate::limits::{CALL_BYTES_MAX, FAILED_KEYS_MAX, KEY_BATCH_BYTES_MAX, KEY_BATCH_ITEMS_MAX};

/// Messages with the same key are stored in the order in which they were sent.
///
/// The key is a hash of the sending device and the recipient. If two pairs have the same hash, they
/// only share their order. The key does not contain the recipient device, because a message to one
/// device and a message to all devices of the user can reach the same mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct OrderingKey(u64);

impl OrderingKey {
    fn new(hasher: &RandomState, send: &Send) -> Self {
        let from_device = send.from.as_ref().map(|from| from.device);
        Self(hasher.hash_one((user_of(&send.from), from_device, user_of(&send.to))))
    }
}

/// Validation has refused the messages without a sender or a recipient.
fn user_of(device: &Option<DeviceRef>) -> &[u8] {
    device.as_ref().map_or(&[], |device| &device.user)
}

/// A message that is not answered yet.
#[derive(Debug, Clone)]
pub(super) struct QueuedSend {
    /// The id that the gateway assigned to this send.
    pub(super) id: u64,
    key: OrderingKey,
    pub(super) item: enqueue_request::Item,
    /// Whether the other devices of the sender get a copy.
    pub(super) to_own_devices: bool,
    /// The connection that accepts a direct receipt.
    pub(super) receipt_to: Option<ConnectionRef>,
}

impl QueuedSend {
    fn new(key: OrderingKey, send: Send) -> Self {
        let item = enqueue_request::Item {
            is_from_user: user_of(&send.from) != switchboard_api::SYSTEM_USER,
            to: send.to,
            message_id: send.message_id,
            from: send.from,
            ttl_ms: send.ttl_ms,
            kind: Kind::Content.into(),
            body: send.body,
            device_list_version: send.device_list_version,
            ..enqueue_request::Item::default()
        };
        let Send { id, to_own_devices, receipt_to, .. } = send;
        Self { id, key, item, to_own_devices, receipt_to }
    }

    pub(super) fn sender(&self) -> &[u8] {
        user_of(&self.item.from)
    }

    pub(super) fn recipient(&self) -> &[u8] {
        user_of(&self.item.to)
    }
}

/// The I/O that the caller must perform after `accept` or `complete`.
#[derive(Debug, Default)]
pub(super) struct SendActions {
    /// Calls to the store. A call may be split, but not between messages with the same key.
    pub(super) calls: Vec<Vec<QueuedSend>>,
    /// Answers to the gateway.
    pub(super) answers: Vec<SendAnswer>,
}

/// The batch of one key at the store.
#[derive(Debug, Default)]
struct BatchInFlight {
    /// The request that has started the batch. Its later messages join the batch.
    request: u64,
    unanswered: usize,
    has_failed: bool,
    /// The messages behind the batch.
    waiting: VecDeque<QueuedSend>,
}

/// The unanswered messages of one stream.
#[derive(Debug, Default)]
pub(super) struct OrderedSends {
    hasher: RandomState,
    batches: HashMap<OrderingKey, BatchInFlight>,
    /// The number of the latest request.
    request: u64,
    /// Failed keys, each with the number of its last failure.
    last_failures: HashMap<OrderingKey, u64>,
    /// The keys of `last_failures`, sorted by the number of their last failure.
    failed_keys: BTreeMap<u64, OrderingKey>,
    failures: u64,
    items: usize,
    bytes: usize,
}

impl OrderedSends {
    /// Returns how many messages were answered OVERLOADED or UNAVAILABLE so far.
    pub(super) fn failures(&self) -> u64 {
        self.failures
    }

    /// Returns the number of unanswered messages.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// Returns the size of the bodies of all unanswered messages.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether too many keys have failures that the gateway has not read. If so, the stream should
    /// be closed.
    pub(super) fn has_too_many_failed_keys(&self) -> bool {
        self.last_failures.len() > FAILED_KEYS_MAX
    }

    /// Adds the validated messages of one request. Messages that can go to the store immediately
    /// are returned as one call.
    pub(super) fn accept(&mut self, sends: Vec<Send>, failures_seen: u64) -> SendActions {
        while let Some(entry) = self.failed_keys.first_entry() {
            if *entry.key() > failures_seen {
                break;
            }
            self.last_failures.remove(&entry.remove());
        }
        let mut actions = SendActions::default();
        let mut call: Vec<QueuedSend> = Vec::with_capacity(sends.len());
        self.request += 1;
        for send in sends {
            let key = OrderingKey::new(&self.hasher, &send);
            if self.last_failures.contains_key(&key) {
                actions.answers.push(self.fail(send.id, key, ItemStatus::Unavailable));
                continue;
            }
            self.items += 1;
            self.bytes += send.body.len();
            let start = || BatchInFlight { request: self.request, ..BatchInFlight::default() };
            let batch = self.batches.entry(key).or_insert_with(start);
            if batch.request == self.request {
                batch.unanswered += 1;
                call.push(QueuedSend::new(key, send));
            } else {
                batch.waiting.push_back(QueuedSend::new(key, send));
            }
        }
        if !call.is_empty() {
            actions.calls.push(call);
        }
        actions
    }

    /// Handles the outcomes of a call, one for each message. The call must contain the whole batch
    /// of each of its keys.
    pub(super) fn complete(
        &mut self,
        call: &[QueuedSend],
        outcomes: &[ItemOutcome],
    ) -> SendActions {
        let mut actions = SendActions::default();
        actions.answers.reserve(call.len());
        for (index, send) in call.iter().enumerate() {
            let ItemOutcome { status, at_ms, expires_at_ms, is_memory_full } =
                outcomes.get(index).copied().unwrap_or(ItemOutcome::MISSING);
            self.items -= 1;
            self.bytes -= send.item.body.len();
            let has_failed = is_retryable(status);
            if has_failed {
                actions
                    .answers
                    .push(SendAnswer { is_memory_full, ..self.fail(send.id, send.key, status) });
            } else {
                let id = send.id;
                let status = status.into();
                actions.answers.push(SendAnswer {
                    id,
                    status,
                    at_ms,
                    expires_at_ms,
                    is_memory_full,
                    retry_after_ms: 0,
                });
            }
            let Entry::Occupied(mut entry) = self.batches.entry(send.key) else { continue };
            let batch = entry.get_mut();
            batch.has_failed |= has_failed;
            batch.unanswered -= 1;
            if batch.unanswered > 0 {
                continue;
            }
            if !batch.has_failed && !batch.waiting.is_empty() {
                batch.start_next(&mut actions.calls);
                continue;
            }
            let (key, batch) = entry.remove_entry();
            for send in batch.waiting {
                self.items -= 1;
                self.bytes -= send.item.body.len();
                actions.answers.push(self.fail(send.id, key, ItemStatus::Unavailable));
            }
        }
        actions
    }

    /// Counts the failure, and returns its answer.
    fn fail(&mut self, id: u64, key: OrderingKey, status: ItemStatus) -> SendAnswer {
        self.failures += 1;
        if let Some(previous) = self.last_failures.insert(key, self.failures) {
            self.failed_keys.remove(&previous);
        }
        self.failed_keys.insert(self.failures, key);
        SendAnswer { id, status: status.into(), ..Default::default() }
    }
}

impl BatchInFlight {
    fn start_next(&mut self, calls: &mut Vec<Vec<QueuedSend>>) {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < KEY_BATCH_ITEMS_MAX && bytes < KEY_BATCH_BYTES_MAX {
            let Some(next) = self.waiting.pop_front() else { break };
            bytes += next.item.body.len();
            batch.push(next);
        }
        self.unanswered = batch.len();
        match calls.last_mut() {
            Some(call) if has_room(call, &batch, bytes) => call.extend(batch),
            _ => calls.push(batch),
        }
    }
}

fn has_room(call: &[QueuedSend], batch: &[QueuedSend], batch_bytes: usize) -> bool {
    let call_bytes: usize = call.iter().map(|send| send.item.body.len()).sum();
    call.len() + batch.len() <= switchboard_api::limits::ITEMS_PER_BATCH_MAX
        && call_bytes + batch_bytes <= CALL_BYTES_MAX
}

#[cfg(test)]
#[path = "ordered_sends_tests.rs"]
mod tests;
