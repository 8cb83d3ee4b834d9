//! A pure state machine that sends the receipts of one connection to a chat. Each batch is repeated
//! until it is durable or refused permanently. The order of the batches does not matter.

use std::{collections::BTreeMap, time::Instant};

use switchboard_api::{device::v1::receipt::State, limits::RECEIPT_IDS_MAX, v1::DeviceRef};

use super::{
    chat_reply::{ChatReply, ReplyOutcome},
    mailbox::DeliveredMessage,
};
use crate::{
    limits::{RETRY_MAX, RETRY_MIN},
    seeded_backoff::SeededBackoff,
};

/// What to do once a batch of receipts is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReceiptPurpose {
    /// These seqs may be acknowledged at the store.
    AckMailbox(Vec<u64>),
    /// The device gets `ReadAccepted`.
    ConfirmRead,
}

/// Receipts from this device to one other device, or to all devices of a user (device 0).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReceiptBatch {
    pub(crate) to_user: bytes::Bytes,
    pub(crate) to_device: u32,
    pub(crate) state: State,
    pub(crate) message_ids: Vec<[u8; 16]>,
    pub(crate) at_ms: u64,
    pub(crate) purpose: ReceiptPurpose,
}

impl ReceiptBatch {
    pub(crate) fn new(
        to: &DeviceRef,
        state: State,
        message_ids: Vec<[u8; 16]>,
        at_ms: u64,
        purpose: ReceiptPurpose,
    ) -> Self {
        Self { to_user: to.user.clone(), to_device: to.device, state, message_ids, at_ms, purpose }
    }
}

/// A batch that is durable or refused permanently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CompletedReceipts {
    pub(crate) purpose: ReceiptPurpose,
    pub(crate) message_ids: Vec<[u8; 16]>,
    /// The chat's reply if the batch was refused; `None` if it is durable.
    pub(crate) rejection: Option<ChatReply>,
}

#[derive(Debug)]
pub(crate) struct ReceiptQueue {
    /// Batches that were never sent.
    unsent: Vec<ReceiptBatch>,
    /// Batches sent and not answered, by request id.
    in_flight: BTreeMap<u64, ReceiptBatch>,
    /// Batches to send again, each with the earliest time to send it.
    retries: Vec<(Instant, ReceiptBatch)>,
    /// Number of batches with read receipts in `unsent`, `in_flight` and `retries`.
    read_batches: usize,
    /// Number of *delivered* receipts in `unsent`, `in_flight` and `retries`.
    delivered_receipts: usize,
    /// Maximum number of batches in `in_flight` and `retries` together. Others stay in `unsent`.
    sent_max: usize,
    retry_backoff: SeededBackoff,
}

impl ReceiptQueue {
    pub(crate) fn new(seed: u64, sent_max: usize) -> Self {
        Self {
            unsent: Vec::new(),
            in_flight: BTreeMap::new(),
            retries: Vec::new(),
            read_batches: 0,
            delivered_receipts: 0,
            sent_max,
            retry_backoff: SeededBackoff::new(RETRY_MIN, RETRY_MAX, seed),
        }
    }

    pub(crate) fn push(&mut self, batch: ReceiptBatch) {
        if batch.purpose == ReceiptPurpose::ConfirmRead {
            self.read_batches += 1;
        }
        self.unsent.push(batch);
    }

    /// Adds the *delivered* receipt of `message`, if possible to an unsent batch for its sender.
    pub(crate) fn push_delivered(&mut self, message: DeliveredMessage, at_ms: u64) {
        let DeliveredMessage { from, message_id, seq, .. } = message;
        self.delivered_receipts += 1;
        // This search is short: the delivery window bounds the batches with the same `at_ms`.
        for batch in self.unsent.iter_mut().rev().take_while(|batch| batch.at_ms == at_ms) {
            if let ReceiptPurpose::AckMailbox(seqs) = &mut batch.purpose
                && batch.to_user[..] == *from.user()
                && batch.to_device == from.device
                && seqs.len() < RECEIPT_IDS_MAX
            {
                seqs.push(seq);
                return batch.message_ids.push(message_id);
            }
        }
        let purpose = ReceiptPurpose::AckMailbox(vec![seq]);
        let to = from.to_ref();
        self.push(ReceiptBatch::new(&to, State::Delivered, vec![message_id], at_ms, purpose));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.retries.is_empty() && self.unsent.is_empty()
    }

    /// Number of batches with read receipts that are not durable yet.
    pub(crate) fn read_batches(&self) -> usize {
        self.read_batches
    }

    pub(crate) fn delivered_receipts(&self) -> usize {
        self.delivered_receipts
    }

    /// Removes the batches with read receipts that are not in flight.
    pub(crate) fn take_waiting_reads(&mut self) -> Vec<ReceiptBatch> {
        if self.read_batches == 0 {
            return Vec::new();
        }
        let is_read = |batch: &mut ReceiptBatch| batch.purpose == ReceiptPurpose::ConfirmRead;
        let retries = self.retries.extract_if(.., |(_, batch)| is_read(batch)).map(|(_, it)| it);
        let reads: Vec<_> = retries.chain(self.unsent.extract_if(.., is_read)).collect();
        self.read_batches -= reads.len();
        reads
    }

    /// Returns the next batch to send and its request id. Allocates the id by incrementing
    /// `last_request_id`.
    pub(crate) fn next_batch(
        &mut self,
        last_request_id: &mut u64,
        now: Instant,
    ) -> Option<(u64, ReceiptBatch)> {
        let due = self.retries.iter().position(|(at, _)| *at <= now);
        let batch = if let Some(index) = due {
            let (_, batch) = self.retries.swap_remove(index);
            batch
        } else if self.in_flight.len() + self.retries.len() < self.sent_max {
            self.unsent.pop()?
        } else {
            return None;
        };
        *last_request_id += 1;
        self.in_flight.insert(*last_request_id, batch.clone());
        Some((*last_request_id, batch))
    }

    /// Handles the reply to a batch. Returns the batch if it is durable or refused permanently.
    /// Otherwise the batch is sent again.
    pub(crate) fn handle_reply(
        &mut self,
        request_id: u64,
        reply: ChatReply,
        now: Instant,
    ) -> Option<CompletedReceipts> {
        let batch = self.in_flight.remove(&request_id)?;
        let outcome = reply.outcome();
        if outcome == ReplyOutcome::Retry {
            let pause = self.retry_backoff.next(reply.retry_after());
            self.retries.push((now + pause, batch));
            return None;
        }
        self.retry_backoff.reset();
        match &batch.purpose {
            ReceiptPurpose::ConfirmRead => self.read_batches -= 1,
            ReceiptPurpose::AckMailbox(seqs) => self.delivered_receipts -= seqs.len(),
        }
        let ReceiptBatch { purpose, message_ids, .. } = batch;
        let rejection = (outcome == ReplyOutcome::Rejected).then_some(reply);
        Some(CompletedReceipts { purpose, message_ids, rejection })
    }

    /// The time at which the next retry is due.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.retries.iter().map(|(at, _)| *at).min()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use switchboard_api::v1::{ItemStatus, Message};

    use super::*;

    #[test]
    fn receipts_for_one_device_share_a_batch() {
        let mut queue = ReceiptQueue::new(3, 8);
        let mut last_id = 0;
        for (seq, user) in [(10, "alice"), (20, "carol"), (30, "alice")] {
            let from = Some(DeviceRef { user: user.into(), device: 1 });
            let message = Message { seq, from, ..Message::default() };
            queue.push_delivered(DeliveredMessage::new(&message, None), 5);
        }
        let batches = std::iter::from_fn(|| queue.next_batch(&mut last_id, Instant::now()));
        let purposes: Vec<_> = batches.map(|(_, batch)| batch.purpose).collect();
        assert_eq!(purposes, [vec![20], vec![10, 30]].map(ReceiptPurpose::AckMailbox));
    }

    #[test]
    fn receipts_are_repeated_until_they_are_durable() {
        let now = Instant::now();
        let mut queue = ReceiptQueue::new(3, 8);
        let mut last_id = 0;
        let to = DeviceRef { user: "alice".into(), device: 1 };
        let purpose = ReceiptPurpose::ConfirmRead;
        queue.push(ReceiptBatch::new(&to, State::Read, vec![[1; 16]], 5, purpose));
        assert_eq!(queue.next_batch(&mut last_id, now).unwrap().0, 1);
        let unavailable = ChatReply { retry_after_ms: 90, ..ChatReply::UNAVAILABLE };
        assert_eq!(queue.handle_reply(1, unavailable, now), None);
        assert_eq!(queue.next_batch(&mut last_id, now), None);
        let retry_at = queue.wake_at().unwrap();
        assert!(retry_at >= now + Duration::from_millis(90));
        assert_eq!(queue.next_batch(&mut last_id, retry_at).unwrap().0, 2);
        let stored = ChatReply { status: ItemStatus::Duplicate, ..ChatReply::UNAVAILABLE };
        assert_eq!(queue.handle_reply(1, stored, retry_at), None);
        assert_eq!(queue.handle_reply(2, stored, retry_at).unwrap().rejection, None);
        assert_eq!(queue.read_batches(), 0);
    }
}
