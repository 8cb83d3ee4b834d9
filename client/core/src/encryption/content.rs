//! The content of a message, before it is encrypted.

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    franking::{KEY_BYTES, TAG_BYTES},
    v1::{ReportableContent, ReportedFile, ReportedMessage},
};

use super::{
    compression::{compress, decompress},
    extension::Stamp,
};
use crate::limits::MESSAGE_BYTES_MAX;

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The recipient. The sender's other devices get a copy of the message, and show it in the
    /// conversation with this user.
    pub to_user: Vec<u8>,
    /// The time at which the message was written, in Unix milliseconds by the clock of the sending
    /// device.
    pub written_at_ms: u64,
    /// The id of the earlier message, if this one repeats it after a [`ContentKind::Resend`].
    pub repeats: Option<[u8; 16]>,
    /// The text, data or request.
    pub kind: ContentKind,
}

/// The text, data or request in a message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ContentKind {
    /// Text that a person wrote.
    Text(String),
    /// Data of the application.
    Data(Vec<u8>),
    /// Requests messages again, because the requesting device could not decrypt them. The request
    /// starts a new encryption session for the repeated messages.
    Resend {
        /// The ids of the messages.
        message_ids: Vec<[u8; 16]>,
    },
    /// Passes the user's key to a new device of the same user.
    UserKeyTransfer(UserKeyTransfer),
    /// Earlier messages, for a new device of the same user.
    History(HistoryPart),
    /// Tells the other devices of the same user that the list of the user's devices has changed.
    NewDeviceList {
        /// The version of the new list.
        version: u64,
    },
    /// Tells another device of the same user that messages were read.
    ReadNotice {
        /// The sender of the messages.
        from_user: Vec<u8>,
        /// The ids of the messages.
        message_ids: Vec<[u8; 16]>,
    },
}

/// What a new device gets from another device of its user.
#[derive(Clone, PartialEq, Eq)]
pub struct UserKeyTransfer {
    /// The secret of the new device's link code. It proves that the sending device has seen the
    /// code.
    pub secret: [u8; 16],
    /// The private key of the user.
    pub user_key: [u8; 32],
}

impl std::fmt::Debug for UserKeyTransfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UserKeyTransfer").finish_non_exhaustive()
    }
}

/// A part of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryPart {
    /// Number of messages that the new device has after this part.
    pub messages_sent: u64,
    /// Number of messages of the whole history.
    pub messages_total: u64,
    /// The encoded messages, which this module does not read.
    pub messages: Vec<Vec<u8>>,
    /// The contacts with whom these messages were exchanged.
    pub contacts: Vec<KnownContact>,
    /// Whether no further part follows.
    pub is_last: bool,
}

/// A contact as it is passed to a new device, so that the new device can detect a change of the
/// contact's user key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownContact {
    /// The user.
    pub user: Vec<u8>,
    /// The signed list of the user's devices.
    pub device_list: Vec<u8>,
    /// Whether the user's key has changed, and nobody has confirmed it on the sending device.
    pub has_changed_key: bool,
}

/// The encoded form. Fields that a later release adds are ignored.
#[derive(Clone, PartialEq, prost::Message)]
struct ContentMessage {
    #[prost(bytes = "vec", tag = "1")]
    to_user: Vec<u8>,
    #[prost(uint64, tag = "2")]
    written_at_ms: u64,
    #[prost(oneof = "KindMessage", tags = "3, 4, 5, 7, 8, 9, 10, 11")]
    kind: Option<KindMessage>,
    #[prost(bytes = "vec", tag = "6")]
    repeats: Vec<u8>,
    /// Only beside a text. Tags 12 to 19 belong to `Extension`.
    #[prost(bytes = "vec", tag = "20")]
    details: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum KindMessage {
    #[prost(string, tag = "3")]
    Text(String),
    #[prost(bytes = "vec", tag = "4")]
    Data(Vec<u8>),
    #[prost(message, tag = "5")]
    Resend(ResendMessage),
    #[prost(message, tag = "7")]
    UserKeyTransfer(UserKeyTransferMessage),
    #[prost(message, tag = "8")]
    History(HistoryMessage),
    /// A text that is shorter in its compressed form.
    #[prost(bytes = "vec", tag = "9")]
    CompressedText(Vec<u8>),
    #[prost(uint64, tag = "10")]
    NewDeviceList(u64),
    #[prost(message, tag = "11")]
    ReadNotice(ReadNoticeMessage),
}

#[derive(Clone, PartialEq, prost::Message)]
struct ReadNoticeMessage {
    #[prost(bytes = "vec", tag = "1")]
    from_user: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    message_ids: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct UserKeyTransferMessage {
    #[prost(bytes = "vec", tag = "1")]
    secret: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    user_key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HistoryMessage {
    #[prost(uint64, tag = "1")]
    messages_sent: u64,
    #[prost(uint64, tag = "2")]
    messages_total: u64,
    #[prost(bytes = "vec", repeated, tag = "3")]
    messages: Vec<Vec<u8>>,
    #[prost(bool, tag = "4")]
    is_last: bool,
    #[prost(message, repeated, tag = "5")]
    contacts: Vec<ContactMessage>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ContactMessage {
    #[prost(bytes = "vec", tag = "1")]
    user: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    device_list: Vec<u8>,
    #[prost(bool, tag = "3")]
    has_changed_key: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ResendMessage {
    #[prost(bytes = "vec", repeated, tag = "1")]
    message_ids: Vec<Vec<u8>>,
}

impl Content {
    /// Creates a `Content` for `to_user`, written at `written_at_ms`.
    #[must_use]
    pub fn new(to_user: impl Into<Vec<u8>>, written_at_ms: u64, kind: ContentKind) -> Self {
        Self { to_user: to_user.into(), written_at_ms, repeats: None, kind }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let encode_text = |text: &str| {
            compress(text)
                .map_or_else(|| KindMessage::Text(text.to_owned()), KindMessage::CompressedText)
        };
        let mut details = Vec::new();
        let kind = match &self.kind {
            ContentKind::Text(text) => encode_text(text),
            ContentKind::Data(data) => match DetailedText::unpack(data) {
                Some(detailed) => {
                    details = detailed.details.to_vec();
                    encode_text(detailed.text)
                }
                None => KindMessage::Data(data.clone()),
            },
            ContentKind::Resend { message_ids } => {
                let message_ids = message_ids.iter().map(|id| id.to_vec()).collect();
                KindMessage::Resend(ResendMessage { message_ids })
            }
            ContentKind::UserKeyTransfer(UserKeyTransfer { secret, user_key }) => {
                KindMessage::UserKeyTransfer(UserKeyTransferMessage {
                    secret: secret.to_vec(),
                    user_key: user_key.to_vec(),
                })
            }
            ContentKind::History(part) => KindMessage::History(part.clone().into()),
            ContentKind::NewDeviceList { version } => KindMessage::NewDeviceList(*version),
            ContentKind::ReadNotice { from_user, message_ids } => {
                let from_user = from_user.clone();
                let message_ids = message_ids.iter().map(|id| id.to_vec()).collect();
                KindMessage::ReadNotice(ReadNoticeMessage { from_user, message_ids })
            }
        };
        let Self { to_user, written_at_ms, repeats, .. } = self;
        ContentMessage {
            to_user: to_user.clone(),
            written_at_ms: *written_at_ms,
            kind: Some(kind),
            repeats: repeats.map_or_else(Vec::new, |id| id.to_vec()),
            details,
        }
        .encode_to_vec()
    }

    /// Returns `None` if the bytes are not an encoded `Content`, or if this release does not know
    /// its kind.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let ContentMessage { to_user, written_at_ms, kind, repeats, details } =
            ContentMessage::decode(bytes).ok()?;
        let repeats = if repeats.is_empty() { None } else { Some(repeats.try_into().ok()?) };
        let from_text = |text: String| {
            if details.is_empty() {
                ContentKind::Text(text)
            } else {
                ContentKind::Data(DetailedText { text: &text, details: &details }.pack())
            }
        };
        let kind = match kind? {
            KindMessage::Text(text) => from_text(text),
            KindMessage::CompressedText(compressed) => from_text(decompress(&compressed)?),
            KindMessage::Data(data) => ContentKind::Data(data),
            KindMessage::Resend(ResendMessage { message_ids }) => {
                let ids = message_ids.into_iter().map(|id| id.try_into().ok());
                ContentKind::Resend { message_ids: ids.collect::<Option<_>>()? }
            }
            KindMessage::UserKeyTransfer(UserKeyTransferMessage { secret, user_key }) => {
                ContentKind::UserKeyTransfer(UserKeyTransfer {
                    secret: secret.try_into().ok()?,
                    user_key: user_key.try_into().ok()?,
                })
            }
            KindMessage::History(message) => ContentKind::History(message.into()),
            KindMessage::NewDeviceList(version) => ContentKind::NewDeviceList { version },
            KindMessage::ReadNotice(ReadNoticeMessage { from_user, message_ids }) => {
                let ids = message_ids.into_iter().map(|id| id.try_into().ok());
                ContentKind::ReadNotice { from_user, message_ids: ids.collect::<Option<_>>()? }
            }
        };
        Some(Self { to_user, written_at_ms, repeats, kind })
    }
}

impl From<HistoryPart> for HistoryMessage {
    fn from(part: HistoryPart) -> Self {
        let contacts = part.contacts.into_iter().map(|contact| {
            let KnownContact { user, device_list, has_changed_key } = contact;
            ContactMessage { user, device_list, has_changed_key }
        });
        Self {
            messages_sent: part.messages_sent,
            messages_total: part.messages_total,
            messages: part.messages,
            is_last: part.is_last,
            contacts: contacts.collect(),
        }
    }
}

impl From<HistoryMessage> for HistoryPart {
    fn from(message: HistoryMessage) -> Self {
        let contacts = message.contacts.into_iter().map(|contact| {
            let ContactMessage { user, device_list, has_changed_key } = contact;
            KnownContact { user, device_list, has_changed_key }
        });
        Self {
            messages_sent: message.messages_sent,
            messages_total: message.messages_total,
            messages: message.messages,
            contacts: contacts.collect(),
            is_last: message.is_last,
        }
    }
}

/// Random bytes, with which no data of an application begins by chance.
const MARK: [u8; 16] = 0xff53_4244_9c41_e7b2_5d08_a36f_71c4_2e9b_u128.to_be_bytes();

/// A text with details, in the form that it has on a device.
///
/// `MessageBody` and `ContentKind` hold it as data, because programs match the former exhaustively.
/// An envelope has the text in the usual field, so that every release can show it.
///
/// ```text
///   MARK 16 │ length of the details u32 │ details │ text
/// ```
pub(crate) struct DetailedText<'a> {
    pub(crate) text: &'a str,
    /// Never empty.
    pub(crate) details: &'a [u8],
}

impl<'a> DetailedText<'a> {
    pub(crate) fn pack(&self) -> Vec<u8> {
        let length = (self.details.len() as u32).to_le_bytes();
        [&MARK[..], &length, self.details, self.text.as_bytes()].concat()
    }

    pub(crate) fn unpack(data: &'a [u8]) -> Option<Self> {
        let (length, rest) = data.strip_prefix(&MARK)?.split_first_chunk()?;
        let (details, text) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        (!details.is_empty()).then_some(Self { text: str::from_utf8(text).ok()?, details })
    }
}

/// Opens the [franking](switchboard_api::franking) commitment of one envelope, and nothing else.
pub(crate) type FrankingKey = [u8; KEY_BYTES];
pub(crate) type FrankingTag = [u8; TAG_BYTES];

/// The stored form of what a report needs beside the content.
pub(crate) fn encode_proof(key: &FrankingKey, enqueued_at_ms: u64, tag: &FrankingTag) -> Vec<u8> {
    [key, &enqueued_at_ms.to_le_bytes()[..], tag].concat()
}

/// The part of the details of a text that a report can disclose.
#[derive(Clone, PartialEq, prost::Message)]
struct ReportableDetails {
    #[prost(message, optional, tag = "3")]
    file: Option<ReportedFile>,
}

impl Content {
    /// `None` without a seed or a file with a digest, and if the file might not fit into a report.
    pub(super) fn to_reported_file(&self, seed: &[u8]) -> Option<ReportedFile> {
        let ContentKind::Data(data) = &self.kind else { return None };
        let details = DetailedText::unpack(data)?.details.strip_prefix(&[0])?;
        let file = ReportableDetails::decode(details).ok()?.file?;
        let is_provable =
            !seed.is_empty() && !file.sha256.is_empty() && data.len() <= MESSAGE_BYTES_MAX;
        is_provable.then(|| ReportedFile { seed: Bytes::copy_from_slice(seed), ..file })
    }

    /// `None` for a content that no user sees. A text is reported without its details.
    pub(super) fn to_reportable(&self, message_id: [u8; 16]) -> Option<ReportableContent> {
        let (body, is_text) = match &self.kind {
            ContentKind::Text(text) => (text.as_bytes(), true),
            ContentKind::Data(data) => DetailedText::unpack(data)
                .map_or((&data[..], false), |it| (it.text.as_bytes(), true)),
            _ => return None,
        };
        let message_id = Bytes::copy_from_slice(&self.repeats.unwrap_or(message_id));
        Some(ReportableContent { message_id, body: Bytes::copy_from_slice(body), is_text })
    }

    /// Returns `None` if the stamp has no proof.
    pub(crate) fn to_reported(
        &self,
        message_id: [u8; 16],
        stamp: &Stamp,
    ) -> Option<ReportedMessage> {
        let (key, rest) = stamp.proof.split_at_checked(KEY_BYTES)?;
        let (time, tag) = rest.split_first_chunk()?;
        Some(ReportedMessage {
            content: Some(self.to_reportable(message_id)?),
            franking_key: Bytes::copy_from_slice(key),
            enqueued_at_ms: u64::from_le_bytes(*time),
            franking_tag: Bytes::copy_from_slice(tag),
            file: self.to_reported_file(&stamp.file_proof),
        })
    }
}
