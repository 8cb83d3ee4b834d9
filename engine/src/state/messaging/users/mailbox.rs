//! The message queue of one device, ordered by seq.
//!
//! ```text
//!   Empty
//!   One   the message itself                      40 bytes, in the mailbox
//!   Many  ──▶ array │ usage │ earliest expiry     64 bytes, and 40 for each message
//! ```
//! Most mailboxes have at most one message, and such a mailbox needs no allocation. It stores no
//! usage or expiry either, because both follow from the message.

mod message_queue;
mod usage;

use std::ops::Range;

use smallvec::SmallVec;

pub(crate) use message_queue::MessageQueue;
pub(crate) use usage::MailboxUsage;
use usage::UsageByKind;

use super::QueuedMessage;
use crate::{
    FORMAT_FULL_RECEIPT_LIMITS, MessageKind, command::Rules, limits::MAILBOX_RECEIPTS_DIVISOR,
};

/// The queued messages of one device.
#[derive(Clone, Debug, Default)]
pub(crate) enum Mailbox {
    #[default]
    Empty,
    One(QueuedMessage),
    /// Two or more messages.
    Many(Box<MessageQueue>),
}

const _: () = assert!(size_of::<Mailbox>() == 48);

impl Mailbox {
    fn as_slice(&self) -> &[QueuedMessage] {
        match self {
            Self::Empty => &[],
            Self::One(message) => std::slice::from_ref(message),
            Self::Many(queue) => queue.as_slice(),
        }
    }

    fn as_mut_slice(&mut self) -> &mut [QueuedMessage] {
        match self {
            Self::Empty => &mut [],
            Self::One(message) => std::slice::from_mut(message),
            Self::Many(queue) => queue.as_mut_slice(),
        }
    }

    /// Reserves capacity for more messages. Has an effect only if there are two or more messages
    /// already.
    pub(crate) fn reserve(&mut self, additional: usize) {
        if let Self::Many(queue) = self {
            queue.reserve(additional);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.as_slice().len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    fn usage_by_kind(&self) -> UsageByKind {
        match self {
            Self::Empty => UsageByKind::default(),
            Self::One(message) => UsageByKind::of_message(message),
            Self::Many(queue) => queue.usage(),
        }
    }

    /// Usage of all messages, including expired ones that have not been dropped.
    pub(crate) fn usage(&self) -> MailboxUsage {
        self.usage_by_kind().total()
    }

    pub(crate) fn usage_of(&self, kind: MessageKind) -> MailboxUsage {
        self.usage_by_kind().of_kind(kind)
    }

    /// The highest seq; 0 if the mailbox is empty.
    pub(crate) fn tail(&self) -> u64 {
        self.as_slice().last().map_or(0, |message| message.seq())
    }

    /// The highest seq of a message that has not expired at `now_ms`; 0 if there is no such
    /// message.
    pub(crate) fn tail_at(&self, now_ms: u64) -> u64 {
        let message = self.iter().rev().find(|message| !message.is_expired(now_ms));
        message.map_or(0, |message| message.seq())
    }

    /// A lower bound of the earliest expiry. Before that time no message has to be dropped.
    pub(crate) fn next_expiry_ms(&self) -> u64 {
        match self {
            Self::Empty => u64::MAX,
            Self::One(message) => message.expires_at_ms(),
            Self::Many(queue) => queue.next_expiry_ms(),
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &QueuedMessage> {
        self.as_slice().iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut QueuedMessage> {
        self.as_mut_slice().iter_mut()
    }

    /// The messages after `seq`, in order.
    pub(crate) fn messages_after(&self, seq: u64) -> impl Iterator<Item = &QueuedMessage> {
        self.as_slice()[self.count_up_to(seq)..].iter()
    }

    pub(crate) fn get(&self, seq: u64) -> Option<&QueuedMessage> {
        self.messages_after(seq.checked_sub(1)?).next().filter(|message| message.seq() == seq)
    }

    /// The seq of the first message, minus 1; 0 if the mailbox is empty.
    pub(crate) fn ack_floor(&self) -> u64 {
        self.as_slice().first().map_or(0, |message| message.seq().saturating_sub(1))
    }

    /// Whether one more message of this kind and size is within the limits. `format` is the shard's
    /// active format.
    pub(crate) fn has_room(
        &self,
        kind: MessageKind,
        body_len: usize,
        rules: &Rules,
        format: u8,
    ) -> bool {
        let is_limited_receipt =
            kind == MessageKind::Receipt && u32::from(format) < FORMAT_FULL_RECEIPT_LIMITS;
        let divisor = if is_limited_receipt { MAILBOX_RECEIPTS_DIVISOR } else { 1 };
        self.has_room_for(kind, body_len, rules, divisor)
    }

    fn has_room_for(
        &self,
        kind: MessageKind,
        body_len: usize,
        rules: &Rules,
        divisor: u32,
    ) -> bool {
        let usage = self.usage_of(kind);
        usage.messages < u64::from(rules.mailbox_messages_max / divisor)
            && usage.bytes.saturating_add(body_len as u64)
                <= rules.mailbox_bytes_max / u64::from(divisor)
    }

    /// Drops the oldest content messages until a new body of this length fits the limits. Returns
    /// the number of dropped messages. Drops nothing if the body is too large even for an empty
    /// mailbox.
    ///
    /// Receipts have limits of their own, so dropping them would make no room.
    pub(crate) fn drop_oldest(&mut self, body_len: usize, rules: &Rules) -> u32 {
        if body_len as u64 > rules.mailbox_bytes_max {
            return 0;
        }
        let mut dropped = 0;
        while !self.has_room_for(MessageKind::Content, body_len, rules, 1) {
            let oldest = self.iter().position(|message| message.kind() == MessageKind::Content);
            let Some(oldest) = oldest else { break };
            dropped += self.remove_within(oldest..oldest + 1, |_| true) as u32;
        }
        dropped
    }

    /// Appends a message. Its seq must be above the tail.
    pub(crate) fn push(&mut self, message: QueuedMessage) {
        debug_assert!(self.tail() < message.seq());
        match self {
            Self::Empty => *self = Self::One(message),
            Self::One(first) => {
                *self = Self::Many(Box::new(MessageQueue::from_two(*first, message)))
            }
            Self::Many(queue) => queue.push(message),
        }
    }

    /// Drops the messages that have expired at `now_ms`, and returns how many there were.
    pub(crate) fn drop_expired(&mut self, now_ms: u64) -> u64 {
        if self.next_expiry_ms() > now_ms {
            return 0;
        }
        let dropped = self.remove_within(0..self.len(), |message| message.is_expired(now_ms));
        if let Self::Many(queue) = self {
            queue.update_next_expiry();
        }
        dropped as u64
    }

    /// Removes the messages up to `up_to_seq` and those in `seqs`, and returns the number of
    /// removed messages. `seqs` need not be sorted and may contain seqs that are not in the
    /// mailbox.
    ///
    /// Removing the oldest or the newest messages costs the same in a mailbox of any depth.
    pub(crate) fn ack(&mut self, up_to_seq: u64, seqs: &[u64]) -> u32 {
        let mut removed = self.remove_within(0..self.count_up_to(up_to_seq), |_| true);
        let mut seqs = SmallVec::<[u64; 4]>::from_slice(seqs);
        seqs.sort_unstable();
        if let (Some(lowest), Some(highest)) = (seqs.first(), seqs.last()) {
            let range = self.count_up_to(lowest.saturating_sub(1))..self.count_up_to(*highest);
            let is_named = |message: &QueuedMessage| seqs.binary_search(&message.seq()).is_ok();
            removed += self.remove_within(range, is_named);
        }
        u32::try_from(removed).unwrap_or(u32::MAX)
    }

    /// Removes all messages, and returns their count and total body size.
    pub(crate) fn clear(&mut self) -> MailboxUsage {
        std::mem::take(self).usage()
    }

    /// The number of messages whose seq is `seq` or lower.
    fn count_up_to(&self, seq: u64) -> usize {
        self.as_slice().partition_point(|message| message.seq() <= seq)
    }

    /// Removes those messages at the indexes `range` that `is_removed` selects, and returns their
    /// number.
    fn remove_within(
        &mut self,
        range: Range<usize>,
        is_removed: impl Fn(&QueuedMessage) -> bool,
    ) -> usize {
        if range.is_empty() {
            return 0;
        }
        let len_before = self.len();
        match self {
            Self::One(message) if is_removed(message) => *self = Self::Empty,
            Self::Empty | Self::One(_) => {}
            Self::Many(queue) => {
                queue.remove_within(range, is_removed);
                match queue.as_slice() {
                    [] => *self = Self::Empty,
                    [last] => *self = Self::One(*last),
                    _ => {}
                }
            }
        }
        len_before - self.len()
    }
}

#[cfg(test)]
mod tests;
