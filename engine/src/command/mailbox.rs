//! Mailbox commands, and the message record.
//!
//! The last field of an encoded [`Enqueue`] is the *message record*. The record holds those message
//! fields that are not kept in memory.
//!
//! ```text
//! byte 0       kind: 0 content, 1 receipt
//! bytes 1-16   message id
//! then         sender's device, a varint
//! next byte    length of the sender's user id, u
//! next u bytes sender's user id
//! to the end   body
//! ```
//! A checkpoint copies the record unchanged from the log entry into a body file. So one CRC
//! protects the record in both places.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    byte_tag,
    session::{decode_device, decode_user, encode_device},
};
use crate::{
    codec::{
        ByteReader, DecodeError, put_bytes_with_u8_len, put_bytes_with_u16_len, put_varint,
        varint_len,
    },
    command::DeviceId,
    limits::{ACK_SEQS_MAX, MESSAGE_ID_BYTES, REASON_BYTES_MAX, RECORD_BYTES_MAX},
    redacted::redacted_debug,
};

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MessageKind {
    /// Sent by a user's application.
    Content,
    /// Created by a gateway or chat process. Receipts have mailbox limits of their own.
    Receipt,
}

byte_tag!(MessageKind, "message kind", Content = 0, Receipt = 1);

/// Stores a message for one device or for all devices of a user.
#[derive(Clone, PartialEq, Eq)]
pub struct Enqueue {
    /// The recipient.
    pub to_user: Bytes,
    /// The recipient's device; 0 for all devices.
    pub to_device: u16,
    /// Chosen by the sending device. A second message with the same id and sender is a duplicate.
    pub message_id: [u8; MESSAGE_ID_BYTES],
    /// The sending device.
    pub from: DeviceId,
    /// Time to live, milliseconds; 0 for the maximum. Higher values are reduced to the maximum.
    pub ttl_ms: u64,
    /// Content or receipt.
    pub kind: MessageKind,
    /// Opaque bytes, at most 64 KiB.
    pub body: Bytes,
}

redacted_debug!(Enqueue { to_user, to_device, message_id, from, ttl_ms, kind } redacted { body });

/// Removes messages from a device's mailbox after the device has received them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The device that owns the mailbox.
    pub device: DeviceId,
    /// Epoch of the device's session. If the session has another epoch, the command is refused with
    /// `Fenced`. An epoch of 0 disables this check.
    pub epoch: u64,
    /// Removes all messages up to this seq, inclusive.
    pub up_to_seq: u64,
    /// Also removes the messages with these seqs, at most 1,024.
    pub seqs: Vec<u64>,
}

/// Empties a device's mailbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purge {
    /// The device that owns the mailbox.
    pub device: DeviceId,
    /// Reason for the audit log, at most 256 bytes.
    pub reason: Bytes,
}

/// The location of a message record in the payload of its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRef {
    /// Offset in the payload.
    pub offset: u32,
    /// Length of the record.
    pub len: u32,
    /// CRC-32 (IEEE) of the record.
    pub crc: u32,
}

/// The fields of a message record before the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHead {
    /// Content or receipt.
    pub kind: MessageKind,
    /// The id of the message.
    pub message_id: [u8; MESSAGE_ID_BYTES],
    /// The sending device.
    pub from: DeviceId,
}

impl RecordHead {
    /// Splits a message record into head and body. Both share its memory.
    pub fn split(record: Bytes) -> Result<(Self, Bytes), DecodeError> {
        let mut reader = ByteReader::new(record);
        let head = Self::decode(&mut reader)?;
        Ok((head, reader.into_rest()))
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            kind: MessageKind::decode(reader)?,
            message_id: reader.array()?,
            from: decode_device(reader)?,
        })
    }

    pub(super) fn encoded_len(from: &DeviceId) -> usize {
        1 + MESSAGE_ID_BYTES + varint_len(u64::from(from.device)) + 1 + from.user.len()
    }
}

/// Appends the length of a message record, then the record.
pub(super) fn encode_record(
    out: &mut BytesMut,
    kind: MessageKind,
    message_id: &[u8; MESSAGE_ID_BYTES],
    from: &DeviceId,
    body: &[u8],
) {
    put_varint(out, RecordHead::encoded_len(from).saturating_add(body.len()) as u64);
    out.put_u8(kind.to_u8());
    out.put_slice(message_id);
    encode_device(out, from);
    out.put_slice(body);
}

/// Decodes the output of [`encode_record`]. Returns the record's head, body and location.
pub(super) fn decode_record(
    reader: &mut ByteReader,
) -> Result<(RecordHead, Bytes, RecordRef), DecodeError> {
    let len = reader.varint_count(1)?;
    let offset = reader.offset();
    let out_of_range = DecodeError::Range { what: "message record", at: offset };
    if len > RECORD_BYTES_MAX {
        return Err(out_of_range);
    }
    let record = reader.bytes(len)?;
    let record_ref = RecordRef {
        offset: u32::try_from(offset).map_err(|_| out_of_range)?,
        len: u32::try_from(len).unwrap_or(u32::MAX),
        crc: crc32fast::hash(&record),
    };
    let (head, body) = RecordHead::split(record)?;
    Ok((head, body, record_ref))
}

impl Enqueue {
    /// True for a receipt to one device, as a *delivered* receipt is. A *read* receipt goes to all devices.
    #[must_use]
    pub fn is_delivery_receipt(&self) -> bool {
        self.kind == MessageKind::Receipt && self.to_device != crate::command::ALL_DEVICES
    }

    /// True for content that is sent to the primary device alone. Only that device's mailbox also
    /// holds messages for devices that do not exist yet, so only there the two must be told apart.
    pub(crate) fn is_for_primary_alone(&self) -> bool {
        self.to_device == crate::command::PRIMARY_DEVICE && self.kind == MessageKind::Content
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, u64::from(self.to_device));
        put_bytes_with_u8_len(out, &self.to_user);
        put_varint(out, self.ttl_ms);
        encode_record(out, self.kind, &self.message_id, &self.from, &self.body);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<(Self, RecordRef), DecodeError> {
        let to_device = reader.varint_u16("device")?;
        let to_user = decode_user(reader)?;
        let ttl_ms = reader.varint()?;
        let (head, body, record_ref) = decode_record(reader)?;
        let RecordHead { kind, message_id, from } = head;
        Ok((Self { to_user, to_device, message_id, from, ttl_ms, kind, body }, record_ref))
    }
}

impl Ack {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
        put_varint(out, self.epoch);
        put_varint(out, self.up_to_seq);
        put_varint(out, self.seqs.len() as u64);
        for seq in &self.seqs {
            put_varint(out, *seq);
        }
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let device = decode_device(reader)?;
        let epoch = reader.varint()?;
        let up_to_seq = reader.varint()?;
        let count = reader.varint_count(1)?;
        if count > ACK_SEQS_MAX {
            return Err(DecodeError::Range { what: "number of seqs", at: reader.offset() });
        }
        let seqs = (0..count).map(|_| reader.varint()).collect::<Result<_, _>>()?;
        Ok(Self { device, epoch, up_to_seq, seqs })
    }
}

impl Purge {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
        put_bytes_with_u16_len(out, &self.reason);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let device = decode_device(reader)?;
        Ok(Self { device, reason: reader.bytes_with_u16_len("reason", REASON_BYTES_MAX)? })
    }
}
