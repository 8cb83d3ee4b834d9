//! Queues the pushes for one gateway, and tracks which devices they are for. Does no I/O.
//!
//! If a device disconnects before it has acknowledged a pushed message, its gateway reports the
//! device, so that it can be woken up. A gateway that is killed cannot report devices. So the queue
//! remembers for a while which devices got a push, and returns these devices when the gateway has
//! ended.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use switchboard_api::{
    silent_message::wakes_device,
    v1::{
        DeliverRequest, DeliverResponse, DeviceRef, ItemStatus, RelayedItem, deliver_request::Push,
    },
};
use switchboard_transport::RequestQueue;
use tokio::time::Instant;

use crate::limits::{
    DELIVER_BYTES_MAX, DELIVER_PUSHES_MAX, DELIVER_REQUESTS_IN_FLIGHT_MAX, GATEWAY_BYTES_MAX,
    GATEWAY_PUSHES_MAX, PUSHED_DEVICES_MAX,
};

/// How long a chat process remembers the devices for which a gateway has accepted pushes. If the
/// gateway ends within this time, these devices are woken up. Older pushes need not be remembered,
/// because a running gateway reports a dead connection within about a minute.
const PUSHED_DEVICES_AGE_MAX: Duration = Duration::from_secs(120);

/// Invariant: `bytes` is the size of the message bodies in `waiting`. The size and the number of
/// the waiting pushes are within the limits.
#[derive(Debug, Default)]
pub(super) struct PushQueue {
    waiting: VecDeque<Push>,
    bytes: usize,
    /// Direct receipts and their answers. Their number has the same limit as that of the pushes.
    relayed: VecDeque<RelayedItem>,
    /// Whether the queue records the devices of pushes. It does so only if wake-ups are configured.
    tracks_devices: bool,
    /// The unanswered requests by id, each with the devices of its pushes. `None` stands for a push
    /// that wakes up no device, such as a receipt. The lists are empty if `tracks_devices` is
    /// false.
    in_flight: HashMap<u64, Vec<Option<DeviceRef>>>,
    /// The devices for which the gateway has accepted a message, and the time of acceptance. The
    /// oldest come first.
    pushed: VecDeque<(Instant, DeviceRef)>,
    last_id: u64,
    is_closed: bool,
}

impl PushQueue {
    pub(super) fn new(tracks_devices: bool) -> Self {
        Self { tracks_devices, ..Self::default() }
    }

    /// Adds the first pushes, and returns those that a full or closed queue has no room for.
    pub(super) fn push_all(&mut self, mut pushes: Vec<Push>) -> Vec<Push> {
        let room = if self.is_closed { 0 } else { GATEWAY_PUSHES_MAX - self.waiting.len() };
        let mut fitting = 0;
        for bytes in pushes.iter().take(room).map(body_bytes) {
            if self.bytes + bytes > GATEWAY_BYTES_MAX {
                break;
            }
            self.bytes += bytes;
            fitting += 1;
        }
        let dropped = pushes.split_off(fitting);
        append(&mut self.waiting, pushes);
        dropped
    }

    /// Adds direct receipts and their answers. Drops what a full or closed queue has no room for: the
    /// receipt is then stored after a timeout.
    pub(super) fn relay_all(&mut self, mut items: Vec<RelayedItem>) {
        items.truncate(if self.is_closed { 0 } else { GATEWAY_PUSHES_MAX - self.relayed.len() });
        append(&mut self.relayed, items);
    }

    /// Handles the gateway's response to a request. Returns the devices whose push failed because
    /// they were not connected.
    pub(super) fn complete(&mut self, response: &DeliverResponse, now: Instant) -> Vec<DeviceRef> {
        let devices = self.in_flight.remove(&response.id).unwrap_or_default();
        let mut disconnected = Vec::new();
        for (device, status) in devices.into_iter().zip(response.statuses()) {
            match device {
                Some(device) if status == ItemStatus::Fenced => disconnected.push(device),
                Some(device) => self.pushed.push_back((now, device)),
                None => {}
            }
        }
        let excess = self.pushed.len().saturating_sub(PUSHED_DEVICES_MAX);
        self.pushed.drain(..excess);
        let is_old = |(at, _): &mut (Instant, DeviceRef)| *at + PUSHED_DEVICES_AGE_MAX < now;
        while self.pushed.pop_front_if(is_old).is_some() {}
        disconnected
    }

    /// Removes all in-flight requests after the stream has broken, because they will never be
    /// answered. Returns the devices that they were for. Unsent pushes stay in the queue.
    pub(super) fn take_in_flight(&mut self) -> Vec<DeviceRef> {
        self.in_flight.drain().flat_map(|(_, devices)| devices.into_iter().flatten()).collect()
    }

    /// Empties the queue and refuses further pushes, because the gateway has ended. Returns how
    /// many pushes were dropped, and the devices that may have missed a message.
    pub(super) fn close(&mut self) -> (usize, Vec<DeviceRef>) {
        self.is_closed = true;
        self.bytes = 0;
        self.relayed.clear();
        let dropped = std::mem::take(&mut self.waiting);
        let mut devices = self.take_in_flight();
        if self.tracks_devices {
            devices.extend(dropped.iter().filter_map(device_to_wake_up));
        }
        devices.extend(std::mem::take(&mut self.pushed).into_iter().map(|(_, device)| device));
        (dropped.len(), devices)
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
        let tracked = if self.tracks_devices { &pushes[..] } else { &[] };
        self.in_flight.insert(self.last_id, tracked.iter().map(device_to_wake_up).collect());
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

/// Returns the device that must be woken up if this push is not delivered. `None` if the message wakes
/// no device.
pub(super) fn device_to_wake_up(push: &Push) -> Option<DeviceRef> {
    let device = push.device.as_ref()?;
    let message = push.message.as_ref()?;
    wakes_device(message, &device.user).then(|| device.clone())
}

fn body_bytes(push: &Push) -> usize {
    push.message.as_ref().map_or(0, |message| message.body.len())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use switchboard_api::v1::{Message, message::Kind};

    use super::*;

    impl PushQueue {
        /// Returns the push if it was dropped.
        fn push(&mut self, push: Push) -> Option<Push> {
            self.push_all(vec![push]).pop()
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
            assert!(queue.push(push(n, 1)).is_none());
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
        let taken = pushes.filter(|n| queue.push(push(*n, 0)).is_none()).count();
        assert_eq!(taken, GATEWAY_PUSHES_MAX);
        assert_eq!(queue.close(), (GATEWAY_PUSHES_MAX, Vec::new()));
        assert!(queue.push(push(0, 0)).is_some(), "closed");
        let mut queue = PushQueue::default();
        let large = 64 * 1024;
        let taken = (0..1000).filter(|n| queue.push(push(*n, large)).is_none()).count();
        assert_eq!(taken, GATEWAY_BYTES_MAX / large);
        let request = queue.next_request().unwrap();
        assert_eq!(request.pushes.len(), DELIVER_BYTES_MAX / large);
    }

    #[test]
    fn a_disconnected_device_is_reported_for_content_but_not_for_receipts() {
        let to = |device, kind: Kind| {
            let message = Some(Message { kind: kind.into(), ..Message::default() });
            let device = Some(DeviceRef { user: Bytes::from_static(b"bob"), device });
            Push { device, message, ..Push::default() }
        };
        let mut queue = PushQueue::new(true);
        for (device, kind) in [(1, Kind::Content), (2, Kind::Content), (3, Kind::Receipt)] {
            queue.push(to(device, kind));
        }
        let id = queue.next_request().unwrap().id;
        let statuses = [ItemStatus::Ok, ItemStatus::Fenced, ItemStatus::Fenced];
        let response = DeliverResponse { id, statuses: statuses.map(Into::into).to_vec() };
        let numbers = |devices: Vec<DeviceRef>| -> Vec<u32> {
            devices.iter().map(|device| device.device).collect()
        };
        let now = Instant::now();
        assert_eq!(numbers(queue.complete(&response, now)), [2]);
        assert!(queue.complete(&response, now).is_empty());
        // When the gateway ends, one push is not answered yet, and another one is not sent yet.
        queue.push(to(4, Kind::Content));
        queue.next_request().unwrap();
        queue.push(to(5, Kind::Content));
        assert_eq!(numbers(queue.close().1), [4, 5, 1]);
    }

    #[test]
    fn devices_that_got_a_push_long_ago_are_forgotten() {
        let mut queue = PushQueue::new(true);
        let start = Instant::now();
        for (n, seconds) in [(1, 0), (2, 100), (3, 200)] {
            let device = DeviceRef { user: Bytes::from_static(b"bob"), device: n };
            queue.push(Push { device: Some(device), ..push(1, 0) });
            let id = queue.next_request().unwrap().id;
            let response = DeliverResponse { id, statuses: vec![ItemStatus::Ok.into()] };
            queue.complete(&response, start + std::time::Duration::from_secs(seconds));
        }
        assert_eq!(queue.close().1.len(), 2);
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
        queue.complete(&DeliverResponse { id: last, statuses: Vec::new() }, Instant::now());
        assert_eq!(queue.next_request().unwrap().pushes.len(), 2);
        queue.push(push(1002, 0));
        queue.take_in_flight();
        assert_eq!(queue.next_request().unwrap().pushes.len(), 1);
    }
}
