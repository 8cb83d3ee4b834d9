//! Requests for the messages of a mailbox, and the answers of the store.

use switchboard_api::{
    own_copy,
    v1::{ConnectionRef, Message, message::Kind},
};

use super::device_name::DeviceName;

/// What delivery needs to know about a session that the store has just granted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClaimedSession {
    pub(crate) epoch: u64,
    /// The highest seq in the mailbox; 0 if the mailbox is empty.
    pub(crate) tail: u64,
}

/// A request for messages of a mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PageRequest {
    pub(crate) id: u64,
    pub(crate) after_seq: u64,
    pub(crate) messages_max: u32,
    pub(crate) bytes_max: u32,
    /// The replica that answers must have applied this position.
    pub(crate) min_position: u64,
}

/// The answer to a [`PageRequest`].
#[derive(Debug, Clone, Default)]
pub(crate) struct FetchedPage {
    pub(crate) messages: Vec<Message>,
    /// Whether the mailbox has further messages after this page.
    pub(crate) more: bool,
    /// The highest seq in the mailbox.
    pub(crate) tail: u64,
}

/// What the gateway remembers of a delivered message, to handle the device's acknowledgement.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DeliveredMessage {
    pub(crate) seq: u64,
    pub(crate) kind: Kind,
    pub(crate) from: DeviceName,
    pub(crate) message_id: [u8; 16],
    pub(crate) body_len: usize,
    /// The sender's connection, if the message was pushed and the sender accepts direct receipts.
    pub(crate) receipt_to: Option<ConnectionRef>,
    /// Whether the device has said that it cannot show the message.
    pub(crate) is_unreadable: bool,
}

impl DeliveredMessage {
    pub(crate) fn new(message: &Message, receipt_to: Option<ConnectionRef>) -> Self {
        Self {
            seq: message.seq,
            kind: message.kind(),
            from: message.from.as_ref().map(DeviceName::from).unwrap_or_default(),
            message_id: message.message_id.as_ref().try_into().unwrap_or_default(),
            body_len: message.body.len(),
            receipt_to,
            is_unreadable: false,
        }
    }

    /// Whether this is a copy of a message that `user` sent from another device.
    pub(crate) fn is_own_copy(&self, user: &[u8]) -> bool {
        self.from.user() == user && own_copy::original(&self.message_id).is_some()
    }
}
