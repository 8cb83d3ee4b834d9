//! Pure state machines for *direct receipts*: *delivered* receipts that are not stored.
//!
//! ```text
//!  Bob's connection                          Alice's connection
//!  Ack ─▶ SentDirectReceipts ── receipt ───▶ ReceivedDirectReceipts ─▶ Receipt frame
//!           │      ▲─────────── acknowledged ─────────────◀─────────── Ack
//!           └─ refused, overdue or closing: store the receipt in Alice's mailbox
//! ```
//! Bob's message stays in his mailbox until Alice's device has acknowledged the receipt, or until
//! the receipt is stored. After a crash, the message is therefore delivered again, and Bob's next
//! acknowledgement produces the receipt again.
//!
//! A direct receipt gets a seq above all positions. A device of an earlier release would take that
//! number for an `up_to_seq`, so a device has to ask for direct receipts in its `Hello`.

use std::{collections::VecDeque, time::Instant};

use bytes::Bytes;
use switchboard_api::{
    device::v1::Receipt,
    direct_receipt::DIRECT_SEQ_MIN,
    v1::{ConnectionRef, DeviceRef, RelayedItem, relayed_item},
};

use super::{device_name::DeviceName, mailbox::DeliveredMessage};
use crate::limits::{
    ACK_WAITING_BODY_BYTES_MAX, DIRECT_RECEIPT_TIMEOUT, DIRECT_RECEIPTS_PER_SENDER_MAX,
};

/// Maximum number of unanswered direct receipts that a connection has sent.
const DIRECT_RECEIPTS_SENT_MAX: usize = 64;

/// Maximum number of direct receipts that a device has not acknowledged.
const DIRECT_RECEIPTS_RECEIVED_MAX: usize = 128;

/// The content of a `Receipt` frame, without its seq.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DirectReceipt {
    pub(crate) message_id: [u8; 16],
    pub(crate) state: i32,
    pub(crate) by: DeviceName,
    pub(crate) at_ms: u64,
}

/// A direct receipt for the connection `to` of `device`, which has sent the message.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OutgoingReceipt {
    pub(crate) to: ConnectionRef,
    pub(crate) device: DeviceName,
    pub(crate) receipt: DirectReceipt,
    /// The seq of the delivered message in its recipient's mailbox.
    pub(crate) message_seq: u64,
}

impl OutgoingReceipt {
    /// Builds the item for another gateway. `share` copies names and ids into a shared buffer.
    pub(crate) fn to_item(
        &self,
        answer_to: ConnectionRef,
        mut share: impl FnMut(&[u8]) -> Bytes,
    ) -> RelayedItem {
        let DirectReceipt { message_id, state, by, at_ms } = &self.receipt;
        let receipt = Receipt {
            message_id: share(message_id),
            state: *state,
            by_user: share(by.user()),
            by_device: by.device,
            at_ms: *at_ms,
            seq: 0,
        };
        let device = DeviceRef { user: share(self.device.user()), device: self.device.device };
        let content = relayed_item::Content::Receipt(relayed_item::DirectReceipt {
            device: Some(device),
            receipt: Some(receipt),
            answer_to: Some(answer_to),
        });
        RelayedItem { to: Some(self.to), message_seq: self.message_seq, content: Some(content) }
    }
}

/// Tells the connection that has sent a direct receipt whether the device has acknowledged it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReceiptAnswer {
    pub(crate) to: AnswerAddress,
    pub(crate) is_acknowledged: bool,
}

impl ReceiptAnswer {
    pub(crate) fn refusal(to: AnswerAddress) -> Self {
        Self { to, is_acknowledged: false }
    }

    /// Builds the item for another gateway.
    pub(crate) fn to_item(self) -> RelayedItem {
        RelayedItem {
            to: Some(self.to.connection),
            message_seq: self.to.message_seq,
            content: Some(relayed_item::Content::Acknowledged(self.is_acknowledged)),
        }
    }
}

/// A direct receipt that has no answer yet.
#[derive(Debug)]
pub(super) struct SentDirectReceipt {
    pub(super) message: DeliveredMessage,
    /// When the device acknowledged the message, Unix milliseconds.
    pub(super) at_ms: u64,
    deadline: Instant,
}

/// The direct receipts that a connection has sent, oldest first.
#[derive(Debug, Default)]
pub(super) struct SentDirectReceipts(VecDeque<SentDirectReceipt>);

impl SentDirectReceipts {
    /// Returns the connection for a direct receipt, or `None` if the receipt must be stored. Only a
    /// few small messages may wait for an answer, so that a sender who does not answer cannot fill
    /// the mailbox.
    pub(super) fn destination(&self, message: &DeliveredMessage) -> Option<ConnectionRef> {
        let to = message.receipt_to?;
        let unanswered = self.0.iter().filter(|sent| sent.message.receipt_to == Some(to));
        let has_room = self.0.len() < DIRECT_RECEIPTS_SENT_MAX
            && unanswered.count() < DIRECT_RECEIPTS_PER_SENDER_MAX;
        (has_room && message.body_len <= ACK_WAITING_BODY_BYTES_MAX).then_some(to)
    }

    pub(super) fn push(&mut self, message: DeliveredMessage, at_ms: u64, now: Instant) {
        self.0.push_back(SentDirectReceipt {
            message,
            at_ms,
            deadline: now + DIRECT_RECEIPT_TIMEOUT,
        });
    }

    /// Removes the receipt of the message `seq`. Returns `None` for a late or repeated answer.
    pub(super) fn take(&mut self, seq: u64) -> Option<SentDirectReceipt> {
        let position = self.0.iter().position(|sent| sent.message.seq == seq)?;
        self.0.remove(position)
    }

    /// Removes the oldest receipt if its answer is overdue, or if the connection is closed.
    pub(super) fn take_overdue(
        &mut self,
        now: Instant,
        is_closed: bool,
    ) -> Option<SentDirectReceipt> {
        self.0.pop_front_if(|sent| is_closed || sent.deadline <= now)
    }

    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.0.front().map(|sent| sent.deadline)
    }
}

/// Where the answer to a direct receipt goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AnswerAddress {
    pub(crate) connection: ConnectionRef,
    /// The seq of the delivered message in its recipient's mailbox.
    pub(crate) message_seq: u64,
}

/// The direct receipts that were written to the device and that it has not acknowledged.
#[derive(Debug)]
pub(super) struct ReceivedDirectReceipts {
    unacked: VecDeque<(u64, AnswerAddress)>,
    last_seq: u64,
}

impl ReceivedDirectReceipts {
    /// The seqs begin at a random number, so that an acknowledgement that was meant for an earlier
    /// connection matches none of them.
    pub(super) fn new(seed: u64) -> Self {
        Self { unacked: VecDeque::new(), last_seq: seed }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unacked.is_empty()
    }

    /// Adds a receipt and returns its seq. Returns `None` if too many earlier receipts still wait
    /// for the acknowledgement of the device.
    pub(super) fn push(&mut self, answer_to: AnswerAddress) -> Option<u64> {
        if self.unacked.len() >= DIRECT_RECEIPTS_RECEIVED_MAX {
            return None;
        }
        self.last_seq = self.last_seq.wrapping_add(1) | DIRECT_SEQ_MIN;
        self.unacked.push_back((self.last_seq, answer_to));
        Some(self.last_seq)
    }

    /// Removes the receipt that the device has acknowledged with `seq`, if there is one.
    pub(super) fn take(&mut self, seq: u64) -> Option<AnswerAddress> {
        let position = self.unacked.iter().position(|(it, _)| *it == seq)?;
        self.unacked.remove(position).map(|(_, answer_to)| answer_to)
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = AnswerAddress> {
        self.unacked.drain(..).map(|(_, answer_to)| answer_to)
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::{direct_receipt::is_direct, v1::Message};

    use super::*;

    fn connection(connection_id: u64) -> ConnectionRef {
        ConnectionRef { connection_id, ..ConnectionRef::default() }
    }

    /// Sends the receipt if it may be direct, and returns whether it was.
    fn try_send(sent: &mut SentDirectReceipts, sender: u64, body_len: usize) -> bool {
        let message = DeliveredMessage::new(&Message::default(), Some(connection(sender)));
        let message = DeliveredMessage { body_len, ..message };
        sent.destination(&message).map(|_| sent.push(message, 1, Instant::now())).is_some()
    }

    #[test]
    fn only_a_few_small_messages_of_a_sender_wait_for_answers() {
        let mut sent = SentDirectReceipts::default();
        assert!(!try_send(&mut sent, 1, ACK_WAITING_BODY_BYTES_MAX + 1));
        let of_one_sender = (0..100).filter(|_| try_send(&mut sent, 1, 1)).count();
        assert_eq!(of_one_sender, DIRECT_RECEIPTS_PER_SENDER_MAX);
        let of_others = (2..1_000).filter(|sender| try_send(&mut sent, *sender, 1)).count();
        assert_eq!(of_one_sender + of_others, DIRECT_RECEIPTS_SENT_MAX);
    }

    #[test]
    fn seqs_stay_direct_when_they_wrap_and_each_is_answered_once() {
        let mut received = ReceivedDirectReceipts::new(u64::MAX - 2);
        let address = |message_seq| AnswerAddress { connection: connection(1), message_seq };
        let seqs: Vec<u64> = (0..1_000).filter_map(|n| received.push(address(n))).collect();
        assert_eq!(seqs.len(), DIRECT_RECEIPTS_RECEIVED_MAX);
        for (n, seq) in (0..).zip(seqs) {
            assert!(is_direct(seq));
            assert_eq!([received.take(seq), received.take(seq)], [Some(address(n)), None]);
        }
    }
}
