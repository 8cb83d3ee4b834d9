//! Messages and conversations as the application sees them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use switchboard_messenger::{self as native, LocalMessage, MessageBody};

use crate::{
    ids::{format_message_id, format_user},
    limits::WRITTEN_AT_MS_MAX,
};

/// The progress of a message.
#[derive(Debug, uniffi::Enum)]
pub enum MessageState {
    /// A message of this user that is stored on this device only.
    Waiting,
    /// It is durable at the server.
    Sent,
    /// A device of the recipient has stored it.
    Delivered,
    /// The recipient has read it.
    Read,
    /// It was refused permanently.
    Failed,
    /// A received message that was not shown.
    Unread,
    /// A received message that was shown.
    Shown,
}

/// A message in the database of this device.
#[derive(Debug, uniffi::Record)]
pub struct Message {
    /// Unique among the messages of its sender.
    pub id: String,
    /// The user who has written the message.
    pub from_user: String,
    /// The device on which it was written.
    pub from_device: u16,
    /// The other user of the conversation.
    pub conversation: String,
    /// The time at which it was written, by the clock of the sending device.
    pub written_at: SystemTime,
    /// Whether it was encrypted between the devices.
    pub encrypted: bool,
    /// The progress of the message.
    pub state: MessageState,
    /// Why the message has failed.
    pub refusal: Option<String>,
    /// The text. Unset if the message has data.
    pub text: Option<String>,
    /// Data of the application.
    pub data: Option<Vec<u8>>,
}

/// A part of a conversation.
#[derive(Debug, uniffi::Record)]
pub struct HistoryPage {
    /// The messages, oldest first.
    pub messages: Vec<Message>,
    /// The cursor to pass to `history` for older messages. Unset if there are none.
    pub before: Option<i64>,
}

/// A conversation with its newest message.
#[derive(Debug, uniffi::Record)]
pub struct Conversation {
    /// The other user.
    pub user: String,
    /// The newest message.
    pub newest: Message,
    /// Number of messages that were not shown.
    pub unread: u64,
}

impl From<native::MessageState> for MessageState {
    fn from(state: native::MessageState) -> Self {
        use native::MessageState as Native;
        match state {
            Native::Waiting => Self::Waiting,
            Native::Sent => Self::Sent,
            Native::Delivered => Self::Delivered,
            Native::Read => Self::Read,
            Native::Refused => Self::Failed,
            // Pages and events leave out missing and unsupported messages.
            Native::Unread | Native::Missing | Native::Unsupported => Self::Unread,
            Native::Shown | Native::ReadReported => Self::Shown,
        }
    }
}

impl From<LocalMessage> for Message {
    fn from(message: LocalMessage) -> Self {
        let (text, data) = match message.body {
            MessageBody::Text(text) => (Some(text), None),
            MessageBody::Data(data) | MessageBody::Unreadable(data) => (None, Some(data)),
        };
        let written_at_ms = message.written_at_ms.min(WRITTEN_AT_MS_MAX);
        Self {
            id: format_message_id(message.key.message_id),
            from_user: format_user(&message.key.from_user),
            from_device: message.from_device,
            conversation: format_user(&message.conversation),
            written_at: UNIX_EPOCH + Duration::from_millis(written_at_ms),
            encrypted: message.is_encrypted,
            state: message.state.into(),
            refusal: message.refusal,
            text,
            data,
        }
    }
}

impl From<native::HistoryPage> for HistoryPage {
    fn from(page: native::HistoryPage) -> Self {
        Self { messages: convert_all(page.messages), before: page.before }
    }
}

impl From<native::ConversationSummary> for Conversation {
    fn from(native::ConversationSummary { newest, unread }: native::ConversationSummary) -> Self {
        Self { user: format_user(&newest.conversation), newest: newest.into(), unread }
    }
}

pub(crate) fn convert_all<T>(items: Vec<impl Into<T>>) -> Vec<T> {
    items.into_iter().map(Into::into).collect()
}
