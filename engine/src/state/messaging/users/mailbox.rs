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
        self.as_slice().last().map_or(0, |message| message.seq)
    }

    /// The highest seq of a message that has not expired at `now_ms`; 0 if there is no such
    /// message.
    pub(crate) fn tail_at(&self, now_ms: u64) -> u64 {
        let message = self.iter().rev().find(|message| !message.is_expired(now_ms));
        message.map_or(0, |message| message.seq)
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
        let messages = self.as_slice();
        messages[messages.partition_point(|message| message.seq <= seq)..].iter()
    }

    pub(crate) fn get(&self, seq: u64) -> Option<&QueuedMessage> {
        self.messages_after(seq.checked_sub(1)?).next().filter(|message| message.seq == seq)
    }

    /// The seq of the first message, minus 1; 0 if the mailbox is empty.
    pub(crate) fn ack_floor(&self) -> u64 {
        self.as_slice().first().map_or(0, |message| message.seq.saturating_sub(1))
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
            self.drop_at(oldest);
            dropped += 1;
        }
        dropped
    }

    /// Drops the message at `index`. Closes the gap by shifting the earlier messages, because
    /// `index` is near the front.
    fn drop_at(&mut self, index: usize) {
        if let Some(up_to_index) = self.as_mut_slice().get_mut(..=index) {
            up_to_index.rotate_right(1);
            self.drop_first(1);
        }
    }

    /// Appends a message. Its seq must be above the tail.
    pub(crate) fn push(&mut self, message: QueuedMessage) {
        debug_assert!(self.tail() < message.seq);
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
        let len_before = self.len();
        self.retain(|message| !message.is_expired(now_ms));
        (len_before - self.len()) as u64
    }

    /// Removes the messages up to `up_to_seq` and those in `seqs`, and returns the number of
    /// removed messages. `seqs` need not be sorted and may contain seqs that are not in the
    /// mailbox.
    pub(crate) fn ack(&mut self, up_to_seq: u64, seqs: &[u64]) -> u32 {
        let len_before = self.len();
        self.drop_first(self.as_slice().partition_point(|message| message.seq <= up_to_seq));
        let mut seqs: Vec<u64> = seqs.iter().copied().filter(|seq| *seq > up_to_seq).collect();
        if !seqs.is_empty() && !self.is_empty() {
            seqs.sort_unstable();
            self.retain(|message| seqs.binary_search(&message.seq).is_err());
        }
        u32::try_from(len_before - self.len()).unwrap_or(u32::MAX)
    }

    /// Removes all messages, and returns their count and total body size.
    pub(crate) fn clear(&mut self) -> MailboxUsage {
        std::mem::take(self).usage()
    }

    fn drop_first(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        match self.as_slice().get(count..).unwrap_or(&[]) {
            [] => *self = Self::Empty,
            [last] => *self = Self::One(*last),
            _ => {
                if let Self::Many(queue) = self {
                    queue.drop_first(count);
                }
            }
        }
    }

    fn retain(&mut self, is_retained: impl Fn(&QueuedMessage) -> bool) {
        let mut retained = Self::default();
        let messages = self.iter().filter(|message| is_retained(message));
        messages.for_each(|message| retained.push(*message));
        *self = retained;
    }
}

#[cfg(test)]
mod tests;
