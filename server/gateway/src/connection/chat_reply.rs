//! What a chat process replied to one send or one batch of receipts.

use std::time::Duration;

use switchboard_api::{device::v1::error::Code, v1::ItemStatus};

/// The reply of a chat process. If the stream to the chat breaks, the reply is
/// [`ChatReply::UNAVAILABLE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChatReply {
    pub(crate) status: ItemStatus,
    /// The time at which the item was stored, in Unix milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) retry_after_ms: u64,
    /// True if the status is `Overloaded` because the store's memory is full.
    pub(crate) is_memory_full: bool,
}

/// What the gateway does after a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyOutcome {
    /// The item is durable.
    Stored,
    /// The item has to be sent again.
    Retry,
    /// The item is refused permanently.
    Rejected,
}

impl ChatReply {
    /// No reply came: the item may or may not have been stored.
    pub(crate) const UNAVAILABLE: Self = Self {
        status: ItemStatus::Unavailable,
        at_ms: 0,
        retry_after_ms: 0,
        is_memory_full: false,
    };

    pub(crate) fn outcome(&self) -> ReplyOutcome {
        match self.status {
            ItemStatus::Ok | ItemStatus::Duplicate => ReplyOutcome::Stored,
            ItemStatus::Overloaded | ItemStatus::Unavailable => ReplyOutcome::Retry,
            _ => ReplyOutcome::Rejected,
        }
    }

    pub(crate) fn retry_after(&self) -> Duration {
        Duration::from_millis(self.retry_after_ms.min(10_000))
    }

    /// The error code for the device.
    pub(crate) fn code(&self) -> Code {
        match self.status {
            ItemStatus::MailboxFull => Code::MailboxFull,
            ItemStatus::TooLarge => Code::TooLarge,
            ItemStatus::Invalid => Code::Invalid,
            ItemStatus::Overloaded => Code::Overloaded,
            ItemStatus::Unavailable => Code::Unavailable,
            ItemStatus::Fenced => Code::DevicesChanged,
            ItemStatus::NotAllowed => Code::NotAllowed,
            _ => Code::Internal,
        }
    }

    /// The error message for the device.
    pub(crate) fn error_message(&self) -> &'static str {
        match self.status {
            ItemStatus::MailboxFull => "the recipient's mailbox is full",
            ItemStatus::TooLarge => "the message is too large",
            ItemStatus::Invalid => "invalid message, or the recipient has no such device",
            ItemStatus::Overloaded => "the servers are busy",
            ItemStatus::Unavailable => "the servers cannot be reached",
            ItemStatus::Fenced => "the recipient's devices have changed",
            ItemStatus::NotAllowed => "the recipient does not accept messages from you",
            _ => "the message was refused",
        }
    }
}
