//! The three frames that every message causes, encoded from plain values.
//!
//! The generated types would need a shared buffer for each name and id, and count a reference to each
//! while they are encoded. The bytes are those of the equal `ServerFrame`.

use prost::encoding::encoded_len_varint;
use switchboard_api::v1::{DeviceRef, Message};

use super::direct_receipts::DirectReceipt;

const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

#[derive(Debug, Clone, Copy)]
pub(crate) enum PlainFrame<'a> {
    Accepted { message_id: &'a [u8; 16], at_ms: u64, duplicate: bool },
    Deliver { message: &'a Message, own_copy: bool },
    Receipt { receipt: &'a DirectReceipt, seq: u64 },
}

impl PlainFrame<'_> {
    pub(crate) fn encoded_len(&self) -> usize {
        let mut length = EncodedLength(0);
        length.put_message(self.field_number(), self);
        length.0
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_message(self.field_number(), self);
    }

    /// The frame's field in `ServerFrame`.
    fn field_number(&self) -> u64 {
        match self {
            Self::Accepted { .. } => 2,
            Self::Deliver { .. } => 3,
            Self::Receipt { .. } => 4,
        }
    }

    /// What a device decodes.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn decode(&self) -> switchboard_api::device::v1::server_frame::Frame {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        assert_eq!(bytes.len(), self.encoded_len());
        let decoded: switchboard_api::device::v1::ServerFrame =
            prost::Message::decode(&bytes[..]).expect("a valid frame");
        decoded.frame.expect("a known frame")
    }
}

/// A protobuf message.
trait ProtobufFields {
    fn put_fields(&self, out: &mut impl ProtobufOutput);

    fn fields_len(&self) -> usize {
        let mut length = EncodedLength(0);
        self.put_fields(&mut length);
        length.0
    }
}

impl ProtobufFields for PlainFrame<'_> {
    fn put_fields(&self, out: &mut impl ProtobufOutput) {
        match *self {
            Self::Accepted { message_id, at_ms, duplicate } => {
                out.put_bytes(1, message_id);
                out.put_number(2, at_ms);
                out.put_number(3, duplicate.into());
            }
            Self::Deliver { message, own_copy } => {
                out.put_message(1, message);
                out.put_number(2, own_copy.into());
            }
            Self::Receipt { receipt, seq } => {
                out.put_bytes(1, &receipt.message_id);
                out.put_number(2, receipt.state as u64);
                out.put_bytes(3, receipt.by.user());
                out.put_number(4, receipt.by.device.into());
                out.put_number(5, receipt.at_ms);
                out.put_number(6, seq);
            }
        }
    }
}

impl ProtobufFields for Message {
    fn put_fields(&self, out: &mut impl ProtobufOutput) {
        // All fields are named, so that a new one fails to compile.
        let Self {
            message_id,
            from,
            seq,
            enqueued_at_ms,
            expires_at_ms,
            kind,
            body,
            prev_seq,
            franking_tag,
            is_muted,
        } = self;
        out.put_bytes(1, message_id);
        if let Some(from) = from {
            out.put_message(2, from);
        }
        out.put_number(3, *seq);
        out.put_number(4, *enqueued_at_ms);
        out.put_number(5, *expires_at_ms);
        out.put_number(6, *kind as u64);
        out.put_bytes(7, body);
        out.put_number(8, *prev_seq);
        out.put_bytes(9, franking_tag);
        out.put_number(10, (*is_muted).into());
    }
}

impl ProtobufFields for DeviceRef {
    fn put_fields(&self, out: &mut impl ProtobufOutput) {
        let Self { user, device } = self;
        out.put_bytes(1, user);
        out.put_number(2, (*device).into());
    }
}

/// Takes the fields of a message. A number or bytes with the default value are left out.
trait ProtobufOutput {
    fn put_varint(&mut self, value: u64);
    fn put_raw(&mut self, bytes: &[u8]);
    fn put_raw_fields(&mut self, message: &impl ProtobufFields, length: usize);

    fn put_number(&mut self, field: u64, value: u64) {
        if value != 0 {
            self.put_varint(field << 3 | VARINT);
            self.put_varint(value);
        }
    }

    fn put_bytes(&mut self, field: u64, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.put_varint(field << 3 | LENGTH_DELIMITED);
            self.put_varint(bytes.len() as u64);
            self.put_raw(bytes);
        }
    }

    fn put_message(&mut self, field: u64, message: &impl ProtobufFields) {
        let length = message.fields_len();
        self.put_varint(field << 3 | LENGTH_DELIMITED);
        self.put_varint(length as u64);
        self.put_raw_fields(message, length);
    }
}

impl ProtobufOutput for Vec<u8> {
    #[inline]
    fn put_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.push(value as u8);
    }

    fn put_raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn put_raw_fields(&mut self, message: &impl ProtobufFields, _: usize) {
        message.put_fields(self);
    }
}

struct EncodedLength(usize);

impl ProtobufOutput for EncodedLength {
    fn put_varint(&mut self, value: u64) {
        self.0 += encoded_len_varint(value);
    }

    fn put_raw(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    fn put_raw_fields(&mut self, _: &impl ProtobufFields, length: usize) {
        self.0 += length;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;
    use switchboard_api::device::v1::{
        Accepted, Deliver, Receipt, ServerFrame, server_frame::Frame,
    };

    use super::*;
    use crate::connection::DeviceName;

    fn assert_same_bytes(plain: PlainFrame<'_>, frame: Frame) {
        let mut bytes = Vec::new();
        plain.encode(&mut bytes);
        assert_eq!(bytes, ServerFrame { frame: Some(frame) }.encode_to_vec());
        assert_eq!(plain.encoded_len(), bytes.len());
    }

    fn any_number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..=64_u32).prop_map(|(bits, shift)| bits.checked_shr(shift).unwrap_or(0))
    }

    proptest! {
        #[test]
        fn plain_frames_have_the_bytes_of_the_generated_types(
            id in any::<[u8; 16]>(),
            user in prop::collection::vec(any::<u8>(), 0..=64),
            body_len in prop_oneof![0..200_usize, 16_300..16_400_usize],
            numbers in prop::array::uniform5(any_number()),
            kind in -1..3_i32,
            flags in any::<[bool; 4]>(),
        ) {
            let [seq, prev_seq, at_ms, expires_at_ms, device] = numbers;
            let [duplicate, own_copy, is_muted, has_sender] = flags;
            let message_id = bytes::Bytes::copy_from_slice(&id);
            let from = DeviceRef { user: user.into(), device: device as u32 };

            let accepted = Accepted { message_id: message_id.clone(), at_ms, duplicate };
            let plain = PlainFrame::Accepted { message_id: &id, at_ms, duplicate };
            assert_same_bytes(plain, Frame::Accepted(accepted));

            let receipt = Receipt {
                message_id: message_id.clone(),
                state: kind,
                by_user: from.user.clone(),
                by_device: from.device,
                at_ms,
                seq,
            };
            let by = DeviceName::from(&from);
            let direct = DirectReceipt { message_id: id, state: kind, by, at_ms };
            let plain = PlainFrame::Receipt { receipt: &direct, seq };
            assert_same_bytes(plain, Frame::Receipt(receipt));

            let message = Message {
                message_id,
                franking_tag: from.user.clone(),
                from: has_sender.then_some(from),
                seq,
                enqueued_at_ms: at_ms,
                expires_at_ms,
                kind,
                body: vec![7; body_len].into(),
                prev_seq,
                is_muted,
            };
            let deliver = Deliver { message: Some(message.clone()), own_copy };
            let plain = PlainFrame::Deliver { message: &message, own_copy };
            assert_same_bytes(plain, Frame::Deliver(deliver));
        }
    }
}
