//! A message that a connection hands out, and what decides about a message that is sent.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use bytes::Bytes;

use crate::{DeviceId, MessageKind, StoredMessage};

/// A message from [`Connection::next`](super::Connection::next). It stays in the mailbox until that
/// connection acknowledges it.
#[derive(Clone)]
pub struct Message {
    pub(super) stored: StoredMessage,
    pub(super) connection_id: u64,
}

impl Message {
    /// The id that the sender has chosen. A device recognises a message that it gets again by sender
    /// and id.
    #[must_use]
    pub fn id(&self) -> u128 {
        u128::from_be_bytes(self.stored.message_id)
    }

    /// The device that has sent the message.
    #[must_use]
    pub fn sender(&self) -> &DeviceId {
        &self.stored.from
    }

    /// The bytes that were sent.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.stored.body
    }

    /// In a cluster, the devices of Switchboard's own gateways also send receipts. Acknowledge them
    /// like any message.
    #[must_use]
    pub fn kind(&self) -> MessageKind {
        self.stored.kind
    }

    /// The position in the mailbox. Later messages have higher ones, with gaps.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.stored.seq
    }

    /// When the store has accepted the message.
    #[must_use]
    pub fn sent_at(&self) -> SystemTime {
        to_system_time(self.stored.enqueued_at_ms)
    }

    /// When the store removes the message, unless it is acknowledged before.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        to_system_time(self.stored.expires_at_ms)
    }
}

/// Does not print the body.
impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Message(seq {}, {} bytes)", self.seq(), self.body().len())
    }
}

/// What the store says about a message that it has accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SendOutcome {
    /// True if the store had the message already: from an earlier call, or from an attempt of this
    /// call whose answer was lost.
    pub is_repeat: bool,
    /// The recipient's devices that miss the message, because their mailboxes are full. At least one
    /// other device has it. Empty for a repeat. To send it to them later, use a new id.
    pub full_mailboxes: Vec<u16>,
}

/// How a user treats the messages of one sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SenderRule {
    /// The user's policy decides.
    #[default]
    Unset,
    /// They arrive under every policy.
    Allowed,
    /// They are accepted and discarded, so the sender does not notice.
    Blocked,
    /// They are refused with [`NotAllowed`](super::DirectoryError::NotAllowed).
    Forbidden,
}

pub(super) fn to_system_time(unix_ms: u64) -> SystemTime {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms));
    time.unwrap_or(SystemTime::UNIX_EPOCH)
}
