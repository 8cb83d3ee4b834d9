//! Compares deliveries and receipts with the messages sent: each message must arrive once,
//! unchanged, at its recipient, in order, with its receipts.
//!
//! Order is checked for each pair of sender and recipient, over all their conversations, because
//! this is the order that the system guarantees. Each message gets an ordinal within this pair when
//! it is submitted to the sender's device. A message must not be delivered after a message with a
//! higher ordinal.
//!
//! Replays, storms, the fault campaign and the tests of real processes all use this checker. It sees
//! what an application sees: the device library has already dropped repeated deliveries. The caller
//! passes in all times, as microseconds since the start of the run.

use std::collections::HashMap;

use switchboard_device::ReceiptState;
use xxhash_rust::xxh3::xxh3_128;

use crate::limits::FAULT_EXAMPLES_MAX;
use crate::load::device::MessageId;

/// A message that is going to be sent. Users are identified by an index.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedMessage {
    /// The sender.
    pub from: usize,
    /// The recipient.
    pub to: usize,
    /// The result of [`body_hash`].
    pub body_hash: u128,
    /// Whether the recipient will mark it as read.
    pub is_marked_as_read: bool,
}

/// Hashes a message body. The checker compares hashes instead of bodies.
pub fn body_hash(body: &[u8]) -> u128 {
    xxh3_128(body)
}

/// What can go wrong with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MessageFault {
    /// A gateway refused it permanently.
    Refused,
    /// Submitted, but never accepted.
    Unaccepted,
    /// Accepted, but never delivered.
    Lost,
    /// Delivered after a later message of the same sender and recipient.
    OutOfOrder,
    /// Delivered to the application again.
    DeliveredTwice,
    /// Delivered with the wrong body or sender.
    Altered,
    /// Delivered to the wrong user.
    Misdelivered,
    /// Delivered, but the sender got no *delivered* receipt.
    DeliveredReceiptMissing,
    /// Read, but the sender got no *read* receipt.
    ReadReceiptMissing,
    /// A receipt from or for the wrong user, or for a message that was not delivered or not read.
    ReceiptWrong,
}

impl std::fmt::Display for MessageFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Refused => "messages refused",
            Self::Unaccepted => "messages never accepted",
            Self::Lost => "accepted messages never delivered",
            Self::OutOfOrder => "messages delivered out of order",
            Self::DeliveredTwice => "messages delivered twice",
            Self::Altered => "messages delivered with another body or sender",
            Self::Misdelivered => "messages delivered to another user",
            Self::DeliveredReceiptMissing => "delivered receipts missing",
            Self::ReadReceiptMissing => "read receipts missing",
            Self::ReceiptWrong => "receipts wrong",
        })
    }
}

/// The progress of one message. Each step implies the steps before it: submitted → accepted, and
/// submitted → delivered → *delivered* receipt → *read* receipt.
#[derive(Debug, Clone, Copy)]
struct MessageProgress {
    expected: ExpectedMessage,
    /// The position of the message among the messages from this sender to this recipient, from 1.
    ordinal: u32,
    submitted_us: Option<u64>,
    is_accepted: bool,
    is_refused: bool,
    is_delivered: bool,
    has_delivered_receipt: bool,
    has_read_receipt: bool,
}

/// How many messages have reached each step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageCounts {
    /// Passed to the sender's device.
    pub submitted: u64,
    /// Durable.
    pub accepted: u64,
    /// Refused permanently.
    pub refused: u64,
    /// Shown to the recipient.
    pub delivered: u64,
    /// Messages with a *delivered* receipt. A *read* receipt counts too, because it implies a
    /// *delivered* receipt.
    pub receipts_delivered: u64,
    /// Messages with a *read* receipt.
    pub receipts_read: u64,
    /// Deliveries and receipts for messages that this run did not send, such as leftovers from an
    /// earlier run.
    pub unknown: u64,
}

/// A delivery of a known message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckedDelivery {
    /// The index of the message.
    pub message: usize,
    /// Whether the recipient marks it as read.
    pub is_marked_as_read: bool,
    /// Time since it was submitted.
    pub latency_us: u64,
}

/// How often a fault occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FaultOccurrences {
    /// The number of occurrences.
    pub count: u64,
    /// Descriptions of the first occurrences, at most [`FAULT_EXAMPLES_MAX`].
    pub examples: Vec<String>,
}

/// Tracks the progress of every message in a run.
#[derive(Debug, Default)]
pub struct MessageChecker {
    messages: Vec<MessageProgress>,
    by_id: HashMap<MessageId, usize>,
    /// The last ordinals submitted and delivered, by sender and recipient.
    submitted_ordinals: HashMap<(usize, usize), u32>,
    delivered_ordinals: HashMap<(usize, usize), u32>,
    counts: MessageCounts,
    faults: HashMap<MessageFault, FaultOccurrences>,
    reads_expected: u64,
}

impl MessageChecker {
    /// Creates a checker. Its methods identify a message by its index in `expected`.
    pub fn new(expected: Vec<ExpectedMessage>) -> MessageChecker {
        let mut checker = MessageChecker::default();
        for message in expected {
            checker.expect(message);
        }
        checker
    }

    /// Adds a message, and returns its index.
    pub fn expect(&mut self, expected: ExpectedMessage) -> usize {
        self.reads_expected += u64::from(expected.is_marked_as_read);
        self.messages.push(MessageProgress {
            expected,
            ordinal: 0,
            submitted_us: None,
            is_accepted: false,
            is_refused: false,
            is_delivered: false,
            has_delivered_receipt: false,
            has_read_receipt: false,
        });
        self.messages.len() - 1
    }

    /// The index of the message that was submitted with this id.
    pub fn index_of(&self, id: &MessageId) -> Option<usize> {
        self.by_id.get(id).copied()
    }

    /// Records that the message was passed to its sender's device, with this id.
    pub fn on_submitted(&mut self, message: usize, id: MessageId, now_us: u64) {
        let Some(progress) = self.messages.get_mut(message) else { return };
        let pair = (progress.expected.from, progress.expected.to);
        let ordinal = self.submitted_ordinals.entry(pair).or_default();
        *ordinal += 1;
        progress.ordinal = *ordinal;
        progress.submitted_us = Some(now_us);
        self.by_id.insert(id, message);
        self.counts.submitted += 1;
    }

    /// Adds a message that is passed to its sender's device now, and returns its index.
    pub fn submit(&mut self, expected: ExpectedMessage, id: MessageId, now_us: u64) -> usize {
        let message = self.expect(expected);
        self.on_submitted(message, id, now_us);
        message
    }

    /// Records that the message is durable. Returns the time since it was submitted.
    pub fn on_accepted(&mut self, message: usize, now_us: u64) -> Option<u64> {
        let progress = self.messages.get_mut(message)?;
        if !progress.is_accepted {
            progress.is_accepted = true;
            self.counts.accepted += 1;
        }
        Some(now_us.saturating_sub(progress.submitted_us?))
    }

    /// Records that the message was refused permanently.
    pub fn on_refused(&mut self, message: usize, reason: &str) {
        if let Some(progress) = self.messages.get_mut(message) {
            progress.is_refused = true;
            self.counts.refused += 1;
            self.add_fault(MessageFault::Refused, || format!("message {message}: {reason}"));
        }
    }

    /// Records that a message was shown to `user`. Returns `None` if the message was not sent by
    /// this run or is not addressed to `user`.
    pub fn on_delivered(
        &mut self,
        user: usize,
        id: &MessageId,
        from: Option<usize>,
        body: &[u8],
        now_us: u64,
    ) -> Option<CheckedDelivery> {
        let Some(message) = self.by_id.get(id).copied() else {
            self.counts.unknown += 1;
            return None;
        };
        let progress = self.messages.get_mut(message)?;
        let expected = progress.expected;
        let ordinal = progress.ordinal;
        if user != expected.to {
            self.add_fault(MessageFault::Misdelivered, || {
                format!("message {message} for user {} came to user {user}", expected.to)
            });
            return None;
        }
        let latency_us = now_us.saturating_sub(progress.submitted_us.unwrap_or(now_us));
        let is_repeat = std::mem::replace(&mut progress.is_delivered, true);
        if is_repeat {
            self.add_fault(MessageFault::DeliveredTwice, || format!("message {message}"));
        } else {
            self.counts.delivered += 1;
            self.check_order(message, (expected.from, expected.to), ordinal);
        }
        if from != Some(expected.from) || body_hash(body) != expected.body_hash {
            self.add_fault(MessageFault::Altered, || {
                format!("message {message}: {} bytes from user {from:?}", body.len())
            });
        }
        Some(CheckedDelivery {
            message,
            is_marked_as_read: expected.is_marked_as_read && !is_repeat,
            latency_us,
        })
    }

    fn check_order(&mut self, message: usize, pair: (usize, usize), ordinal: u32) {
        let highest = self.delivered_ordinals.entry(pair).or_default();
        if ordinal > *highest {
            *highest = ordinal;
            return;
        }
        let highest = *highest;
        self.add_fault(MessageFault::OutOfOrder, || {
            format!("message {message} of users {pair:?}: number {ordinal} after number {highest}")
        });
    }

    /// Records that a receipt from user `by` reached `user`. Returns the message's index and the
    /// time since the message was submitted. Returns `None` if the receipt is wrong or repeats what
    /// an earlier receipt said.
    pub fn on_receipt(
        &mut self,
        user: usize,
        id: &MessageId,
        by: Option<usize>,
        state: ReceiptState,
        now_us: u64,
    ) -> Option<(usize, u64)> {
        let Some(message) = self.by_id.get(id).copied() else {
            self.counts.unknown += 1;
            return None;
        };
        let progress = self.messages.get_mut(message)?;
        let expected = progress.expected;
        let is_justified = match state {
            ReceiptState::Delivered => progress.is_delivered,
            ReceiptState::Read => progress.is_delivered && expected.is_marked_as_read,
        };
        if user != expected.from || by != Some(expected.to) || !is_justified {
            self.add_fault(MessageFault::ReceiptWrong, || {
                format!("{state:?} receipt by user {by:?} for message {message} to user {user}")
            });
            return None;
        }
        // A gateway may send one *read* receipt in place of both receipts.
        let is_newly_read =
            state == ReceiptState::Read && !std::mem::replace(&mut progress.has_read_receipt, true);
        let is_newly_delivered = !std::mem::replace(&mut progress.has_delivered_receipt, true);
        self.counts.receipts_read += u64::from(is_newly_read);
        self.counts.receipts_delivered += u64::from(is_newly_delivered);
        let latency_us = now_us.saturating_sub(progress.submitted_us?);
        (is_newly_read || is_newly_delivered).then_some((message, latency_us))
    }

    /// How many messages have reached each step.
    pub fn counts(&self) -> MessageCounts {
        self.counts
    }

    /// The number of messages expected.
    pub fn messages(&self) -> u64 {
        self.messages.len() as u64
    }

    /// Whether every message is accepted or refused, and all accepted messages have been delivered
    /// and have all their receipts.
    pub fn is_complete(&self) -> bool {
        let counts = &self.counts;
        counts.accepted + counts.refused >= self.messages()
            && counts.delivered >= counts.accepted
            && counts.receipts_delivered >= counts.accepted
            && (counts.receipts_read >= self.reads_expected || counts.refused > 0)
    }

    /// Returns all faults. Events that have not happened by now count as missing.
    pub fn finish(mut self) -> Vec<(MessageFault, FaultOccurrences)> {
        for message in 0..self.messages.len() {
            let Some(progress) = self.messages.get(message).copied() else { break };
            if progress.submitted_us.is_none() || progress.is_refused {
                continue;
            }
            let describe = || {
                let ExpectedMessage { from, to, .. } = progress.expected;
                format!("message {message} from user {from} to user {to}")
            };
            if !progress.is_accepted {
                self.add_fault(MessageFault::Unaccepted, describe);
            } else if !progress.is_delivered {
                self.add_fault(MessageFault::Lost, describe);
            }
            if progress.is_delivered && !progress.has_delivered_receipt {
                self.add_fault(MessageFault::DeliveredReceiptMissing, describe);
            }
            if progress.is_delivered
                && progress.expected.is_marked_as_read
                && !progress.has_read_receipt
            {
                self.add_fault(MessageFault::ReadReceiptMissing, describe);
            }
        }
        let mut faults: Vec<_> = self.faults.into_iter().collect();
        faults.sort_by_key(|(fault, _)| *fault);
        faults
    }

    fn add_fault(&mut self, fault: MessageFault, example: impl FnOnce() -> String) {
        let occurrences = self.faults.entry(fault).or_default();
        occurrences.count += 1;
        if occurrences.examples.len() < FAULT_EXAMPLES_MAX {
            occurrences.examples.push(example());
        }
    }
}

#[cfg(test)]
mod tests;
