//! The batches that wait for one chat process, and the replies that are expected from it. Does no
//! I/O.
//!
//! The batches of busy connections are *backlog*. They wait in a queue of their own. While others send
//! too, only some are in flight, so that they fill no queue of the chat or the store. A connection has
//! one batch at a time for each recipient, so the two queues change no order.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::HashMap;
use switchboard_api::v1::{
    ConnectionChange, DeviceRef, ItemStatus, RelayedItem, RouteRequest, RouteResponse,
    route_request::{Receipts, Send},
};
use switchboard_transport::RequestQueue;
use tokio::time::Instant;

use super::batch::{PendingReply, RouteBatch, RouteItems};
use crate::{
    connection::ChatReply,
    limits::{
        BACKLOG_ALONE_AFTER, BACKLOG_IN_FLIGHT_MAX, BACKLOG_SHARE, RELAYED_QUEUED_MAX,
        ROUTE_BYTES_MAX, ROUTE_FIRST_WINDOW, ROUTE_ITEMS_MAX,
    },
};

/// The queue of the current stream. Dropping it replies UNAVAILABLE to all its items.
#[derive(Debug)]
pub(super) struct RouteQueue {
    batches_max: usize,
    is_open: bool,
    /// The items in flight, by their id on the stream. Declared before `waiting`, so that on drop
    /// these older items get their replies first.
    in_flight: HashMap<u64, ItemInFlight>,
    /// The sum of their weights.
    backlog_in_flight: usize,
    /// The id of the last send that was no backlog.
    last_fresh_id: Option<u64>,
    /// The window: the maximum number of items in flight. Each response of the chat updates it.
    in_flight_max: usize,
    waiting: VecDeque<RouteBatch>,
    backlog: VecDeque<RouteBatch>,
    /// Devices that disconnected before they got their messages, for the next request.
    disconnected: Vec<DeviceRef>,
    /// Connects and disconnects, for the next request.
    connection_changes: Vec<ConnectionChange>,
    /// Direct receipts and their answers, for other gateways.
    relayed: VecDeque<RelayedItem>,
    last_id: u64,
    /// Number of failures on this stream that the gateway has read. Each request contains this
    /// number, so that the chat process knows which sends the gateway wrote before it had read a
    /// failure.
    failures_seen: u64,
    /// The time at which the wait for the next response began: at the last response, or at the
    /// first request after an idle period. `None` while no item is in flight.
    waiting_since: Option<Instant>,
}

#[derive(Debug)]
struct ItemInFlight {
    pending: PendingReply,
    /// 0 unless it is backlog. Then 1 for each message, each KiB of a body and each receipt.
    backlog_weight: usize,
}

impl RouteQueue {
    /// Creates a queue for `batches_max` batches of calm connections, and as many of busy ones. It
    /// refuses batches until `open` is called.
    pub(super) fn new(batches_max: usize) -> Self {
        Self {
            batches_max,
            is_open: false,
            in_flight: HashMap::default(),
            in_flight_max: ROUTE_FIRST_WINDOW,
            backlog_in_flight: 0,
            last_fresh_id: None,
            waiting: VecDeque::new(),
            backlog: VecDeque::new(),
            disconnected: Vec::new(),
            connection_changes: Vec::new(),
            relayed: VecDeque::new(),
            last_id: 0,
            failures_seen: 0,
            waiting_since: None,
        }
    }

    /// Accepts batches from now on.
    pub(super) fn open(&mut self) {
        self.is_open = true;
    }

    /// Closes the queue and returns its contents. The caller drops them after it has released the
    /// queue's lock, because dropping them notifies connections.
    #[must_use]
    pub(super) fn close(&mut self) -> Self {
        let closed = Self::new(self.batches_max);
        std::mem::replace(self, closed)
    }

    /// Appends a batch. If the queue is closed or full, returns the batch with the status for its
    /// items.
    #[allow(clippy::result_large_err, reason = "the batch goes back to its sender")]
    pub(super) fn push(&mut self, batch: RouteBatch) -> Result<(), (ItemStatus, RouteBatch)> {
        if !self.is_open {
            return Err((ItemStatus::Unavailable, batch));
        }
        let queue = if batch.is_backlog() { &mut self.backlog } else { &mut self.waiting };
        if queue.len() >= self.batches_max {
            return Err((ItemStatus::Overloaded, batch));
        }
        queue.push_back(batch);
        Ok(())
    }

    /// Appends an item that gets no reply. Drops it if the queue is closed or full.
    pub(super) fn relay(&mut self, item: RelayedItem) {
        if self.is_open && self.relayed.len() < RELAYED_QUEUED_MAX {
            self.relayed.push_back(item);
        }
    }

    /// Moves `devices` into the report for the next request. Reports get no reply. Returns false if
    /// the queue is closed or still holds the previous report.
    pub(super) fn report_missed_messages(&mut self, devices: &mut Vec<DeviceRef>) -> bool {
        let has_room = self.is_open && self.disconnected.is_empty();
        if has_room {
            self.disconnected = std::mem::take(devices);
        }
        has_room
    }

    /// Like [`Self::report_missed_messages`], for connects and disconnects.
    pub(super) fn report_connection_changes(
        &mut self,
        changes: &mut Vec<ConnectionChange>,
    ) -> bool {
        let has_room = self.is_open && self.connection_changes.is_empty();
        if has_room {
            self.connection_changes = std::mem::take(changes);
        }
        has_room
    }

    /// Matches results with their items. The caller sends the replies after it has released the
    /// queue's lock.
    pub(super) fn complete(&mut self, response: &RouteResponse) -> Vec<(PendingReply, ChatReply)> {
        self.failures_seen = self.failures_seen.max(response.failures);
        self.in_flight_max = match response.in_flight_max {
            0 => usize::MAX,
            window => window as usize,
        };
        let mut replies = Vec::with_capacity(response.results.len());
        for result in &response.results {
            if let Some(ItemInFlight { pending, backlog_weight }) =
                self.in_flight.remove(&result.id)
            {
                self.backlog_in_flight -= backlog_weight;
                let reply = ChatReply {
                    status: result.status(),
                    at_ms: result.at_ms,
                    retry_after_ms: result.retry_after_ms,
                };
                replies.push((pending, reply));
            }
        }
        self.waiting_since = (!self.in_flight.is_empty()).then(Instant::now);
        replies
    }

    /// Returns when the wait for the next response began. `None` while no item is in flight.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.waiting_since
    }

    fn room_in_window(&self) -> usize {
        self.in_flight_max.saturating_sub(self.in_flight.len())
    }

    /// Whether the next batch is backlog. `None` if no batch may leave.
    fn is_backlog_next(&self) -> Option<bool> {
        let is_alone = self.last_fresh_id.is_none_or(|id| self.last_id - id > BACKLOG_ALONE_AFTER);
        let may_leave = !self.backlog.is_empty()
            && (is_alone || self.backlog_in_flight < BACKLOG_IN_FLIGHT_MAX);
        let lacks_share = self.backlog_in_flight <= self.in_flight.len() / BACKLOG_SHARE;
        let is_backlog = may_leave && (self.waiting.is_empty() || lacks_share);
        (self.room_in_window() > 0 && (is_backlog || !self.waiting.is_empty()))
            .then_some(is_backlog)
    }

    fn add(&mut self, request: &mut RouteRequest, batch: RouteBatch, is_backlog: bool) {
        let RouteBatch { from, receipt_to, items } = batch;
        match items {
            RouteItems::Sends(sends) => {
                for (pending, send) in sends {
                    let weight = if is_backlog { 1 + send.body.len() / 1024 } else { 0 };
                    request.sends.push(Send {
                        id: self.register(pending, weight),
                        from: Some(from.clone()),
                        to: Some(DeviceRef { user: send.to_user, device: send.to_device }),
                        message_id: send.message_id,
                        ttl_ms: send.ttl_ms,
                        body: send.body,
                        to_own_devices: send.to_own_devices,
                        device_list_version: send.device_list_version,
                        receipt_to,
                    });
                }
                if !is_backlog {
                    self.last_fresh_id = Some(self.last_id);
                }
            }
            RouteItems::Receipts(pending, batch) => {
                let message_ids = batch.message_ids.iter().map(|id| Bytes::copy_from_slice(id));
                request.receipts.push(Receipts {
                    id: self.register(pending, if is_backlog { message_ids.len() } else { 0 }),
                    by: Some(from),
                    to: Some(DeviceRef { user: batch.to.0, device: batch.to.1 }),
                    state: batch.state.into(),
                    message_ids: message_ids.collect(),
                    at_ms: batch.at_ms,
                });
            }
        }
    }

    /// Adds an item in flight. Returns the id that its reply will have.
    fn register(&mut self, pending: PendingReply, backlog_weight: usize) -> u64 {
        self.last_id += 1;
        self.backlog_in_flight += backlog_weight;
        self.in_flight.insert(self.last_id, ItemInFlight { pending, backlog_weight });
        self.last_id
    }
}

impl RequestQueue for RouteQueue {
    type Request = RouteRequest;

    fn has_request(&self) -> bool {
        let has_report = !self.disconnected.is_empty() || !self.connection_changes.is_empty();
        has_report || self.is_backlog_next().is_some() || !self.relayed.is_empty()
    }

    /// Returns a request with as many waiting batches as fit. The first batch always fits.
    fn next_request(&mut self) -> Option<RouteRequest> {
        if !self.has_request() {
            return None;
        }
        let mut request = RouteRequest {
            failures_seen: self.failures_seen,
            disconnected: std::mem::take(&mut self.disconnected),
            connections: std::mem::take(&mut self.connection_changes),
            relayed: self.relayed.drain(..self.relayed.len().min(ROUTE_ITEMS_MAX)).collect(),
            ..Default::default()
        };
        let items_max = self.room_in_window().min(ROUTE_ITEMS_MAX);
        let (mut items, mut bytes) = (0, 0);
        // Relayed items go first. Each send causes two of them, and they time out if they lag.
        while self.relayed.is_empty()
            && let Some(is_backlog) = self.is_backlog_next()
            && let queue = if is_backlog { &mut self.backlog } else { &mut self.waiting }
            && let Some(next) = queue.pop_front_if(|next| {
                let is_first = items == 0;
                items += next.item_count();
                bytes += next.bytes();
                is_first || (items <= items_max && bytes <= ROUTE_BYTES_MAX)
            })
        {
            self.add(&mut request, next, is_backlog);
            self.waiting_since.get_or_insert_with(Instant::now);
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use std::{ops::Range, sync::Arc};

    use switchboard_api::{device::v1, v1::route_response};

    use super::*;
    use crate::connection::{
        ConnectionEvent, ConnectionHandle, ConnectionTable, ConversationInput,
    };

    fn connection() -> Arc<ConnectionHandle> {
        ConnectionTable::default().register(&DeviceRef { user: "alice".into(), device: 1 }, 1)
    }

    /// Makes a batch of sends to one user. They have these ids, and each has a body of `bytes`
    /// bytes.
    fn batch(connection: &Arc<ConnectionHandle>, ids: Range<u64>, bytes: usize) -> RouteBatch {
        let send = |id| {
            let send = v1::Send { body: vec![0; bytes].into(), ..v1::Send::default() };
            (PendingReply::new(connection.clone(), id), send)
        };
        RouteBatch {
            from: connection.device_ref(),
            receipt_to: None,
            items: RouteItems::Sends(ids.map(send).collect()),
        }
    }

    fn open_queue(batches_max: usize) -> RouteQueue {
        let mut queue = RouteQueue::new(batches_max);
        queue.open();
        queue
    }

    /// Returns the ids of the replies that `connection` has received, in order. Asserts that each
    /// reply has `status`.
    fn replied_ids(connection: &ConnectionHandle, status: ItemStatus) -> Vec<u64> {
        let id_of = |event| match event {
            ConnectionEvent::Input(ConversationInput::ChatReplied { id, reply })
                if reply.status == status =>
            {
                id
            }
            other => panic!("{other:?}"),
        };
        connection.take_events().events.into_iter().map(id_of).collect()
    }

    #[test]
    fn a_full_queue_returns_the_whole_batch() {
        let connection = connection();
        let mut queue = open_queue(2);
        queue.push(batch(&connection, 0..1, 0)).unwrap();
        queue.push(batch(&connection, 1..4, 0)).unwrap();
        let (status, refused) = queue.push(batch(&connection, 4..7, 0)).unwrap_err();
        refused.reply(ChatReply { status, ..ChatReply::UNAVAILABLE });
        assert_eq!(replied_ids(&connection, ItemStatus::Overloaded), [4, 5, 6]);
        let counts: Vec<_> = queue.waiting.iter().map(RouteBatch::item_count).collect();
        assert_eq!(counts, [1, 3]);
        drop(queue.close());
        assert_eq!(replied_ids(&connection, ItemStatus::Unavailable), [0, 1, 2, 3], "lost");
        let (status, _) = queue.push(batch(&connection, 7..8, 0)).unwrap_err();
        assert_eq!(status, ItemStatus::Unavailable, "closed");
    }

    #[test]
    fn sends_wait_for_the_window_of_the_chat_and_direct_receipts_pass_them() {
        let (connection, mut queue) = (connection(), open_queue(10));
        queue.complete(&RouteResponse { in_flight_max: 2, ..RouteResponse::default() });
        (0..5).for_each(|id| queue.push(batch(&connection, id..id + 1, 0)).unwrap());
        let next = |queue: &mut RouteQueue| {
            queue.next_request().map(|it| (it.sends.len(), it.relayed.len()))
        };
        assert_eq!([next(&mut queue), next(&mut queue)], [Some((2, 0)), None]);
        queue.relay(RelayedItem::default());
        assert_eq!(next(&mut queue), Some((0, 1)));
        queue.complete(&RouteResponse::default());
        assert_eq!(next(&mut queue), Some((3, 0)));
    }

    #[test]
    fn a_burst_on_a_new_stream_waits_for_the_first_window_of_the_chat() {
        let connection = connection();
        let mut queue = open_queue(10_000);
        (0..5_000).for_each(|id| queue.push(batch(&connection, id..id + 1, 0)).unwrap());
        let sends = std::iter::from_fn(|| queue.next_request()).flat_map(|it| it.sends);
        assert_eq!(sends.count(), ROUTE_FIRST_WINDOW);
    }

    #[test]
    fn a_fresh_message_passes_a_backlog_and_the_backlog_keeps_a_share() {
        let (busy, calm, mut queue) = (connection(), connection(), open_queue(10_000));
        busy.set_busy(true);
        queue.complete(&RouteResponse::default());
        let count_sends = |queue: &mut RouteQueue| {
            let sends = std::iter::from_fn(|| queue.next_request()).flat_map(|it| it.sends);
            let (fresh, backlog): (Vec<_>, Vec<_>) = sends.partition(|it| it.body.is_empty());
            (fresh.len(), backlog.len())
        };
        queue.push(batch(&calm, 0..1, 0)).unwrap();
        (0..5_000).for_each(|id| queue.push(batch(&busy, id..id + 1, 1)).unwrap());
        assert_eq!(count_sends(&mut queue), (1, BACKLOG_IN_FLIGHT_MAX));
        queue.push(batch(&calm, 0..1, 0)).unwrap();
        assert_eq!(count_sends(&mut queue), (1, 0));
        (0..5_000).for_each(|id| queue.push(batch(&calm, id..id + 1, 0)).unwrap());
        let results = (1..2_000).map(|id| route_response::Result { id, ..Default::default() });
        let results = results.collect();
        queue.complete(&RouteResponse { results, in_flight_max: 80, ..RouteResponse::default() });
        assert_eq!(count_sends(&mut queue), (70, 10));
    }

    #[test]
    fn a_backlog_of_large_messages_has_about_a_mebibyte_in_flight() {
        let (busy, calm, mut queue) = (connection(), connection(), open_queue(1_000));
        busy.set_busy(true);
        queue.push(batch(&calm, 0..1, 0)).unwrap();
        (0..100).for_each(|id| queue.push(batch(&busy, id..id + 1, 63 * 1024)).unwrap());
        let sends = std::iter::from_fn(|| queue.next_request()).flat_map(|it| it.sends);
        assert_eq!(sends.count(), 1 + 16);
    }

    #[test]
    fn a_batch_is_sent_whole_with_the_failures_seen() {
        let response = |results| RouteResponse { results, failures: 7, ..RouteResponse::default() };
        let connection = connection();
        let mut queue = open_queue(2);
        queue.push(batch(&connection, 0..300, 0)).unwrap();
        queue.push(batch(&connection, 300..600, 0)).unwrap();
        for (count, failures) in [(300, 0), (300, 7)] {
            let request = queue.next_request().unwrap();
            assert_eq!((request.sends.len(), request.failures_seen), (count, failures));
            assert!(queue.complete(&response(vec![])).is_empty());
        }
        let results = vec![route_response::Result { id: 600, ..Default::default() }];
        for (pending, reply) in queue.complete(&response(results)) {
            pending.reply(reply);
        }
        drop(queue);
        assert_eq!(connection.take_events().events.len(), 600, "one reply for each");
    }

    #[test]
    fn disconnected_devices_are_reported_without_waiting_for_a_reply() {
        let mut queue = RouteQueue::new(2);
        let bob = DeviceRef { user: "bob".into(), device: 1 };
        let mut devices = vec![bob.clone()];
        assert!(!queue.report_missed_messages(&mut devices), "closed");
        queue.open();
        assert!(queue.report_missed_messages(&mut devices) && devices.is_empty());
        assert_eq!(queue.next_request().unwrap().disconnected, [bob]);
        assert!(queue.waiting_since().is_none() && queue.next_request().is_none());
    }

    #[test]
    fn a_request_is_within_its_bounds_unless_it_is_a_single_batch() {
        let connection = connection();
        let mut queue = open_queue(7);
        for ids in [0..6, 6..9, 9..10, 10..11] {
            queue.push(batch(&connection, ids, ROUTE_BYTES_MAX / 4)).unwrap();
        }
        let half = ROUTE_ITEMS_MAX as u64 / 2;
        for ids in [0..half, 0..half, 0..1] {
            queue.push(batch(&connection, ids, 0)).unwrap();
        }
        let requests = std::iter::from_fn(|| queue.next_request());
        let counts: Vec<_> = requests.map(|request| request.sends.len()).collect();
        assert_eq!(counts, [6, 4, 1 + ROUTE_ITEMS_MAX / 2, ROUTE_ITEMS_MAX / 2 + 1]);
    }
}
