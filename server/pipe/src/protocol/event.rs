//! The lines that the gateway reads.

use std::{
    fmt::Display,
    io::{self, Write},
    ops::Not,
    time::SystemTime,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Serialize, Serializer};
use serde_json::ser::Formatter;
use switchboard_engine::{
    DirectoryError, ExpiryReceipt, MessageKind,
    directory::{ConnectionEnd, DeviceSession, DeviceStatus, Message, MissedDeadline, SendOutcome},
};
use uuid::Uuid;

use super::{command::PipeMessageId, fields::RepeatedValue};

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum PipeEvent<'a> {
    Ready,
    Connected {
        connection: u64,
        /// The temporary number of a shared connection.
        #[serde(skip_serializing_if = "Option::is_none")]
        device: Option<u16>,
        /// For a shared connection: whether it continues an earlier tab.
        #[serde(skip_serializing_if = "Option::is_none")]
        resumed: Option<bool>,
    },
    Message(DeliveryFields<'a>),
    Receipt(DeliveryFields<'a>),
    Sent {
        #[serde(flatten)]
        caller: PipeCaller,
        id: &'a RepeatedValue,
        #[serde(serialize_with = "serialize_uuid")]
        message_id: Uuid,
        #[serde(skip_serializing_if = "Option::is_none")]
        expires_at_ms: Option<u64>,
        #[serde(skip_serializing_if = "Not::not")]
        is_repeat: bool,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        full_mailboxes: Vec<u16>,
    },
    Refused(FailureFields<'a>),
    Failed(FailureFields<'a>),
    Ended {
        connection: u64,
        #[serde(flatten)]
        cause: FailureCause,
    },
    Done {
        request: u64,
    },
    Located {
        request: u64,
        sessions: Vec<SessionFields<'a>>,
    },
    Devices {
        request: u64,
        devices: Vec<DeviceFields>,
    },
    Expired {
        request: u64,
        expired: Vec<NoticeFields<'a>>,
    },
    Revoked {
        request: u64,
        revoked_at_ms: u64,
    },
    Presence {
        request: u64,
        user: NameField<'a>,
        sessions: Vec<SessionFields<'a>>,
    },
    Interrupted(FailureFields<'a>),
    Health {
        request: u64,
        is_ready: bool,
    },
    Error {
        #[serde(flatten)]
        origin: &'a LineOrigin,
        reason: &'a str,
    },
}

impl<'a> PipeEvent<'a> {
    pub(crate) fn message(connection: u64, message: &'a Message) -> Self {
        let body = match str::from_utf8(message.body()) {
            Ok(text) => BodyField::Text(text),
            Err(_) => BodyField::Base64(BASE64_STANDARD.encode(message.body())),
        };
        let fields = DeliveryFields {
            connection,
            seq: message.seq(),
            id: Uuid::from_u128(message.id()),
            from: NameField(&message.sender().user),
            from_device: message.sender().device,
            sent_at_ms: to_unix_ms(message.sent_at()),
            expires_at_ms: to_unix_ms(message.expires_at()),
            body,
        };
        match message.kind() {
            MessageKind::Content => Self::Message(fields),
            MessageKind::Receipt => Self::Receipt(fields),
        }
    }

    pub(crate) fn sent(caller: PipeCaller, id: &'a PipeMessageId, outcome: SendOutcome) -> Self {
        let SendOutcome { is_repeat, full_mailboxes, expires_at, .. } = outcome;
        let expires_at_ms = expires_at.map(to_unix_ms);
        let message_id = Uuid::from_u128(id.number);
        Self::Sent {
            caller,
            id: &id.as_given,
            message_id,
            expires_at_ms,
            is_repeat,
            full_mailboxes,
        }
    }

    /// `id` is that of the message, if the call was a send.
    pub(crate) fn failure(
        caller: PipeCaller,
        id: Option<&'a RepeatedValue>,
        cause: FailureCause,
    ) -> Self {
        let fields = FailureFields { caller, id, cause };
        if fields.cause.needs_repeat() { Self::Failed(fields) } else { Self::Refused(fields) }
    }

    pub(crate) fn interrupted(request: u64, cause: FailureCause) -> Self {
        Self::Interrupted(FailureFields { caller: PipeCaller::Request(request), id: None, cause })
    }

    pub(crate) fn append_to(&self, out: &mut Vec<u8>) {
        append_line(self, out);
    }
}

/// The number by which the gateway recognises an answer.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PipeCaller {
    Connection(u64),
    Request(u64),
}

/// The fields by which the gateway recognises an invalid line, as far as they could be read.
#[derive(PartialEq, Serialize)]
pub(crate) struct LineOrigin {
    pub(super) line: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) connection: Option<RepeatedValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) request: Option<RepeatedValue>,
    /// With the id of a `send`, the gateway can refuse one message and keep its device connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<RepeatedValue>,
}

#[derive(Serialize)]
pub(crate) struct FailureFields<'a> {
    #[serde(flatten)]
    caller: PipeCaller,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a RepeatedValue>,
    #[serde(flatten)]
    cause: FailureCause,
}

#[derive(Serialize)]
pub(crate) struct DeliveryFields<'a> {
    connection: u64,
    /// A string, because a number of JavaScript has only 53 bits.
    #[serde(serialize_with = "serialize_as_string")]
    seq: u64,
    #[serde(serialize_with = "serialize_uuid")]
    id: Uuid,
    from: NameField<'a>,
    from_device: u16,
    sent_at_ms: u64,
    expires_at_ms: u64,
    #[serde(flatten)]
    body: BodyField<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum BodyField<'a> {
    Text(&'a str),
    Base64(String),
}

/// The name of a user: a string, or `{"base64": …}` if it is not UTF-8.
pub(crate) struct NameField<'a>(pub(crate) &'a [u8]);

impl Serialize for NameField<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(self.0) {
            Ok(name) => serializer.serialize_str(name),
            Err(_) => serializer.collect_map([("base64", BASE64_STANDARD.encode(self.0))]),
        }
    }
}

#[derive(Serialize)]
pub(crate) struct SessionFields<'a> {
    device: u16,
    gateway: &'a str,
    connected_at_ms: u64,
}

impl<'a> From<&'a DeviceSession> for SessionFields<'a> {
    fn from(session: &'a DeviceSession) -> Self {
        Self {
            device: session.device.device,
            gateway: &session.gateway,
            connected_at_ms: to_unix_ms(session.connected_at),
        }
    }
}

#[derive(Serialize)]
pub(crate) struct DeviceFields {
    device: u16,
    is_connected: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seen_ms: Option<u64>,
    waiting_messages: u64,
}

impl From<&DeviceStatus> for DeviceFields {
    fn from(status: &DeviceStatus) -> Self {
        Self {
            device: status.device.device,
            is_connected: status.is_connected,
            last_seen_ms: status.last_seen.map(to_unix_ms),
            waiting_messages: status.waiting_messages,
        }
    }
}

#[derive(Serialize)]
pub(crate) struct NoticeFields<'a> {
    user: NameField<'a>,
    from: NameField<'a>,
    from_device: u16,
    #[serde(serialize_with = "serialize_uuid")]
    id: Uuid,
    #[serde(flatten)]
    note: NoteField<'a>,
    expired_at_ms: u64,
    #[serde(serialize_with = "serialize_as_string")]
    receipt: ExpiryReceipt,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum NoteField<'a> {
    Note(&'a str),
    NoteBase64(String),
}

impl<'a> From<&'a MissedDeadline> for NoticeFields<'a> {
    fn from(missed: &'a MissedDeadline) -> Self {
        let note = match str::from_utf8(missed.note()) {
            Ok(text) => NoteField::Note(text),
            Err(_) => NoteField::NoteBase64(BASE64_STANDARD.encode(missed.note())),
        };
        Self {
            user: NameField(missed.recipient()),
            from: NameField(&missed.sender().user),
            from_device: missed.sender().device,
            id: Uuid::from_u128(missed.id()),
            note,
            expired_at_ms: to_unix_ms(missed.expired_at()),
            receipt: missed.receipt(),
        }
    }
}

pub(crate) fn to_unix_ms(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

fn serialize_as_string<S: Serializer>(value: &impl Display, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(value)
}

fn serialize_uuid<S: Serializer>(uuid: &Uuid, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(uuid.hyphenated().encode_lower(&mut Uuid::encode_buffer()))
}

const UNAVAILABLE: &str = "unavailable";

/// Why a call has failed or a connection has ended.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FailureCause {
    /// A fixed word for programs.
    code: &'static str,
    /// A sentence for people.
    reason: String,
}

impl FailureCause {
    pub(crate) fn closed_by_gateway() -> Self {
        Self { code: "closed", reason: "the gateway has closed the connection".to_owned() }
    }

    /// True if the store has not decided the call, so that the caller has to repeat it.
    pub(crate) fn needs_repeat(&self) -> bool {
        self.code == UNAVAILABLE
    }
}

impl From<ConnectionEnd> for FailureCause {
    fn from(end: ConnectionEnd) -> Self {
        let code = match end {
            ConnectionEnd::Replaced => "replaced",
            ConnectionEnd::Revoked => "revoked",
            ConnectionEnd::Released => "released",
            _ => UNAVAILABLE,
        };
        Self { code, reason: end.to_string() }
    }
}

impl From<DirectoryError> for FailureCause {
    fn from(error: DirectoryError) -> Self {
        let code = match error {
            DirectoryError::ConnectionEnded { reason, .. } => return reason.into(),
            DirectoryError::LoginRevoked { .. } => "revoked",
            DirectoryError::TooManyDevices { .. } => "too_many_devices",
            DirectoryError::UserHasKeys { .. } => "user_has_keys",
            DirectoryError::TooManyRules { .. } => "too_many_rules",
            DirectoryError::TooManyWatchedUsers { .. } => "too_many_watched_users",
            DirectoryError::TooManyDeadlines => "too_many_deadlines",
            DirectoryError::UnknownDevice { .. } => "unknown_device",
            DirectoryError::NotAllowed { .. } => "not_allowed",
            DirectoryError::MailboxFull { .. } => "mailbox_full",
            DirectoryError::Rejected { .. } => "rejected",
            // A full disk has changed nothing, but is no reason to give a message up.
            DirectoryError::Store(_) => UNAVAILABLE,
            _ if error.may_have_taken_effect() => UNAVAILABLE,
            _ => "invalid",
        };
        Self { code, reason: error.to_string() }
    }
}

fn append_line(value: &impl Serialize, out: &mut Vec<u8>) {
    let mut serializer = serde_json::Serializer::with_formatter(&mut *out, AsciiFormatter);
    value.serialize(&mut serializer).expect("all keys are strings, and a vector takes any write");
    out.push(b'\n');
}

/// Writes JSON in ASCII. Some readers end a line at U+2028 or U+0085, decode each read alone, or
/// decode in the encoding of their locale. None of that can damage ASCII.
struct AsciiFormatter;

impl Formatter for AsciiFormatter {
    /// In valid JSON, a control character can only be white space between two tokens.
    fn write_raw_fragment<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        fragment.split(['\r', '\t']).try_for_each(|part| self.write_string_fragment(writer, part))
    }

    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        if fragment.is_ascii() {
            return writer.write_all(fragment.as_bytes());
        }
        for unit in fragment.encode_utf16() {
            match u8::try_from(unit) {
                Ok(byte) if byte.is_ascii() => writer.write_all(&[byte])?,
                _ => write!(writer, "\\u{unit:04x}")?,
            }
        }
        Ok(())
    }
}
