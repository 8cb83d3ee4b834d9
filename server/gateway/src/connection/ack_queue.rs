//! A pure state machine that removes messages from the mailbox at the store after the device has
//! acknowledged them. An *ack* is the request that removes them.
//!
//! ```text
//!   acknowledged ─▶ [ awaiting receipt ] ─▶ [ ready ] ─▶ [ in flight ] ─▶ removed
//!        └─────────── needs no receipt ──────────────▶──┘
//! ```
//! No receipt is sent for a receipt, or for a copy of a message from the user's other devices.
//!
//! Invariants:
//! - A message is acknowledged at the store only after its *delivered* receipt is durable or
//!   refused permanently. A crash between these two steps repeats the delivery, but never loses the
//!   receipt.
//! - The `up_to_seq` of an ack covers only messages that the device has acknowledged and that do
//!   not wait for a receipt.

use std::{
    collections::{BTreeSet, HashMap},
    time::Instant,
};

use switchboard_api::{
    limits::{ACK_SEQS_MAX, RECEIPT_IDS_MAX},
    v1::{DeviceRef, ItemStatus, ack_request, message::Kind},
};

use super::mailbox::DeliveredMessage;
use crate::{
    limits::{MAILBOX_ACKS_PENDING_MAX, RETRY_MAX, RETRY_MIN},
    seeded_backoff::SeededBackoff,
};

/// Receipts for one sending device, and the seqs of the messages that they confirm. These messages
/// are removed from the mailbox after the receipts are durable.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DueReceipts {
    pub(crate) to: DeviceRef,
    pub(crate) message_ids: Vec<[u8; 16]>,
    pub(crate) seqs: Vec<u64>,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct AckQueue {
    device: DeviceRef,
    epoch: u64,
    awaiting_receipt: BTreeSet<u64>,
    ready: BTreeSet<u64>,
    /// The id of the ack request in flight, and the seqs that it covers.
    in_flight: Option<(u64, Vec<u64>)>,
    last_ack_id: u64,
    retry_at: Option<Instant>,
    retry_backoff: SeededBackoff,
}

impl AckQueue {
    pub(crate) fn new(device: DeviceRef, epoch: u64, seed: u64) -> Self {
        Self {
            device,
            epoch,
            awaiting_receipt: BTreeSet::new(),
            ready: BTreeSet::new(),
            in_flight: None,
            last_ack_id: 0,
            retry_at: None,
            retry_backoff: SeededBackoff::new(RETRY_MIN, RETRY_MAX, seed),
        }
    }

    /// Recreates the empty queue of an idle connection. Ack ids continue after `last_ack_id`.
    pub(crate) fn resume(device: DeviceRef, epoch: u64, last_ack_id: u64, seed: u64) -> Self {
        Self { last_ack_id, ..Self::new(device, epoch, seed) }
    }

    pub(crate) fn last_ack_id(&self) -> u64 {
        self.last_ack_id
    }

    /// The device that owns the mailbox.
    pub(crate) fn device(&self) -> &DeviceRef {
        &self.device
    }

    /// How many more messages the queue can take.
    pub(crate) fn free_capacity(&self) -> usize {
        MAILBOX_ACKS_PENDING_MAX.saturating_sub(self.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        let in_flight = self.in_flight.as_ref().map_or(0, |(_, seqs)| seqs.len());
        self.awaiting_receipt.len() + self.ready.len() + in_flight
    }

    /// Adds messages that the device acknowledged. Returns the receipts that must be durable before
    /// the messages are removed.
    pub(crate) fn push(&mut self, messages: Vec<DeliveredMessage>) -> Vec<DueReceipts> {
        let mut by_sender: HashMap<(bytes::Bytes, u32), DueReceipts> = HashMap::new();
        let mut receipts = Vec::new();
        for message in messages {
            if message.kind == Kind::Receipt || message.is_own_copy(&self.device.user) {
                self.ready.insert(message.seq);
                continue;
            }
            self.awaiting_receipt.insert(message.seq);
            let sender = (message.from.user.clone(), message.from.device);
            let due = by_sender.entry(sender.clone()).or_insert_with(|| DueReceipts {
                to: message.from,
                message_ids: Vec::new(),
                seqs: Vec::new(),
            });
            due.message_ids.push(message.message_id);
            due.seqs.push(message.seq);
            if due.seqs.len() >= RECEIPT_IDS_MAX {
                receipts.extend(by_sender.remove(&sender));
            }
        }
        receipts.extend(by_sender.into_values());
        // The order of a hash map differs between runs, but tests need a fixed order.
        receipts.sort_by_key(|due| due.seqs.first().copied());
        receipts
    }

    /// Marks the messages `seqs` as ready for removal. Call this when their receipts are durable or
    /// refused permanently.
    pub(crate) fn complete_receipts(&mut self, seqs: &[u64]) {
        for seq in seqs {
            if self.awaiting_receipt.remove(seq) {
                self.ready.insert(*seq);
            }
        }
    }

    /// Returns the next ack request and its id, if one is due. `lowest_unacked` is the lowest seq
    /// that was written to the device and not acknowledged by it.
    pub(crate) fn next_ack(
        &mut self,
        lowest_unacked: Option<u64>,
        now: Instant,
    ) -> Option<(u64, ack_request::Item)> {
        if self.in_flight.is_some()
            || self.ready.is_empty()
            || self.retry_at.is_some_and(|at| now < at)
        {
            return None;
        }
        self.retry_at = None;
        let lowest_awaiting = self.awaiting_receipt.first().copied();
        let barrier = [lowest_unacked, lowest_awaiting].into_iter().flatten().min();
        let below_barrier = ..barrier.unwrap_or(u64::MAX);
        let up_to_seq = self.ready.range(below_barrier).next_back().copied().unwrap_or(0);
        let above = up_to_seq.saturating_add(1)..;
        let seqs: Vec<u64> = self.ready.range(above).copied().take(ACK_SEQS_MAX).collect();
        let last = seqs.last().copied().unwrap_or(up_to_seq);
        let remaining = self.ready.split_off(&last.saturating_add(1));
        let covered = std::mem::replace(&mut self.ready, remaining).into_iter().collect();
        self.last_ack_id += 1;
        self.in_flight = Some((self.last_ack_id, covered));
        let device = Some(self.device.clone());
        Some((self.last_ack_id, ack_request::Item { device, epoch: self.epoch, up_to_seq, seqs }))
    }

    /// Handles the store's answer to an ack. Returns true if the session is fenced, because the
    /// device has claimed a newer one.
    #[must_use]
    pub(crate) fn handle_status(&mut self, ack_id: u64, status: ItemStatus, now: Instant) -> bool {
        let Some((_, seqs)) = self.in_flight.take_if(|(id, _)| *id == ack_id) else {
            return false;
        };
        match status {
            ItemStatus::Fenced => return true,
            ItemStatus::Overloaded | ItemStatus::Unavailable => {
                self.ready.extend(seqs);
                self.retry_at = Some(now + self.retry_backoff.next(RETRY_MIN));
            }
            // Any other status is final: a retry would get the same status.
            _ => self.retry_backoff.reset(),
        }
        false
    }

    /// The time at which the next retry is due.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.retry_at.filter(|_| self.in_flight.is_none() && !self.ready.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn bobs_queue() -> AckQueue {
        AckQueue::new(DeviceRef { user: "bob".into(), device: 1 }, 7, 1)
    }

    fn message(seq: u64, kind: Kind, from: &'static str) -> DeliveredMessage {
        let from = DeviceRef { user: from.into(), device: 1 };
        DeliveredMessage { seq, kind, from, message_id: [u8::try_from(seq).unwrap(); 16] }
    }

    /// The id, `up_to_seq` and `seqs` of the next ack.
    fn next_ack(queue: &mut AckQueue, lowest_unacked: Option<u64>) -> Option<(u64, u64, Vec<u64>)> {
        let (id, item) = queue.next_ack(lowest_unacked, Instant::now())?;
        assert_eq!(item.epoch, 7);
        Some((id, item.up_to_seq, item.seqs))
    }

    #[test]
    fn a_message_is_acknowledged_only_after_its_receipt() {
        let mut queue = bobs_queue();
        let receipts = queue.push(vec![
            message(10, Kind::Content, "alice"),
            message(20, Kind::Content, "carol"),
            message(30, Kind::Content, "alice"),
        ]);
        assert_eq!(receipts.len(), 2);
        assert_eq!(receipts[0].seqs, [10, 30]);
        assert_eq!(receipts[1].seqs, [20]);
        assert_eq!(next_ack(&mut queue, None), None);
        queue.complete_receipts(&[10, 30]);
        assert_eq!(next_ack(&mut queue, None), Some((1, 10, vec![30])));
        assert_eq!(next_ack(&mut queue, None), None);
        assert!(!queue.handle_status(1, ItemStatus::Ok, Instant::now()));
        queue.complete_receipts(&[20]);
        assert_eq!(next_ack(&mut queue, None), Some((2, 20, vec![])));
        assert!(!queue.handle_status(2, ItemStatus::Ok, Instant::now()));
        assert!(queue.is_empty());
    }

    #[test]
    fn a_receipt_needs_no_receipt() {
        let mut queue = bobs_queue();
        assert_eq!(queue.push(vec![message(10, Kind::Receipt, "alice")]), []);
        assert_eq!(next_ack(&mut queue, Some(5)), Some((1, 0, vec![10])));
    }

    #[test]
    fn an_own_copy_needs_no_receipt() {
        let mut queue = bobs_queue();
        let copy = |from: &'static str| {
            let from = DeviceRef { user: from.into(), device: 2 };
            DeliveredMessage { seq: 10, kind: Kind::Content, from, message_id: [0xf0; 16] }
        };
        assert_eq!(queue.push(vec![copy("bob")]), []);
        assert_eq!(queue.push(vec![copy("alice")]).len(), 1, "only the id looks like a copy");
    }

    #[test]
    fn an_ack_never_covers_a_message_that_the_device_has_not_acknowledged() {
        let mut queue = bobs_queue();
        queue.push(vec![message(10, Kind::Receipt, "alice"), message(30, Kind::Receipt, "alice")]);
        assert_eq!(next_ack(&mut queue, Some(20)), Some((1, 10, vec![30])));
    }

    #[test]
    fn an_unanswered_ack_is_repeated_and_a_fenced_one_is_reported() {
        let now = Instant::now();
        let mut queue = bobs_queue();
        queue.push(vec![message(10, Kind::Receipt, "alice")]);
        assert!(queue.next_ack(None, now).is_some());
        assert!(!queue.handle_status(1, ItemStatus::Unavailable, now));
        assert!(queue.next_ack(None, now).is_none());
        let retry_at = queue.wake_at().unwrap();
        assert!(retry_at > now && retry_at <= now + Duration::from_secs(1));
        assert!(queue.next_ack(None, retry_at).is_some());
        assert!(
            !queue.handle_status(1, ItemStatus::Fenced, retry_at),
            "an answer to the first ack"
        );
        assert!(queue.handle_status(2, ItemStatus::Fenced, retry_at));
    }
}
