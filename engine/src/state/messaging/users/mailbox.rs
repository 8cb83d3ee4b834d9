//! The message queue of one device, ordered by seq.
//!
//! ```text
//!   Empty
//!   One     the message itself
//!   Short   usage │ earliest expiry ──▶ a run: an array of up to 64 messages
//!   Deep    ──▶ a tree of runs
//! ```
//! Most mailboxes have at most one message, and such a mailbox needs no allocation. It stores no
//! usage or expiry either, because both follow from the message.
//!
//! In a single array, an acknowledgement in the middle of a deep mailbox would shift half of the
//! messages.

mod message_run;
mod run_tree;

use std::{collections::btree_map, ops::RangeInclusive};

use message_run::MessageRun;
use run_tree::{RunChanges, RunTree};

use super::QueuedMessage;
use crate::{
    command::{Ack, MessageKind, Rules},
    format::replayed::FORMAT_FULL_RECEIPT_LIMITS,
    limits::MAILBOX_RECEIPTS_DIVISOR,
    os::prefetch::{prefetch, prefetch_bytes},
};

/// The queued messages of one device.
#[derive(Clone, Debug, Default)]
pub(crate) enum Mailbox {
    #[default]
    Empty,
    One(QueuedMessage),
    /// Two or more messages.
    Short(MessageRun),
    /// Two or more runs.
    Deep(Box<RunTree>),
}

const _: () = assert!(size_of::<Mailbox>() <= 48);

impl Mailbox {
    /// The only run that can hold `seq`.
    #[inline]
    fn run_at(&self, seq: u64) -> &[QueuedMessage] {
        match self {
            Self::Empty => &[],
            Self::One(message) => std::slice::from_ref(message),
            Self::Short(run) => run.as_slice(),
            Self::Deep(tree) => tree.run_at(seq),
        }
    }

    /// The messages of the runs that follow [`Self::run_at`].
    #[inline]
    fn later_runs(&self, seq: u64) -> impl DoubleEndedIterator<Item = &QueuedMessage> {
        let runs = match self {
            Self::Deep(tree) => tree.runs_after(seq),
            _ => btree_map::Range::default(),
        };
        runs.flat_map(|(_, run)| run.as_slice())
    }

    /// Prefetches the first message, the last one, and the place for the next.
    #[inline]
    pub(crate) fn prefetch(&self) {
        match self {
            Self::Empty | Self::One(_) => {}
            Self::Short(run) => {
                let messages = run.as_slice().as_ptr_range();
                prefetch_bytes(messages.start, 3 * size_of::<QueuedMessage>());
                prefetch_bytes(messages.end.wrapping_sub(1), 2 * size_of::<QueuedMessage>());
            }
            Self::Deep(tree) => prefetch(&**tree),
        }
    }

    /// Reserves capacity for more messages. Has an effect only if there are two or more messages
    /// already.
    pub(crate) fn reserve(&mut self, additional: usize) {
        if let Self::Short(run) = self {
            run.reserve(additional);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.usage().messages as usize
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    fn usage_by_kind(&self) -> UsageByKind {
        match self {
            Self::Empty => UsageByKind::default(),
            Self::One(message) => UsageByKind::of_message(message),
            Self::Short(run) => run.usage(),
            Self::Deep(tree) => tree.usage(),
        }
    }

    /// Usage of all messages, including expired ones that have not been dropped.
    pub(crate) fn usage(&self) -> MailboxUsage {
        self.usage_by_kind().total()
    }

    /// The memory of the messages, with the mailbox's place in its table.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::One(_) => size_of::<Self>(),
            Self::Short(run) => size_of::<Self>() + run.capacity() * size_of::<QueuedMessage>(),
            Self::Deep(tree) => size_of::<Self>() + tree.memory_bytes(),
        }
    }

    pub(crate) fn usage_of(&self, kind: MessageKind) -> MailboxUsage {
        self.usage_by_kind().of_kind(kind)
    }

    /// The highest seq; 0 if the mailbox is empty.
    pub(crate) fn tail(&self) -> u64 {
        let last_run = if let Self::Deep(tree) = self { tree.last_run() } else { self.run_at(0) };
        last_run.last().map_or(0, |message| message.seq())
    }

    /// The highest seq of a message that has not expired at `now_ms`; 0 if there is no such
    /// message.
    pub(crate) fn tail_at(&self, now_ms: u64) -> u64 {
        if self.next_expiry_ms() > now_ms {
            return self.tail();
        }
        let message = self.iter().rev().find(|message| !message.is_expired(now_ms));
        message.map_or(0, |message| message.seq())
    }

    /// A lower bound of the earliest expiry. Before that time no message has to be dropped.
    pub(crate) fn next_expiry_ms(&self) -> u64 {
        match self {
            Self::Empty => u64::MAX,
            Self::One(message) => message.expires_at_ms(),
            Self::Short(run) => run.next_expiry_ms(),
            Self::Deep(tree) => tree.next_expiry_ms(),
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &QueuedMessage> {
        self.run_at(0).iter().chain(self.later_runs(0))
    }

    /// The caller may change only the locations of the messages.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut QueuedMessage> {
        let (only_run, runs) = match self {
            Self::Empty => (&mut [][..], btree_map::ValuesMut::default()),
            Self::One(message) => (std::slice::from_mut(message), btree_map::ValuesMut::default()),
            Self::Short(run) => (run.as_mut_slice(), btree_map::ValuesMut::default()),
            Self::Deep(tree) => (&mut [][..], tree.runs_mut()),
        };
        only_run.iter_mut().chain(runs.flat_map(MessageRun::as_mut_slice))
    }

    /// The messages after `seq`, in order.
    pub(crate) fn messages_after(&self, seq: u64) -> impl Iterator<Item = &QueuedMessage> {
        let run = self.run_at(seq);
        let start = run.partition_point(|message| message.seq() <= seq);
        run[start..].iter().chain(self.later_runs(seq))
    }

    /// The messages that have expired at `now_ms`, in no defined order.
    pub(crate) fn expired(&self, now_ms: u64) -> impl Iterator<Item = &QueuedMessage> {
        let (only_run, due_runs) = match self {
            Self::Deep(tree) => (&[][..], Some(tree.due_runs(now_ms))),
            other => (other.run_at(0), None),
        };
        let candidates = only_run.iter().chain(due_runs.into_iter().flatten().flatten());
        candidates.filter(move |message| message.is_expired(now_ms))
    }

    pub(crate) fn get(&self, seq: u64) -> Option<&QueuedMessage> {
        self.run_from(seq)?.first()
    }

    /// The message with this seq, and the later messages of the same run. `None` if the seq is absent.
    pub(crate) fn run_from(&self, seq: u64) -> Option<&[QueuedMessage]> {
        let run = self.run_at(seq);
        run.get(run.binary_search_by_key(&seq, QueuedMessage::seq).ok()?..)
    }

    /// The messages that `ack` would remove. One that it names twice comes twice.
    pub(crate) fn select(&self, ack: &Ack) -> impl Iterator<Item = &QueuedMessage> {
        let prefix = self.iter().take_while(|message| message.seq() <= ack.up_to_seq);
        prefix.chain(ack.seqs.iter().filter_map(|seq| self.get(*seq)))
    }

    /// The seq of the first message, minus 1; 0 if the mailbox is empty.
    pub(crate) fn ack_floor(&self) -> u64 {
        self.iter().next().map_or(0, |message| message.seq().saturating_sub(1))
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
    pub(crate) fn drop_oldest(
        &mut self,
        body_len: usize,
        rules: &Rules,
        mut on_drop: impl FnMut(&QueuedMessage),
    ) -> u32 {
        if body_len as u64 > rules.mailbox_bytes_max {
            return 0;
        }
        let mut dropped = 0;
        while !self.has_room_for(MessageKind::Content, body_len, rules, 1) {
            let Some(oldest) = self.find_oldest_content() else { break };
            on_drop(&oldest);
            self.remove(oldest.seq()..=oldest.seq());
            dropped += 1;
        }
        dropped
    }

    fn find_oldest_content(&mut self) -> Option<QueuedMessage> {
        let after_seq = if let Self::Deep(tree) = self { tree.content_after_seq } else { 0 };
        let oldest =
            *self.messages_after(after_seq).find(|it| it.kind() == MessageKind::Content)?;
        if let Self::Deep(tree) = self {
            tree.content_after_seq = oldest.seq() - 1;
        }
        Some(oldest)
    }

    /// Appends a message. Its seq must be above that of every earlier message.
    #[inline]
    pub(crate) fn push(&mut self, message: QueuedMessage) {
        debug_assert!(self.tail() < message.seq());
        match self {
            Self::Empty => *self = Self::One(message),
            Self::Short(run) if !run.is_full() => run.push(message),
            Self::Deep(tree) => tree.push(message),
            Self::One(_) | Self::Short(_) => self.grow_and_push(message),
        }
    }

    fn grow_and_push(&mut self, message: QueuedMessage) {
        *self = match std::mem::take(self) {
            Self::One(first) => Self::Short(MessageRun::new(first)),
            Self::Short(run) => Self::Deep(Box::new(RunTree::new(run))),
            other => other,
        };
        self.push(message);
    }

    /// Drops the messages that have expired at `now_ms`, and returns how many there were.
    pub(crate) fn drop_expired(&mut self, now_ms: u64) -> u64 {
        if self.next_expiry_ms() > now_ms {
            return 0;
        }
        let len_before = self.len();
        match self {
            Self::Empty | Self::One(_) => *self = Self::Empty,
            Self::Short(run) => run.drop_expired(now_ms),
            Self::Deep(tree) => tree.drop_expired(now_ms),
        }
        self.shrink();
        (len_before - self.len()) as u64
    }

    /// Removes the messages up to `up_to_seq` and those in `seqs`, and returns the number of
    /// removed messages. `seqs` need not be sorted and may contain seqs that are not in the
    /// mailbox.
    pub(crate) fn ack(&mut self, up_to_seq: u64, seqs: &[u64]) -> u32 {
        let len_before = self.len();
        if up_to_seq >= self.tail() {
            *self = Self::Empty;
        } else if up_to_seq > 0 {
            self.remove(0..=up_to_seq);
        }
        // Seqs usually ascend. Removing the last one first shifts fewer messages.
        for seq in seqs.iter().rev() {
            self.remove(*seq..=*seq);
        }
        u32::try_from(len_before - self.len()).unwrap_or(u32::MAX)
    }

    /// Ranges of seqs, outside of which no message was added or removed since the last call with this
    /// `kind`. Only a deep mailbox remembers that, so any other returns all seqs.
    pub(crate) fn take_changed_seqs(
        &mut self,
        kind: MessageKind,
    ) -> impl Iterator<Item = RangeInclusive<u64>> + use<> {
        let changes = match self {
            Self::Deep(tree) => tree.take_changes(kind),
            _ => RunChanges::default(),
        };
        changes.into_ranges()
    }

    /// Removes all messages, and returns their count and total body size.
    pub(crate) fn clear(&mut self) -> MailboxUsage {
        std::mem::take(self).usage()
    }

    fn remove(&mut self, seqs: RangeInclusive<u64>) {
        match self {
            Self::One(message) if seqs.contains(&message.seq()) => *self = Self::Empty,
            Self::Empty | Self::One(_) => {}
            Self::Short(run) => run.remove(&seqs),
            Self::Deep(tree) => tree.remove(&seqs),
        }
        self.shrink();
    }

    /// Changes to a smaller form after a removal, if the messages fit one.
    fn shrink(&mut self) {
        if let Self::Deep(tree) = self
            && let Some(run) = tree.take_only_run()
        {
            *self = Self::Short(run);
        }
        if self.len() <= 1 {
            *self = self.run_at(0).first().map_or(Self::Empty, |last| Self::One(*last));
        }
    }
}

#[cfg(test)]
mod tests;

/// Number of messages and total size of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MailboxUsage {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl MailboxUsage {
    pub(crate) fn of_message(message: &QueuedMessage) -> Self {
        Self { messages: 1, bytes: message.body_len() as u64 }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

/// Usage of a mailbox by kind of message. 32 bits are enough for the counts of one mailbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct UsageByKind {
    content_bytes: u64,
    receipt_bytes: u64,
    content: u32,
    receipts: u32,
}

impl UsageByKind {
    fn of_message(message: &QueuedMessage) -> Self {
        let mut usage = Self::default();
        usage.add(message);
        usage
    }

    fn of_kind(&self, kind: MessageKind) -> MailboxUsage {
        let (messages, bytes) = match kind {
            MessageKind::Content => (self.content, self.content_bytes),
            MessageKind::Receipt => (self.receipts, self.receipt_bytes),
        };
        MailboxUsage { messages: u64::from(messages), bytes }
    }

    fn total(&self) -> MailboxUsage {
        self.of_kind(MessageKind::Content).plus(self.of_kind(MessageKind::Receipt))
    }

    fn counts_mut(&mut self, kind: MessageKind) -> (&mut u32, &mut u64) {
        match kind {
            MessageKind::Content => (&mut self.content, &mut self.content_bytes),
            MessageKind::Receipt => (&mut self.receipts, &mut self.receipt_bytes),
        }
    }

    fn add(&mut self, message: &QueuedMessage) {
        let (messages, bytes) = self.counts_mut(message.kind());
        *messages = messages.saturating_add(1);
        *bytes += message.body_len() as u64;
    }

    fn minus(self, part: Self) -> Self {
        Self {
            content_bytes: self.content_bytes - part.content_bytes,
            receipt_bytes: self.receipt_bytes - part.receipt_bytes,
            content: self.content - part.content,
            receipts: self.receipts - part.receipts,
        }
    }
}
