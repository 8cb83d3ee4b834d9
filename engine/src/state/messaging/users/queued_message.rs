//! A queued message as it is held in memory: 40 bytes, without its body.
//!
//! ```text
//!   address   is for the primary device alone 1 │ seq 63
//!   link      distance to the previous message 56 │ length of the record's head 7 │ kind 1
//!   expiry    expiry time 47 │ length of the body 17
//!   ttl 32 │ CRC of the record 32 │ file 32 │ offset 32
//! ```

use super::packing::{put_number, take_number, take_u32};
use crate::{
    command::{MessageKind, RecordRef},
    limits::{BODY_BYTES_MAX, EXPIRY_MS_MAX, RECORD_HEAD_BYTES_MAX},
    log::Position,
};

/// File number of a message whose record is in its log entry.
const IN_LOG: u32 = 0;
/// File number of a message that had expired when a checkpoint was written.
const EXPIRED: u32 = u32::MAX;

const BODY_LEN_BITS: u32 = 17;
const BODY_LEN_MASK: u32 = (1 << BODY_LEN_BITS) - 1;
const HEAD_LEN_BITS: u32 = 7;
const HEAD_LEN_MASK: u32 = (1 << HEAD_LEN_BITS) - 1;
const KIND_SHIFT: u32 = BODY_LEN_BITS + HEAD_LEN_BITS;
const ONE_DEVICE_SHIFT: u32 = KIND_SHIFT + 1;
/// No seq has this bit.
const IS_FOR_ONE_DEVICE: u64 = 1 << 63;
const DISTANCE_BITS: u32 = 56;
const DISTANCE_MAX: u64 = (1 << DISTANCE_BITS) - 1;
const NEVER_EXPIRES: u64 = EXPIRY_MS_MAX << BODY_LEN_BITS;

const _: () = {
    assert!(BODY_BYTES_MAX < 1 << BODY_LEN_BITS);
    assert!(RECORD_HEAD_BYTES_MAX < 1 << HEAD_LEN_BITS);
    assert!(DISTANCE_BITS + HEAD_LEN_BITS + 1 == u64::BITS);
    assert!(EXPIRY_MS_MAX == u64::MAX >> BODY_LEN_BITS);
    assert!(size_of::<QueuedMessage>() == 40);
};

/// Where a message record is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MessageLocation {
    /// In the payload of a log entry.
    InLog {
        /// Log index of the entry.
        index: u64,
        /// Offset in its payload.
        offset: u32,
    },
    /// In a body file, to which a checkpoint has moved it.
    InBodyFile {
        /// Number of the file.
        file: u32,
        /// Offset in the file.
        offset: u32,
    },
    /// Nowhere: the message expired before a checkpoint could move the record.
    Expired,
}

/// A compact form of [`MessageLocation`]. It is valid only for the message that it was taken from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PackedLocation {
    file: u32,
    offset: u32,
}

/// The fields of a [`QueuedMessage`], unpacked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageFields {
    pub(crate) seq: u64,
    /// The tail of the mailbox when the message was enqueued; 0 if the mailbox was empty.
    pub(crate) prev_seq: u64,
    pub(crate) expires_at_ms: u64,
    pub(crate) ttl_ms: u32,
    pub(crate) crc: u32,
    /// See [`QueuedMessage::shape`].
    pub(crate) shape: u32,
    pub(crate) location: MessageLocation,
}

/// One queued message. The default value stands for no message, because no message has seq 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueuedMessage {
    address: u64,
    link: u64,
    expiry: u64,
    pub(crate) ttl_ms: u32,
    pub(crate) crc: u32,
    file: u32,
    offset: u32,
}

impl QueuedMessage {
    /// Creates a message whose record is still in the log, in the entry that its seq identifies.
    pub(crate) fn in_log(
        seq: Position,
        prev_seq: u64,
        expires_at_ms: u64,
        ttl_ms: u32,
        kind: MessageKind,
        record: RecordRef,
        body_len: usize,
    ) -> Self {
        let head_len = usize::try_from(record.len).unwrap_or(0).saturating_sub(body_len);
        let location = MessageLocation::InLog { index: seq.index(), offset: record.offset };
        let fields = MessageFields {
            seq: seq.get(),
            prev_seq,
            expires_at_ms,
            ttl_ms,
            crc: record.crc,
            shape: pack_lengths_and_kind(head_len, body_len, kind),
            location,
        };
        Self::pack(&fields, (IN_LOG, record.offset))
    }

    /// Packs decoded fields; `None` if one of them is out of range.
    pub(crate) fn from_fields(fields: MessageFields) -> Option<Self> {
        let MessageFields { seq, prev_seq, .. } = fields;
        let is_valid = fields.shape >> (ONE_DEVICE_SHIFT + 1) == 0
            && seq & IS_FOR_ONE_DEVICE == 0
            && fields.expires_at_ms <= EXPIRY_MS_MAX
            && (prev_seq == 0 || prev_seq < seq && seq - prev_seq <= DISTANCE_MAX);
        if !is_valid {
            return None;
        }
        let location = pack_location(fields.location)?;
        Some(Self::pack(&fields, location))
    }

    fn pack(fields: &MessageFields, (file, offset): (u32, u32)) -> Self {
        let distance = measure_distance(fields.prev_seq, fields.seq);
        let body_len = fields.shape & BODY_LEN_MASK;
        let head_len_and_kind = (fields.shape >> BODY_LEN_BITS) as u8;
        let is_for_one_device = fields.shape >> ONE_DEVICE_SHIFT != 0;
        Self {
            address: if is_for_one_device { fields.seq | IS_FOR_ONE_DEVICE } else { fields.seq },
            link: distance | u64::from(head_len_and_kind) << DISTANCE_BITS,
            expiry: fields.expires_at_ms.min(EXPIRY_MS_MAX) << BODY_LEN_BITS | u64::from(body_len),
            ttl_ms: fields.ttl_ms,
            crc: fields.crc,
            file,
            offset,
        }
    }

    /// Appends all fields. They are shortest for the record of published keys, which has no
    /// predecessor and never expires.
    pub(super) fn pack_varints(&self, out: &mut Vec<u8>) {
        let Self { address, link, expiry, ttl_ms, crc, file, offset } = *self;
        for number in [address, link.rotate_right(DISTANCE_BITS), expiry ^ NEVER_EXPIRES] {
            put_number(out, number);
        }
        put_number(out, !ttl_ms);
        // The location has a fixed length, so that a checkpoint changes it in place.
        out.extend_from_slice([crc, file, offset].map(u32::to_le_bytes).as_flattened());
    }

    pub(super) fn unpack_varints(packed: &mut &[u8]) -> Self {
        Self {
            address: take_number(packed),
            link: take_number(packed).rotate_left(DISTANCE_BITS),
            expiry: take_number(packed) ^ NEVER_EXPIRES,
            ttl_ms: !(take_number(packed) as u32),
            crc: take_u32(packed),
            file: take_u32(packed),
            offset: take_u32(packed),
        }
    }

    pub(crate) fn seq(&self) -> u64 {
        self.address & !IS_FOR_ONE_DEVICE
    }

    /// True if the message was sent to its device alone, so that no new device gets a copy. Before
    /// format 11, only messages for the primary device have this mark.
    pub(crate) fn is_for_one_device(&self) -> bool {
        self.address & IS_FOR_ONE_DEVICE != 0
    }

    pub(crate) fn mark_for_one_device(&mut self) {
        self.address |= IS_FOR_ONE_DEVICE;
    }

    /// A copy for a mailbox whose tail is `prev_seq`.
    pub(crate) fn with_prev_seq(self, prev_seq: u64) -> Self {
        Self { link: self.link & !DISTANCE_MAX | measure_distance(prev_seq, self.seq()), ..self }
    }

    pub(crate) fn location(&self) -> MessageLocation {
        match self.file {
            IN_LOG => {
                // The seq is the position of the enqueue, so it contains the index of the log
                // entry.
                let index = Position::clamped(self.seq()).index();
                MessageLocation::InLog { index, offset: self.offset }
            }
            EXPIRED => MessageLocation::Expired,
            file => MessageLocation::InBodyFile { file, offset: self.offset },
        }
    }

    /// Changes the location. Does nothing if the location is a body file whose number is reserved
    /// (`IN_LOG` or `EXPIRED`).
    pub(crate) fn set_location(&mut self, location: MessageLocation) {
        if let Some((file, offset)) = pack_location(location) {
            self.file = file;
            self.offset = offset;
        }
    }

    pub(crate) fn packed_location(&self) -> PackedLocation {
        PackedLocation { file: self.file, offset: self.offset }
    }

    pub(crate) fn set_packed_location(&mut self, location: PackedLocation) {
        self.file = location.file;
        self.offset = location.offset;
    }

    /// The tail of the mailbox when this message was enqueued; 0 if the mailbox was empty.
    ///
    /// The value is stored as a 56-bit distance from `seq`, which is enough within one generation.
    /// After a restore into a later generation, the distance may be clamped, and the returned seq
    /// is then too high. This makes gateways fetch the mailbox, so no message is missed.
    pub(crate) fn prev_seq(&self) -> u64 {
        match self.link & DISTANCE_MAX {
            0 => 0,
            distance => self.seq().saturating_sub(distance),
        }
    }

    pub(crate) fn expires_at_ms(&self) -> u64 {
        self.expiry >> BODY_LEN_BITS
    }

    pub(crate) fn kind(&self) -> MessageKind {
        if self.link >> (u64::BITS - 1) == 0 { MessageKind::Content } else { MessageKind::Receipt }
    }

    pub(crate) fn body_len(&self) -> usize {
        (self.expiry as u32 & BODY_LEN_MASK) as usize
    }

    pub(crate) fn record_len(&self) -> usize {
        self.body_len() + ((self.link >> DISTANCE_BITS) as u32 & HEAD_LEN_MASK) as usize
    }

    /// Packs, from the lowest bit on: the body length (17 bits), the record head length (7 bits),
    /// the kind (1 bit) and whether it is for the primary device alone (1 bit).
    pub(crate) fn shape(&self) -> u32 {
        let body_len = self.expiry as u32 & BODY_LEN_MASK;
        let head_len_and_kind = (self.link >> DISTANCE_BITS) as u32;
        let is_for_one_device = u32::from(self.is_for_one_device());
        body_len | head_len_and_kind << BODY_LEN_BITS | is_for_one_device << ONE_DEVICE_SHIFT
    }

    pub(crate) fn enqueued_at_ms(&self) -> u64 {
        self.expires_at_ms().saturating_sub(u64::from(self.ttl_ms))
    }

    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms() <= now_ms
    }
}

/// Encodes `location` as `(file, offset)`. Returns `None` for a body file with a reserved number.
/// 0 stands for a message without a predecessor.
fn measure_distance(prev_seq: u64, seq: u64) -> u64 {
    if prev_seq == 0 { 0 } else { seq.saturating_sub(prev_seq).min(DISTANCE_MAX) }
}

fn pack_location(location: MessageLocation) -> Option<(u32, u32)> {
    match location {
        MessageLocation::InLog { offset, .. } => Some((IN_LOG, offset)),
        MessageLocation::InBodyFile { file: IN_LOG | EXPIRED, .. } => None,
        MessageLocation::InBodyFile { file, offset } => Some((file, offset)),
        MessageLocation::Expired => Some((EXPIRED, 0)),
    }
}

/// Packs the fields as in `shape`. The caller has checked both lengths; excess bits are
/// masked off.
fn pack_lengths_and_kind(head_len: usize, body_len: usize, kind: MessageKind) -> u32 {
    let body_len = u32::try_from(body_len).unwrap_or(u32::MAX) & BODY_LEN_MASK;
    let head_len = u32::try_from(head_len).unwrap_or(u32::MAX) & HEAD_LEN_MASK;
    body_len | head_len << BODY_LEN_BITS | u32::from(kind.to_u8()) << KIND_SHIFT
}

#[cfg(test)]
impl QueuedMessage {
    /// A content message with an empty body. Its record is in a body file, and it expires at 9 ms.
    pub(crate) fn for_test(seq: u64, prev_seq: u64) -> Self {
        let fields = MessageFields {
            seq,
            prev_seq,
            expires_at_ms: 9,
            ttl_ms: 9,
            crc: 0,
            shape: 0,
            location: MessageLocation::InBodyFile { file: 1, offset: 24 },
        };
        Self::from_fields(fields).expect("fields are in range")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn packed_fields_round_trip(
            seq in 1_u64..1 << 63,
            distance in 0_u64..=DISTANCE_MAX,
            expires_at_ms in 0..=EXPIRY_MS_MAX,
            (ttl_ms, crc, file, offset) in any::<(u32, u32, u32, u32)>(),
            (head_len, body_len) in (0..=RECORD_HEAD_BYTES_MAX, 0..=BODY_BYTES_MAX),
            (is_receipt, is_for_one_device) in any::<(bool, bool)>(),
        ) {
            let prev_seq = if distance == 0 { 0 } else { seq.saturating_sub(distance) };
            let location = MessageLocation::InBodyFile { file: file.clamp(1, u32::MAX - 1), offset };
            let kind = if is_receipt { MessageKind::Receipt } else { MessageKind::Content };
            let lengths_and_kind = pack_lengths_and_kind(head_len, body_len, kind);
            let shape = lengths_and_kind | u32::from(is_for_one_device) << ONE_DEVICE_SHIFT;
            let message = QueuedMessage::from_fields(MessageFields {
                seq,
                prev_seq,
                expires_at_ms,
                ttl_ms,
                crc,
                shape,
                location,
            });
            let message = message.expect("fields are in range");
            prop_assert_eq!((message.seq(), message.prev_seq()), (seq, prev_seq));
            prop_assert_eq!((message.expires_at_ms(), message.ttl_ms), (expires_at_ms, ttl_ms));
            prop_assert_eq!((message.crc, message.location()), (crc, location));
            prop_assert_eq!((message.shape(), message.is_for_one_device()), (shape, is_for_one_device));
            prop_assert_eq!((message.kind(), message.body_len()), (kind, body_len));
            prop_assert_eq!(message.record_len(), head_len + body_len);
        }
    }

    #[test]
    fn prev_seq_of_an_earlier_generation_is_too_high_rather_than_too_low() {
        let first = Position::new(0, 5, 0);
        let later = Position::new(2, 7, 1);
        let first = first.expect("in range");
        let later = later.expect("in range");
        let record = RecordRef { offset: 0, len: 20, crc: 0 };
        let message =
            QueuedMessage::in_log(later, first.get(), 1, 1, MessageKind::Content, record, 0);
        assert!(message.prev_seq() > first.get() && message.prev_seq() < later.get());
    }
}
