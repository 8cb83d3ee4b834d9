//! Messages as the database of a device stores them.

use prost::Message as _;

pub use crate::content::MessageKey;
use crate::{
    content::{Amendment, Attachment, CustomContent, Extras, InvalidDetails, MessageDetails},
    encryption::{Content, ContentKind, DetailedText, Stamp},
};

/// A message with its stamp. Messages of release 0.2 and those that are not encrypted have none.
pub(crate) type StampedMessage = (LocalMessage, Option<Stamp>);

/// The progress of a message. A state is replaced only by a higher one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum MessageState {
    /// This device could not decrypt the message, and has asked the sender to send it again.
    Missing = 0,
    /// A message of this device that no gateway has accepted.
    Waiting = 1,
    /// A message of this user that is durable at the store.
    Sent = 2,
    /// A device of the recipient has received the message.
    Delivered = 3,
    /// The recipient has read it.
    Read = 4,
    /// The message was refused permanently. [`LocalMessage::refusal`] says why.
    Refused = 5,
    /// A newer release has written the message. This device reads it after an update.
    Unsupported = 15,
    /// A received message that was not shown.
    Unread = 16,
    /// A received message that was shown. The sender does not know it yet.
    Shown = 17,
    /// The sender knows that the message was shown.
    ReadReported = 18,
}

impl MessageState {
    const ALL: [Self; 10] = [
        Self::Missing,
        Self::Waiting,
        Self::Sent,
        Self::Delivered,
        Self::Read,
        Self::Refused,
        Self::Unsupported,
        Self::Unread,
        Self::Shown,
        Self::ReadReported,
    ];

    /// The state with this number.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|state| *state as u8 == number)
    }
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageBody {
    /// Text that a person wrote.
    Text(String),
    /// Data of the application, or a text with details: see [`Self::text`].
    Data(Vec<u8>),
    /// A body that this release cannot read.
    Unreadable(Vec<u8>),
}

impl MessageBody {
    /// A text with details. It is a [`MessageBody::Data`], which [`Self::text`] and
    /// [`Self::details`] read.
    ///
    /// # Errors
    /// See [`InvalidDetails`].
    pub fn with_details(text: &str, details: &MessageDetails) -> Result<Self, InvalidDetails> {
        details.check()?;
        Ok(Self::Data(DetailedText { text, details: &details.to_json() }.pack()))
    }

    /// The text of a message of any kind. `None` for data of the application.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Data(data) => DetailedText::unpack(data).map(|it| it.text),
            Self::Unreadable(_) => None,
        }
    }

    /// `None` for a plain text or data, and for details that are invalid or of an unknown kind.
    #[must_use]
    pub fn details(&self) -> Option<MessageDetails> {
        let details = self.extras().details;
        (!details.is_empty()).then(|| MessageDetails::from_json(&details).ok())?
    }

    /// The attachment. Its name is safe to use as the name of a file.
    #[must_use]
    pub fn file(&self) -> Option<Attachment> {
        self.extras().file?.sanitize()
    }

    /// The content of a kind of the application.
    #[must_use]
    pub fn custom(&self) -> Option<CustomContent> {
        self.extras().custom
    }

    /// Checks a body that an application wants to send. Its bytes may come from another user, so
    /// they must not edit, delete or replace anything in this user's name.
    pub fn check_for_sending(&self) -> Result<(), crate::ContentError> {
        self.extras().amendment.map_or(Ok(()), |_| Err(crate::ContentError::ReservedData))
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Data(data) | Self::Unreadable(data) => data,
        }
    }

    pub(crate) fn extras(&self) -> Extras {
        match self {
            Self::Data(data) => Extras::unpack(data),
            _ => Extras::default(),
        }
    }

    pub(crate) fn with_text(&self, text: &str) -> Self {
        match DetailedText::unpack(self.as_bytes()) {
            Some(old) => Self::Data(DetailedText { text, ..old }.pack()),
            None => Self::Text(text.to_owned()),
        }
    }
}

/// A message in the database of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalMessage {
    /// Identifies the message.
    pub key: MessageKey,
    /// The sending device.
    pub from_device: u16,
    /// The other user of the conversation.
    pub conversation: Vec<u8>,
    /// The time at which the message was written, in Unix milliseconds by the clock of the sending
    /// device.
    pub written_at_ms: u64,
    /// Whether the message was encrypted.
    pub is_encrypted: bool,
    /// The progress of the message.
    pub state: MessageState,
    /// Why the message was refused, if it was.
    pub refusal: Option<String>,
    /// The content.
    pub body: MessageBody,
}

/// The encoded form of a [`LocalMessage`], without its `state` field.
#[derive(Clone, PartialEq, prost::Message)]
struct MessageRecord {
    #[prost(bytes = "vec", tag = "1")]
    message_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    from_user: Vec<u8>,
    #[prost(uint32, tag = "3")]
    from_device: u32,
    #[prost(bytes = "vec", tag = "4")]
    conversation: Vec<u8>,
    #[prost(uint64, tag = "5")]
    written_at_ms: u64,
    #[prost(bool, tag = "6")]
    is_encrypted: bool,
    #[prost(oneof = "BodyRecord", tags = "7, 8, 9")]
    body: Option<BodyRecord>,
    #[prost(string, optional, tag = "10")]
    refusal: Option<String>,
    // Tags 11 to 25 belong to `store::stored_message::ProgressRecord`.
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum BodyRecord {
    #[prost(string, tag = "7")]
    Text(String),
    #[prost(bytes, tag = "8")]
    Data(Vec<u8>),
    #[prost(bytes, tag = "9")]
    Unreadable(Vec<u8>),
}

impl LocalMessage {
    /// A placeholder for a message that has not arrived. Its sending device is 0: unknown.
    pub(crate) fn missing(key: MessageKey, conversation: Vec<u8>, now_ms: u64) -> Self {
        Self {
            key,
            from_device: 0,
            conversation,
            written_at_ms: now_ms,
            is_encrypted: true,
            state: MessageState::Missing,
            refusal: None,
            body: MessageBody::Unreadable(Vec::new()),
        }
    }

    /// Turns a placeholder into the mark of a key change, as a backup has it. No other placeholder
    /// is unencrypted.
    pub(crate) fn into_key_change(self) -> Self {
        Self { is_encrypted: false, ..self }
    }

    pub(crate) fn is_key_change(&self) -> bool {
        self.state == MessageState::Missing && !self.is_encrypted
    }

    /// Encodes everything except the state, which changes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Self { key, conversation, refusal, .. } = self.clone();
        let body = match self.body.clone() {
            MessageBody::Text(text) => BodyRecord::Text(text),
            MessageBody::Data(data) => BodyRecord::Data(data),
            MessageBody::Unreadable(body) => BodyRecord::Unreadable(body),
        };
        let record = MessageRecord {
            message_id: key.message_id.to_vec(),
            from_user: key.from_user,
            from_device: self.from_device.into(),
            conversation,
            written_at_ms: self.written_at_ms,
            is_encrypted: self.is_encrypted,
            body: Some(body),
            refusal,
        };
        record.encode_to_vec()
    }

    /// Decodes the output of [`Self::encode`]. `None` if the bytes are not a message.
    #[must_use]
    pub fn decode(bytes: &[u8], state: MessageState) -> Option<Self> {
        let record = MessageRecord::decode(bytes).ok()?;
        let message_id = record.message_id.try_into().ok()?;
        Some(Self {
            key: MessageKey { from_user: record.from_user, message_id },
            from_device: record.from_device.try_into().ok()?,
            conversation: record.conversation,
            written_at_ms: record.written_at_ms,
            is_encrypted: record.is_encrypted,
            state,
            refusal: record.refusal,
            body: match record.body? {
                BodyRecord::Text(text) => MessageBody::Text(text),
                BodyRecord::Data(data) => MessageBody::Data(data),
                BodyRecord::Unreadable(body) => MessageBody::Unreadable(body),
            },
        })
    }

    /// `None` for an unencrypted message, because the server could have forged it.
    pub(crate) fn amendment(&self) -> Option<Amendment> {
        if self.is_encrypted { self.body.extras().amendment } else { None }
    }

    /// The content to encrypt. `None` for a body that this device could not read.
    pub(crate) fn content(&self) -> Option<Content> {
        let kind = match &self.body {
            MessageBody::Text(text) => ContentKind::Text(text.clone()),
            MessageBody::Data(data) => ContentKind::Data(data.clone()),
            MessageBody::Unreadable(_) => return None,
        };
        Some(Content::new(&self.conversation[..], self.written_at_ms, kind))
    }
}

/// One attempt to send a message. The default is a first attempt that has not failed.
///
/// A device learns of failures and retries from copies, repeats, withdrawals, heads and the
/// history. These arrive in any order, so each names its attempt, and the latest attempt wins:
///
/// ```text
///  sent, 0 retries  <  failed, 0 retries  <  sent, 1 retry  <  failed, 1 retry  <  …  <  delivered
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SendAttempt {
    pub(crate) retries: u32,
    /// Why the attempt has failed, if it has.
    pub(crate) refusal: Option<String>,
}

impl SendAttempt {
    pub(crate) fn new(stamp: Option<&Stamp>, refusal: Option<String>) -> Self {
        Self { retries: stamp.map_or(0, |stamp| stamp.retries), refusal }
    }

    /// A retry that still waits does not count, because it may never leave its device.
    pub(crate) fn last_of(message: &LocalMessage, stamp: Option<&Stamp>) -> Self {
        let attempt = Self::new(stamp, message.refusal.clone());
        if message.state == MessageState::Waiting
            && let Some(retries) = attempt.retries.checked_sub(1)
        {
            return Self { retries, refusal: Some("it waits to be sent again".into()) };
        }
        attempt
    }

    pub(crate) fn is_failure_or_retry(&self) -> bool {
        *self != Self::default()
    }

    pub(crate) fn is_later_than(&self, other: &Self) -> bool {
        (self.retries, self.refusal.is_some()) > (other.retries, other.refusal.is_some())
    }
}
