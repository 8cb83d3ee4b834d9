//! The order in which the batches of connections go to one chat process, and the replies that are
//! expected from it. Does no I/O.
//!
//! The sends themselves stay in the bounded queues of their connections. So this queue needs no bound
//! of its own, and refuses nothing while its stream is open.
//!
//! The batches of busy connections are *backlog*. They wait in a list of their own. While others send
//! too, only some are in flight, so that they fill no queue of the store. A connection has one batch
//! at a time for each recipient, so the two lists change no order.

#[cfg(test)]
mod tests;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use foldhash::HashMap;
use switchboard_api::v1::{
    ConnectionChange, ConnectionRef, DeviceRef, RelayedItem, RouteRequest, RouteResponse,
    route_request::{Receipts, Send},
};
use switchboard_transport::RequestQueue;
use tokio::time::Instant;

use super::congestion::CongestionMeter;
use super::{RouteBatch, RouteItems};
use crate::{
    clock::now,
    connection::{ChatReply, ConnectionHandle, ConversationInput, OutgoingReceipt, ReceiptAnswer},
    limits::{
        BACKLOG_IN_FLIGHT_MAX, BACKLOG_SHARE, ROUTE_ABANDONED_MAX, ROUTE_BYTES_MAX,
        ROUTE_FIRST_WINDOW, ROUTE_ITEMS_MAX,
    },
};

/// Maximum number of direct receipts and answers queued for one Route stream.
const RELAYED_QUEUED_MAX: usize = 16_384;

/// The size of the buffers for the names and ids that a Route stream copies.
const ROUTE_NAMES_BYTES: usize = 4 * 1024;

/// [`BACKLOG_IN_FLIGHT_MAX`] is lifted after this many items without a send of another connection.
const BACKLOG_ALONE_AFTER: u64 = 16_384;

/// The queue of the current stream. Dropping it replies UNAVAILABLE to all its items.
#[derive(Debug, Default)]
pub(super) struct RouteQueue {
    is_open: bool,
    /// The items in flight, by their id on the stream.
    in_flight: HashMap<u64, ItemInFlight>,
    /// The part of the window that they use.
    window_used: usize,
    /// The sum of their weights.
    backlog_in_flight: usize,
    /// So many waiting items go before the next backlog. One large batch can fill a whole window.
    items_before_backlog: usize,
    /// The id of the last send that was no backlog.
    last_fresh_id: Option<u64>,
    /// The maximum number of items in flight. `None` until a response of the chat has named it.
    window: Option<usize>,
    waiting: VecDeque<RouteBatch>,
    backlog: VecDeque<RouteBatch>,
    /// The items in `waiting` and `backlog`.
    queued_items: usize,
    /// The batches that [`Self::drop_abandoned`] has kept, at most. They delay its next run.
    kept_batches: usize,
    /// Waits for keys, for the next request.
    connection_changes: Vec<ConnectionChange>,
    /// Direct receipts for other gateways, each with the connection that gets its answer.
    direct_receipts: VecDeque<(OutgoingReceipt, ConnectionRef)>,
    /// Answers for other gateways. No device waits for them, so they leave with other items.
    answers: VecDeque<ReceiptAnswer>,
    are_answers_due: bool,
    names: NameBuffer,
    last_id: u64,
    /// Number of failures on this stream that the gateway has read. Each request contains this
    /// number, so that the chat process knows which sends the gateway wrote before it had read a
    /// failure.
    failures_seen: u64,
    /// The time at which the wait for the next response began: at the last response, or at the
    /// first request after an idle period. `None` while no item is in flight.
    waiting_since: Option<Instant>,
    congestion: CongestionMeter,
    measured_delay: Option<Duration>,
}

#[derive(Debug)]
struct ItemInFlight {
    connection: Arc<ConnectionHandle>,
    /// The id that the connection has chosen.
    request_id: u64,
    /// 1 for a send, and 1 for each receipt of a batch.
    window_used: usize,
    /// 0 unless it is backlog. Then 1 for each message, each KiB of a body and each receipt.
    backlog_weight: usize,
}

/// Gives the names and ids of many items one allocation.
#[derive(Debug, Default)]
struct NameBuffer(BytesMut);

impl NameBuffer {
    fn share(&mut self, bytes: &[u8]) -> Bytes {
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(ROUTE_NAMES_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}

/// The replies of one response. Send them after the queue's lock is released.
#[must_use]
pub(super) struct RouteReplies(Vec<(ItemInFlight, ChatReply)>);

impl RouteReplies {
    pub(super) fn send(self) {
        let is_same_connection = |(one, _): &(ItemInFlight, _), (other, _): &(ItemInFlight, _)| {
            Arc::ptr_eq(&one.connection, &other.connection)
        };
        for replies in self.0.chunk_by(is_same_connection) {
            let inputs = replies.iter().map(|(item, reply)| ConversationInput::ChatReplied {
                id: item.request_id,
                reply: *reply,
            });
            replies[0].0.connection.send_chat_replies(inputs);
        }
    }
}

impl RouteQueue {
    /// Accepts batches from now on.
    pub(super) fn open(&mut self) {
        self.is_open = true;
    }

    /// Closes the queue and returns its contents. The caller drops them after it has released the
    /// queue's lock, because dropping them notifies connections.
    #[must_use]
    pub(super) fn close(&mut self) -> Self {
        std::mem::take(self)
    }

    /// Appends a batch, or returns it if the queue is closed.
    pub(super) fn push(&mut self, batch: RouteBatch) -> Result<(), RouteBatch> {
        if !self.is_open {
            return Err(batch);
        }
        let batches = self.waiting.len() + self.backlog.len();
        self.kept_batches = self.kept_batches.min(batches);
        if batches >= ROUTE_ABANDONED_MAX + 2 * self.kept_batches {
            self.drop_abandoned();
        }
        self.queued_items += batch.item_count();
        let list = if batch.connection.is_busy() { &mut self.backlog } else { &mut self.waiting };
        list.push_back(batch);
        Ok(())
    }

    /// Drops the batches of connections that have ended. Their devices have no answer, and send them
    /// again.
    fn drop_abandoned(&mut self) {
        self.waiting.retain(|batch| !batch.connection.has_ended());
        self.backlog.retain(|batch| !batch.connection.has_ended());
        let kept = self.waiting.iter().chain(&self.backlog);
        self.queued_items = kept.map(RouteBatch::item_count).sum();
        self.kept_batches = self.waiting.len() + self.backlog.len();
    }

    fn has_room_to_relay(&self) -> bool {
        self.is_open && self.direct_receipts.len() + self.answers.len() < RELAYED_QUEUED_MAX
    }

    /// Drops the receipt if the queue is closed or full.
    pub(super) fn relay_receipt(&mut self, receipt: OutgoingReceipt, answer_to: ConnectionRef) {
        if self.has_room_to_relay() {
            self.direct_receipts.push_back((receipt, answer_to));
        }
    }

    /// Drops the answer if the queue is closed or full. Returns true if it is the first that
    /// waits. The caller then has to call [`Self::release_answers`] soon.
    #[must_use]
    pub(super) fn relay_answer(&mut self, answer: ReceiptAnswer) -> bool {
        if !self.has_room_to_relay() {
            return false;
        }
        self.answers.push_back(answer);
        self.answers.len() == 1
    }

    /// Lets the waiting answers leave in a request of their own.
    pub(super) fn release_answers(&mut self) {
        self.are_answers_due = !self.answers.is_empty();
    }

    /// Moves `changes` into the report for the next request. Reports get no reply. Returns false if
    /// the queue is closed or still holds the previous report.
    pub(super) fn report_key_waits(&mut self, changes: &mut Vec<ConnectionChange>) -> bool {
        let has_room = self.is_open && self.connection_changes.is_empty();
        if has_room {
            self.connection_changes = std::mem::take(changes);
        }
        has_room
    }

    /// Matches results with their items.
    pub(super) fn complete(&mut self, response: &RouteResponse) -> RouteReplies {
        self.failures_seen = self.failures_seen.max(response.failures);
        self.window = Some(match response.in_flight_max {
            0 => usize::MAX,
            window => window as usize,
        });
        let mut replies = Vec::with_capacity(response.results.len());
        let used_before = self.window_used;
        for result in &response.results {
            if let Some(item) = self.in_flight.remove(&result.id) {
                self.window_used -= item.window_used;
                self.backlog_in_flight -= item.backlog_weight;
                let reply = ChatReply {
                    status: result.status(),
                    at_ms: result.at_ms,
                    retry_after_ms: result.retry_after_ms,
                    is_memory_full: result.is_memory_full,
                };
                replies.push((item, reply));
            }
        }
        self.waiting_since = (!self.in_flight.is_empty()).then(Instant::now);
        let unanswered = self.queued_items + self.window_used;
        self.measured_delay =
            self.congestion.note_response(used_before - self.window_used, unanswered, now());
        RouteReplies(replies)
    }

    /// How long sends take, if the last response has shown congestion.
    pub(super) fn measured_delay(&self) -> Option<Duration> {
        self.measured_delay
    }

    /// Returns when the wait for the next response began. `None` while no item is in flight.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.waiting_since
    }

    fn room_in_window(&self) -> usize {
        self.window.unwrap_or(ROUTE_FIRST_WINDOW).saturating_sub(self.window_used)
    }

    /// Whether the next batch is backlog. `None` if no batch may leave.
    fn is_backlog_next(&self) -> Option<bool> {
        let is_alone = self.last_fresh_id.is_none_or(|id| self.last_id - id > BACKLOG_ALONE_AFTER);
        let may_leave = !self.backlog.is_empty()
            && (is_alone || self.backlog_in_flight < BACKLOG_IN_FLIGHT_MAX);
        let lacks_share = self.items_before_backlog == 0
            && self.backlog_in_flight <= self.window_used / BACKLOG_SHARE;
        let is_backlog = may_leave && (self.waiting.is_empty() || lacks_share);
        (self.room_in_window() > 0 && (is_backlog || !self.waiting.is_empty()))
            .then_some(is_backlog)
    }

    fn take_relayed(&mut self) -> Vec<RelayedItem> {
        let receipts = self.direct_receipts.len().min(ROUTE_ITEMS_MAX);
        let answers = self.answers.len().min(ROUTE_ITEMS_MAX - receipts);
        let mut items = Vec::with_capacity(receipts + answers);
        items.extend(self.direct_receipts.drain(..receipts).map(|(receipt, answer_to)| {
            receipt.to_item(answer_to, |bytes| self.names.share(bytes))
        }));
        items.extend(self.answers.drain(..answers).map(ReceiptAnswer::to_item));
        self.release_answers();
        items
    }

    fn add(&mut self, request: &mut RouteRequest, batch: &RouteBatch, is_backlog: bool) {
        let RouteBatch { connection, receipt_to, items } = batch;
        let (user, device) = connection.user_and_device();
        let from = DeviceRef { user: self.names.share(user), device };
        let count = batch.item_count();
        let weigh = |weight: usize| if is_backlog { weight } else { 0 };
        match items {
            RouteItems::Sends(sends) => {
                request.sends.extend(sends.iter().map(|(id, send)| Send {
                    id: self.register(connection, *id, 1, weigh(1 + send.body.len() / 1024)),
                    from: Some(from.clone()),
                    to: Some(DeviceRef { user: send.to_user.clone(), device: send.to_device }),
                    message_id: send.message_id.clone(),
                    ttl_ms: send.ttl_ms,
                    body: send.body.clone(),
                    to_own_devices: send.to_own_devices,
                    device_list_version: send.device_list_version,
                    receipt_to: *receipt_to,
                }));
                if !is_backlog {
                    self.last_fresh_id = Some(self.last_id);
                }
            }
            RouteItems::Receipts(id, receipts) => request.receipts.push(Receipts {
                id: self.register(connection, *id, count, weigh(count)),
                by: Some(from),
                to: Some(DeviceRef { user: receipts.to_user.clone(), device: receipts.to_device }),
                state: receipts.state.into(),
                message_ids: receipts.message_ids.iter().map(|id| self.names.share(id)).collect(),
                at_ms: receipts.at_ms,
            }),
        }
        self.queued_items -= count;
        self.items_before_backlog = if self.waiting.is_empty() {
            0
        } else if is_backlog {
            count * (BACKLOG_SHARE - 1)
        } else {
            self.items_before_backlog.saturating_sub(count)
        };
    }

    /// Adds an item in flight. Returns the id that its result will have.
    fn register(
        &mut self,
        connection: &Arc<ConnectionHandle>,
        request_id: u64,
        window_used: usize,
        backlog_weight: usize,
    ) -> u64 {
        self.last_id += 1;
        self.window_used += window_used;
        self.backlog_in_flight += backlog_weight;
        let connection = connection.clone();
        let item = ItemInFlight { connection, request_id, window_used, backlog_weight };
        self.in_flight.insert(self.last_id, item);
        self.last_id
    }
}

impl Drop for RouteQueue {
    fn drop(&mut self) {
        let in_flight = self.in_flight.drain().map(|(_, item)| (item, ChatReply::UNAVAILABLE));
        RouteReplies(in_flight.collect()).send();
        for batch in self.waiting.iter().chain(&self.backlog) {
            batch.reply(ChatReply::UNAVAILABLE);
        }
    }
}

impl RequestQueue for RouteQueue {
    type Request = RouteRequest;

    fn has_request(&self) -> bool {
        let has_report = !self.connection_changes.is_empty();
        let has_relayed = !self.direct_receipts.is_empty() || self.are_answers_due;
        has_report || has_relayed || self.is_backlog_next().is_some()
    }

    /// Returns a request with as many waiting batches as fit. The first batch always fits.
    fn next_request(&mut self) -> Option<RouteRequest> {
        if !self.has_request() {
            return None;
        }
        let items_max = self.room_in_window().min(ROUTE_ITEMS_MAX);
        let mut request = RouteRequest {
            sends: Vec::with_capacity(self.queued_items.min(items_max)),
            failures_seen: self.failures_seen,
            connections: std::mem::take(&mut self.connection_changes),
            relayed: self.take_relayed(),
            ..Default::default()
        };
        // Relayed items go first. Each send causes two of them, and they time out if they lag.
        if !self.direct_receipts.is_empty() || !self.answers.is_empty() {
            return Some(request);
        }
        let mut items = 0;
        let mut bytes = 0;
        while let Some(is_backlog) = self.is_backlog_next()
            && let list = if is_backlog { &mut self.backlog } else { &mut self.waiting }
            && let Some(next) = list.pop_front_if(|next| {
                let is_first = items == 0;
                items += next.item_count();
                bytes += next.bytes();
                is_first || (items <= items_max && bytes <= ROUTE_BYTES_MAX)
            })
        {
            self.add(&mut request, &next, is_backlog);
            if self.waiting_since.is_none() {
                self.waiting_since = Some(Instant::now());
                self.congestion.note_request(now());
            }
        }
        Some(request)
    }
}
