//! A pure state machine that removes messages from the mailbox at the store after the device has
//! acknowledged them. An *ack* is the request that removes them.
//!
//! ```text
//!   acknowledged ─▶ [ awaiting receipt ] ─▶ [ ready ] ─▶ [ in flight ] ─▶ removed
//!        └─────────── needs no receipt ──────────────▶──┘
//! ```
//! No receipt is sent for a receipt, for a copy of a message from the user's other devices, or for
//! a message that the device cannot show.
//!
//! Each ack is a replicated write, so ready messages wait for a short time and then share one ack.
//! If the session ends without its last ack, the device gets these messages again and ignores them.
//! Only a few small messages wait, so that they do not fill the mailbox of a device that keeps up.
//!
//! Invariants:
//! - A message is acknowledged at the store only after its *delivered* receipt is durable,
//!   refused permanently, or acknowledged by the sender's device. A crash between these two steps
//!   repeats the delivery, but never loses the receipt.
//! - The `up_to_seq` of an ack covers only messages that the device has acknowledged and that do
//!   not wait for a receipt.

use std::time::{Duration, Instant};

use smallvec::SmallVec;
use switchboard_api::{
    limits::ACK_SEQS_MAX,
    v1::{ItemStatus, ack_request, message::Kind},
};

use super::{device_name::DeviceName, mailbox::DeliveredMessage};
use crate::{
    limits::{
        ACK_BATCH_MESSAGES, ACK_WAITING_BODY_BYTES_MAX, MAILBOX_ACKS_PENDING_MAX, RETRY_MAX,
        RETRY_MIN,
    },
    seeded_backoff::SeededBackoff,
};

/// Seqs in ascending order. There are usually few, and a new one is usually the highest.
#[derive(Debug, Default)]
struct SeqSet(SmallVec<[u64; ACK_BATCH_MESSAGES]>);

impl SeqSet {
    fn insert(&mut self, seq: u64) {
        if let Err(index) = self.0.binary_search(&seq) {
            self.0.insert(index, seq);
        }
    }

    fn insert_all(&mut self, other: &Self) {
        for seq in other.iter() {
            self.insert(*seq);
        }
    }

    /// Returns false if the set did not have `seq`.
    fn remove(&mut self, seq: u64) -> bool {
        let Ok(index) = self.0.binary_search(&seq) else { return false };
        self.0.remove(index);
        true
    }

    fn take_lowest(&mut self, count: usize) -> Self {
        Self(self.0.drain(..count).collect())
    }
}

impl std::ops::Deref for SeqSet {
    type Target = [u64];

    fn deref(&self) -> &[u64] {
        &self.0
    }
}

#[derive(Debug)]
pub(crate) struct AckQueue {
    device: DeviceName,
    epoch: u64,
    awaiting_receipt: SeqSet,
    ready: SeqSet,
    /// The id of the ack request in flight, and the seqs that it covers.
    in_flight: Option<(u64, SeqSet)>,
    last_ack_id: u64,
    /// Whether the store may delay the last ack.
    may_last_ack_wait: bool,
    /// The time at which the messages in `ready` stop waiting for others.
    due_at: Option<Instant>,
    /// Whether a large message was added since the queue was last empty.
    has_large_message: bool,
    retry_at: Option<Instant>,
    retry_backoff: SeededBackoff,
}

impl AckQueue {
    pub(crate) fn new(device: DeviceName, epoch: u64, seed: u64) -> Self {
        Self {
            device,
            epoch,
            awaiting_receipt: SeqSet::default(),
            ready: SeqSet::default(),
            in_flight: None,
            last_ack_id: 0,
            may_last_ack_wait: false,
            due_at: None,
            has_large_message: false,
            retry_at: None,
            retry_backoff: SeededBackoff::new(RETRY_MIN, RETRY_MAX, seed),
        }
    }

    /// Recreates the empty queue of an idle connection. Ack ids continue after `last_ack_id`.
    pub(crate) fn resume(device: DeviceName, epoch: u64, last_ack_id: u64, seed: u64) -> Self {
        Self { last_ack_id, ..Self::new(device, epoch, seed) }
    }

    pub(crate) fn last_ack_id(&self) -> u64 {
        self.last_ack_id
    }

    pub(crate) fn may_last_ack_wait(&self) -> bool {
        self.may_last_ack_wait
    }

    /// The device that owns the mailbox.
    pub(crate) fn device(&self) -> &DeviceName {
        &self.device
    }

    /// How many more messages the queue can take, if `exempt` of its messages do not count.
    pub(crate) fn free_capacity(&self, exempt: usize) -> usize {
        (MAILBOX_ACKS_PENDING_MAX + exempt).saturating_sub(self.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        let in_flight = self.in_flight.as_ref().map_or(0, |(_, seqs)| seqs.len());
        self.awaiting_receipt.len() + self.ready.len() + in_flight
    }

    /// Adds a message that the device acknowledged. Returns true if it needs a receipt before it is
    /// removed.
    pub(crate) fn push(&mut self, message: &DeliveredMessage) -> bool {
        if message.body_len > ACK_WAITING_BODY_BYTES_MAX {
            self.has_large_message = true;
        } else if self.is_empty() {
            self.has_large_message = false;
        }
        let needs_receipt = message.kind != Kind::Receipt
            && !message.is_unreadable
            && !message.is_own_copy(self.device.user());
        let stage = if needs_receipt { &mut self.awaiting_receipt } else { &mut self.ready };
        stage.insert(message.seq);
        needs_receipt
    }

    /// Marks the messages `seqs` as ready for removal. Call this when their receipts are durable,
    /// refused permanently, or acknowledged by the sender's device.
    pub(crate) fn complete_receipts(&mut self, seqs: &[u64]) {
        for seq in seqs {
            if self.awaiting_receipt.remove(*seq) {
                self.ready.insert(*seq);
            }
        }
    }

    /// Returns the next ack request and its id, if one is due. `lowest_unacked` is the lowest seq
    /// that was written to the device and not acknowledged by it. Ready messages wait for
    /// `delay`, unless they are many or large.
    pub(crate) fn next_ack(
        &mut self,
        lowest_unacked: Option<u64>,
        delay: Duration,
        now: Instant,
    ) -> Option<(u64, ack_request::Item)> {
        let may_wait =
            !delay.is_zero() && self.ready.len() < ACK_BATCH_MESSAGES && !self.has_large_message;
        // The store may be delaying the ack in flight. An urgent ack includes its seqs, and does
        // not wait for its answer.
        if self.may_last_ack_wait
            && !may_wait
            && let Some((_, seqs)) = self.in_flight.take()
        {
            self.ready.insert_all(&seqs);
        }
        if self.in_flight.is_some()
            || self.ready.is_empty()
            || self.retry_at.is_some_and(|at| now < at)
        {
            return None;
        }
        let due_at = self.due_at.map_or(now + delay, |at| at.min(now + delay));
        let is_retry = self.retry_at.take().is_some();
        if !is_retry && may_wait && now < due_at {
            self.due_at = Some(due_at);
            return None;
        }
        self.due_at = None;
        let lowest_awaiting = self.awaiting_receipt.first().copied();
        let barrier = [lowest_unacked, lowest_awaiting].into_iter().flatten().min();
        let below_barrier = self.ready.partition_point(|seq| *seq < barrier.unwrap_or(u64::MAX));
        let covered = self.ready.take_lowest(self.ready.len().min(below_barrier + ACK_SEQS_MAX));
        let (below, above) = covered.split_at(below_barrier);
        let up_to_seq = below.last().copied().unwrap_or(0);
        let seqs = above.to_vec();
        self.last_ack_id += 1;
        self.may_last_ack_wait = may_wait && !is_retry;
        self.in_flight = Some((self.last_ack_id, covered));
        let device = Some(self.device.to_ref());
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
                self.ready.insert_all(&seqs);
                self.retry_at = Some(now + self.retry_backoff.next(RETRY_MIN));
            }
            // Any other status is final: a retry would get the same status.
            _ => self.retry_backoff.reset(),
        }
        false
    }

    /// The time at which the next ack is due.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        if self.in_flight.is_some() || self.ready.is_empty() {
            return None;
        }
        self.retry_at.or(self.due_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_millis(250);

    fn bobs_queue() -> AckQueue {
        AckQueue::new(DeviceName::new(b"bob", 1), 7, 1)
    }

    fn message(seq: u64, kind: Kind, from: &'static str) -> DeliveredMessage {
        let from = DeviceName::new(from.as_bytes(), 1);
        DeliveredMessage {
            seq,
            kind,
            from,
            message_id: [u8::try_from(seq).unwrap(); 16],
            body_len: 1,
            receipt_to: None,
            is_unreadable: false,
        }
    }

    /// The id, `up_to_seq` and `seqs` of the next ack.
    fn next_ack(queue: &mut AckQueue, lowest_unacked: Option<u64>) -> Option<(u64, u64, Vec<u64>)> {
        let (id, item) = queue.next_ack(lowest_unacked, Duration::ZERO, Instant::now())?;
        assert_eq!(item.epoch, 7);
        Some((id, item.up_to_seq, item.seqs))
    }

    #[test]
    fn a_message_is_acknowledged_only_after_its_receipt() {
        let mut queue = bobs_queue();
        for seq in [10, 20, 30] {
            assert!(queue.push(&message(seq, Kind::Content, "alice")));
        }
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
        assert!(!queue.push(&message(10, Kind::Receipt, "alice")));
        assert_eq!(next_ack(&mut queue, Some(5)), Some((1, 0, vec![10])));
    }

    #[test]
    fn an_unreadable_message_is_removed_without_a_receipt() {
        let mut queue = bobs_queue();
        let unreadable =
            DeliveredMessage { is_unreadable: true, ..message(10, Kind::Content, "al") };
        assert!(!queue.push(&unreadable));
        assert_eq!(next_ack(&mut queue, None), Some((1, 10, vec![])));
    }

    #[test]
    fn an_own_copy_needs_no_receipt() {
        let mut queue = bobs_queue();
        let copy = |from: &'static str| DeliveredMessage {
            message_id: [0xf0; 16],
            ..message(10, Kind::Content, from)
        };
        assert!(!queue.push(&copy("bob")));
        assert!(queue.push(&copy("alice")), "only the id looks like a copy");
    }

    #[test]
    fn an_ack_never_covers_a_message_that_the_device_has_not_acknowledged() {
        let mut queue = bobs_queue();
        queue.push(&message(10, Kind::Receipt, "alice"));
        queue.push(&message(30, Kind::Receipt, "alice"));
        assert_eq!(next_ack(&mut queue, Some(20)), Some((1, 10, vec![30])));
    }

    #[test]
    fn messages_that_become_ready_within_the_delay_share_one_ack() {
        let now = Instant::now();
        let mut queue = bobs_queue();
        for (seq, at) in [(10, now), (20, now + DELAY / 2)] {
            queue.push(&message(seq, Kind::Receipt, "alice"));
            assert_eq!(queue.next_ack(None, DELAY, at), None);
            assert_eq!(queue.wake_at(), Some(now + DELAY));
        }
        let (_, item) = queue.next_ack(None, DELAY, now + DELAY).unwrap();
        assert_eq!(item.up_to_seq, 20);
    }

    #[test]
    fn messages_that_fill_half_of_the_smallest_mailbox_do_not_wait() {
        let mut queue = bobs_queue();
        for seq in 1..=5 {
            queue.push(&message(seq, Kind::Receipt, "alice"));
        }
        assert!(queue.next_ack(None, DELAY, Instant::now()).is_some());
    }

    #[test]
    fn a_large_message_does_not_wait_and_later_small_ones_do() {
        let now = Instant::now();
        let mut queue = bobs_queue();
        let large = DeliveredMessage { body_len: 40_000, ..message(10, Kind::Content, "alice") };
        queue.push(&large);
        queue.complete_receipts(&[10]);
        let (id, _) = queue.next_ack(None, DELAY, now).unwrap();
        assert!(!queue.handle_status(id, ItemStatus::Ok, now));
        queue.push(&message(20, Kind::Receipt, "alice"));
        assert_eq!(queue.next_ack(None, DELAY, now), None);
    }

    #[test]
    fn a_shorter_delay_applies_to_messages_that_already_wait() {
        let now = Instant::now();
        let mut queue = bobs_queue();
        queue.push(&message(10, Kind::Receipt, "alice"));
        assert_eq!(queue.next_ack(None, DELAY, now), None);
        assert!(queue.next_ack(None, Duration::ZERO, now).is_some());
    }

    #[test]
    fn a_closing_connection_does_not_wait_for_an_ack_that_the_store_delays() {
        let now = Instant::now();
        let mut queue = bobs_queue();
        queue.push(&message(10, Kind::Receipt, "alice"));
        assert_eq!(queue.next_ack(None, DELAY, now), None);
        assert!(queue.next_ack(None, DELAY, now + DELAY).is_some() && queue.may_last_ack_wait());
        queue.push(&message(20, Kind::Receipt, "alice"));
        assert_eq!(next_ack(&mut queue, Some(5)), Some((2, 0, vec![10, 20])));
        assert!(!queue.may_last_ack_wait());
        assert_eq!(next_ack(&mut queue, Some(5)), None);
        assert!(!queue.handle_status(1, ItemStatus::Ok, now) && !queue.is_empty());
        assert!(!queue.handle_status(2, ItemStatus::Ok, now) && queue.is_empty());
    }

    #[test]
    fn an_unanswered_ack_is_repeated_and_a_fenced_one_is_reported() {
        let now = Instant::now();
        let mut queue = bobs_queue();
        queue.push(&message(10, Kind::Receipt, "alice"));
        assert!(queue.next_ack(None, Duration::ZERO, now).is_some());
        assert!(!queue.handle_status(1, ItemStatus::Unavailable, now));
        assert!(queue.next_ack(None, Duration::ZERO, now).is_none());
        let retry_at = queue.wake_at().unwrap();
        assert!(retry_at > now && retry_at <= now + Duration::from_secs(1));
        assert!(queue.next_ack(None, DELAY, retry_at).is_some());
        assert!(
            !queue.handle_status(1, ItemStatus::Fenced, retry_at),
            "an answer to the first ack"
        );
        assert!(queue.handle_status(2, ItemStatus::Fenced, retry_at));
    }
}
