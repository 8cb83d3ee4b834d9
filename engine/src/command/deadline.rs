//! The command that stores a message together with its deadline, and the data of that deadline.

use bytes::{BufMut, Bytes, BytesMut};

use super::{AccessPolicy, CommandStatus, DeviceId, Enqueue, MessageKind, RecordRef};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u16_len, put_varint, varint_len},
    limits::{MESSAGE_ID_BYTES, NOTE_BYTES_MAX, SMALL_VALUE_BYTES_MAX, USER_BYTES_MAX},
    redacted::redacted_debug,
};

/// The bytes of a [`DeadlineData`] before its note.
const HEAD_BYTES_MAX: usize = MESSAGE_ID_BYTES + 2 + 1 + USER_BYTES_MAX;

// A deadline stays in memory, so it needs no location in the log.
const _: () = assert!(HEAD_BYTES_MAX + NOTE_BYTES_MAX <= SMALL_VALUE_BYTES_MAX);

/// The time within which a device of the recipient has to acknowledge a message.
#[derive(Clone, PartialEq, Eq)]
pub struct MessageDeadline {
    /// Counts from the log time of the enqueue. At least 1.
    pub ack_within_ms: u64,
    /// Opaque bytes for the notice, at most 1 KiB.
    pub note: Bytes,
}

redacted_debug!(MessageDeadline { ack_within_ms } redacted { note });

/// Stores a message like the other enqueues, and its deadline as a value of its recipient.
///
/// If the deadline has no room, nothing is stored, and the reply is that to a refused write of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnqueueWithDeadline {
    /// The deadline is boxed, because every command takes the memory of the largest kind.
    pub deadline: Box<MessageDeadline>,
    /// The shard's limit for values, as in a [`WriteValue`](super::WriteValue).
    pub memory_bytes_max: u64,
    /// If set, the message is checked as in [`EnqueueFromUser`](super::EnqueueFromUser).
    pub default_policy: Option<AccessPolicy>,
    /// If set, it is checked as in [`EnqueueForDevices`](super::EnqueueForDevices).
    pub device_list_version: Option<u64>,
    /// The message, which is no receipt.
    pub enqueue: Enqueue,
}

impl EnqueueWithDeadline {
    /// Checks all but the message's own fields. A deadline has no upper limit here, because a leader
    /// may [extend](super::Command::extend_lifetimes) it.
    pub(super) fn check_deadline(&self) -> Result<(), CommandStatus> {
        let is_valid = self.deadline.ack_within_ms > 0
            && self.deadline.note.len() <= NOTE_BYTES_MAX
            && self.enqueue.kind == MessageKind::Content;
        if is_valid { Ok(()) } else { Err(CommandStatus::Invalid) }
    }

    /// The length of the encoded fields before the message.
    pub(super) fn head_len(&self) -> usize {
        let deadline = varint_len(self.deadline.ack_within_ms) + 2 + self.deadline.note.len();
        let policy = 1 + usize::from(self.default_policy.is_some());
        let version = 1 + self.device_list_version.map_or(0, varint_len);
        deadline + varint_len(self.memory_bytes_max) + policy + version
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, self.deadline.ack_within_ms);
        put_bytes_with_u16_len(out, &self.deadline.note);
        put_varint(out, self.memory_bytes_max);
        out.put_u8(self.default_policy.is_some().into());
        out.extend(self.default_policy.map(AccessPolicy::to_u8));
        out.put_u8(self.device_list_version.is_some().into());
        if let Some(version) = self.device_list_version {
            put_varint(out, version);
        }
        self.enqueue.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<(Self, RecordRef), DecodeError> {
        let ack_within_ms = reader.varint()?;
        let note = reader.bytes_with_u16_len("note", NOTE_BYTES_MAX)?;
        let deadline = Box::new(MessageDeadline { ack_within_ms, note });
        let memory_bytes_max = reader.varint()?;
        let default_policy = reader.optional("policy flag", AccessPolicy::decode)?;
        let device_list_version = reader.optional("version flag", ByteReader::varint)?;
        let (enqueue, record) = Enqueue::decode(reader)?;
        let command =
            Self { deadline, memory_bytes_max, default_policy, device_list_version, enqueue };
        Ok((command, record))
    }
}

/// What the value of a deadline says about its message.
///
/// ```text
/// message id 16 bytes, sender's device u16, sender's length u8, sender, note
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct DeadlineData {
    /// The id that the sender has chosen.
    pub message_id: [u8; MESSAGE_ID_BYTES],
    /// The sending device.
    pub from: DeviceId,
    /// The sender's note.
    pub note: Bytes,
}

redacted_debug!(DeadlineData { message_id, from } redacted { note });

impl DeadlineData {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let DeviceId { user, device } = &self.from;
        [&self.message_id[..], &device.to_le_bytes(), &[user.len() as u8], user, &self.note]
            .concat()
    }

    /// Returns `None` if `data` is not that of a deadline.
    #[must_use]
    pub fn decode(data: &[u8]) -> Option<Self> {
        let (message_id, rest) = data.split_first_chunk()?;
        let (device, rest) = rest.split_first_chunk()?;
        let (user_len, rest) = rest.split_first()?;
        let (user, note) = rest.split_at_checked(usize::from(*user_len))?;
        Some(Self {
            message_id: *message_id,
            from: DeviceId::new(Bytes::copy_from_slice(user), u16::from_le_bytes(*device)),
            note: Bytes::copy_from_slice(note),
        })
    }
}
