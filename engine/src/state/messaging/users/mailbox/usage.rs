//! Number and size of queued messages.

use crate::{MessageKind, state::messaging::users::QueuedMessage};

/// Number of messages and total size of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MailboxUsage {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl MailboxUsage {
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
pub(super) struct UsageByKind {
    pub(super) content_bytes: u64,
    pub(super) receipt_bytes: u64,
    pub(super) content: u32,
    pub(super) receipts: u32,
}

impl UsageByKind {
    pub(super) fn of_message(message: &QueuedMessage) -> Self {
        let mut usage = Self::default();
        usage.add(message);
        usage
    }

    pub(super) fn of_kind(&self, kind: MessageKind) -> MailboxUsage {
        let (messages, bytes) = match kind {
            MessageKind::Content => (self.content, self.content_bytes),
            MessageKind::Receipt => (self.receipts, self.receipt_bytes),
        };
        MailboxUsage { messages: u64::from(messages), bytes }
    }

    pub(super) fn total(&self) -> MailboxUsage {
        self.of_kind(MessageKind::Content).plus(self.of_kind(MessageKind::Receipt))
    }

    fn counts_mut(&mut self, kind: MessageKind) -> (&mut u32, &mut u64) {
        match kind {
            MessageKind::Content => (&mut self.content, &mut self.content_bytes),
            MessageKind::Receipt => (&mut self.receipts, &mut self.receipt_bytes),
        }
    }

    pub(super) fn add(&mut self, message: &QueuedMessage) {
        let (messages, bytes) = self.counts_mut(message.kind());
        *messages = messages.saturating_add(1);
        *bytes += message.body_len() as u64;
    }

    pub(super) fn minus(self, part: Self) -> Self {
        Self {
            content_bytes: self.content_bytes - part.content_bytes,
            receipt_bytes: self.receipt_bytes - part.receipt_bytes,
            content: self.content - part.content,
            receipts: self.receipts - part.receipts,
        }
    }
}
