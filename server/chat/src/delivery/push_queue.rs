//! Queues the pushes for one gateway. Does no I/O.

use std::collections::{HashSet, VecDeque};

use switchboard_api::v1::{DeliverRequest, RelayedItem, deliver_request::Push};
use switchboard_transport::RequestQueue;

use crate::limits::{
    DELIVER_BYTES_MAX, DELIVER_PUSHES_MAX, DELIVER_REQUESTS_IN_FLIGHT_MAX, GATEWAY_BYTES_MAX,
    GATEWAY_PUSHES_MAX,
};

/// Invariant: `bytes` is the size of the message bodies in `waiting`. The size and the number of
/// the waiting pushes are within the limits.
#[derive(Debug, Default)]
pub(super) struct PushQueue {
    waiting: VecDeque<Push>,
    bytes: usize,
    /// Direct receipts and their answers. Their number has the same limit as that of the pushes.
    relayed: VecDeque<RelayedItem>,
    /// The ids of the unanswered requests.
    in_flight: HashSet<u64>,
    last_id: u64,
    is_closed: bool,
}

impl PushQueue {
    /// Adds the first pushes, and returns how many a full or closed queue has no room for.
    pub(super) fn push_all(&mut self, mut pushes: Vec<Push>) -> usize {
        let room = if self.is_closed { 0 } else { GATEWAY_PUSHES_MAX - self.waiting.len() };
        let mut fitting = 0;
        for bytes in pushes.iter().take(room).map(body_bytes) {
            if self.bytes + bytes > GATEWAY_BYTES_MAX {
                break;
            }
            self.bytes += bytes;
            fitting += 1;
        }
        let dropped = pushes.len() - fitting;
        pushes.truncate(fitting);
        append(&mut self.waiting, pushes);
        dropped
    }

    /// Adds direct receipts and their answers. Drops what a full or closed queue has no room for: the
    /// receipt is then stored after a timeout.
    pub(super) fn relay_all(&mut self, mut items: Vec<RelayedItem>) {
        items.truncate(if self.is_closed { 0 } else { GATEWAY_PUSHES_MAX - self.relayed.len() });
        append(&mut self.relayed, items);
    }

    /// Notes that the gateway has answered a request.
    pub(super) fn complete(&mut self, id: u64) {
        self.in_flight.remove(&id);
    }

    /// Removes all in-flight requests after the stream has broken, because they will never be
    /// answered. Unsent pushes stay in the queue.
    pub(super) fn forget_in_flight(&mut self) {
        self.in_flight.clear();
    }

    /// Empties the queue and refuses further pushes, because the gateway has ended. Returns how
    /// many pushes were dropped.
    pub(super) fn close(&mut self) -> usize {
        let dropped = self.waiting.len();
        *self = Self { is_closed: true, ..Self::default() };
        dropped
    }
}

impl RequestQueue for PushQueue {
    type Request = DeliverRequest;

    fn has_request(&self) -> bool {
        let has_items = !self.waiting.is_empty() || !self.relayed.is_empty();
        has_items && self.in_flight.len() < DELIVER_REQUESTS_IN_FLIGHT_MAX
    }

    fn next_request(&mut self) -> Option<DeliverRequest> {
        if !self.has_request() {
            return None;
        }
        let mut count = 0;
        let mut bytes = 0;
        while count < self.waiting.len().min(DELIVER_PUSHES_MAX) && bytes < DELIVER_BYTES_MAX {
            bytes += body_bytes(&self.waiting[count]);
            count += 1;
        }
        let pushes = take_first(&mut self.waiting, count);
        self.bytes -= bytes;
        self.last_id += 1;
        self.in_flight.insert(self.last_id);
        let relayed = take_first(&mut self.relayed, DELIVER_PUSHES_MAX);
        Some(DeliverRequest { id: self.last_id, pushes, relayed, ..DeliverRequest::default() })
    }
}

/// An empty queue takes over the list, so that no item is copied.
fn append<T>(queue: &mut VecDeque<T>, items: Vec<T>) {
    if queue.is_empty() {
        *queue = items.into();
    } else {
        queue.extend(items);
    }
}

/// Takes up to `count` items. If those are all, no item is copied.
fn take_first<T>(queue: &mut VecDeque<T>, count: usize) -> Vec<T> {
    if count >= queue.len() { std::mem::take(queue).into() } else { queue.drain(..count).collect() }
}

fn body_bytes(push: &Push) -> usize {
    push.message.as_ref().map_or(0, |message| message.body.len())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use switchboard_api::v1::Message;

    use super::*;

    impl PushQueue {
        /// Returns false if the push was dropped.
        fn push(&mut self, push: Push) -> bool {
            self.push_all(vec![push]) == 0
        }
    }

    fn push(n: u64, bytes: usize) -> Push {
        let body = Bytes::from(vec![0; bytes]);
        let message = Some(Message { seq: n, body, ..Message::default() });
        Push { connection_id: n, message, ..Push::default() }
    }

    #[test]
    fn pushes_go_out_in_order_and_in_bounded_requests() {
        let mut queue = PushQueue::default();
        let count = 3 * DELIVER_PUSHES_MAX as u64;
        for n in 0..count {
            assert!(queue.push(push(n, 1)));
        }
        let mut next = 0;
        while let Some(request) = queue.next_request() {
            assert!(request.pushes.len() <= DELIVER_PUSHES_MAX);
            for push in request.pushes {
                assert_eq!(push.connection_id, next);
                next += 1;
            }
        }
        assert_eq!((next, queue.bytes), (count, 0));
    }

    #[test]
    fn a_full_queue_drops_and_never_grows() {
        let mut queue = PushQueue::default();
        let pushes = 0..GATEWAY_PUSHES_MAX as u64 + 10;
        let taken = pushes.filter(|n| queue.push(push(*n, 0))).count();
        assert_eq!(taken, GATEWAY_PUSHES_MAX);
        assert_eq!(queue.close(), GATEWAY_PUSHES_MAX);
        assert!(!queue.push(push(0, 0)), "closed");
        let mut queue = PushQueue::default();
        let large = 64 * 1024;
        let taken = (0..1000).filter(|n| queue.push(push(*n, large))).count();
        assert_eq!(taken, GATEWAY_BYTES_MAX / large);
        let request = queue.next_request().unwrap();
        assert_eq!(request.pushes.len(), DELIVER_BYTES_MAX / large);
    }

    #[test]
    fn pushes_collect_while_a_gateway_is_slow() {
        let mut queue = PushQueue::default();
        let mut last = 0;
        for n in 0..DELIVER_REQUESTS_IN_FLIGHT_MAX as u64 {
            queue.push(push(n, 0));
            last = queue.next_request().unwrap().id;
        }
        queue.push(push(1000, 0));
        queue.push(push(1001, 0));
        assert!(queue.next_request().is_none());
        queue.complete(last);
        assert_eq!(queue.next_request().unwrap().pushes.len(), 2);
        queue.push(push(1002, 0));
        queue.forget_in_flight();
        assert_eq!(queue.next_request().unwrap().pushes.len(), 1);
    }
}
