//! The protobuf of `Locate`, by hand. Generated code allocates for each list, and visits a nested
//! message once for each level to find its length. That takes longer than the look-up itself.
//!
//! Property tests hold this module equal to prost.

use bytes::Bytes;
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, skip_field,
};

use super::{LocateReply, LocatedSession, LocatedUser, MalformedLocate, reply::take_bytes};
use crate::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{ItemStatus, Read},
};

// The numbers of the fields. All are below 16, so a key takes one byte.
const STREAM_ID: u32 = 1;
const STREAM_MESSAGE: u32 = 2;
const REQUEST_USERS: u32 = 1;
const REQUEST_READ: u32 = 2;
const REQUEST_PACKED: u32 = 3;
const RESPONSE_RESULTS: u32 = 1;
const RESPONSE_STALENESS_MS: u32 = 2;
const RESPONSE_GATEWAYS: u32 = 3;
const RESPONSE_PACKED: u32 = 4;
const RESULT_STATUS: u32 = 1;
const RESULT_SESSIONS: u32 = 2;
const RESULT_DEVICES: u32 = 3;
const SESSION_DEVICE: u32 = 1;
const SESSION_GATEWAY_ID: u32 = 2;
const SESSION_INCARNATION: u32 = 3;
const SESSION_CONNECTION_ID: u32 = 4;
const SESSION_EPOCH: u32 = 5;
const SESSION_CONNECTED_AT_MS: u32 = 6;
const DEVICE_USER: u32 = 1;
const DEVICE_NUMBER: u32 = 2;
const GATEWAY_ID: u32 = 1;
const GATEWAY_NAME: u32 = 2;

const VARINT_BYTES_MAX: usize = 10;
/// The usual size of a user in a request.
const USER_BYTES_USUAL: usize = 16;
/// The usual size of a plain result.
const RESULT_BYTES_USUAL: usize = 80;

/// A `LocateRequest` whose names stay in the received bytes.
#[derive(Debug, Default)]
pub struct BorrowedLocateRequest<'a> {
    /// Holds no more users than a request may have.
    pub users: Vec<&'a [u8]>,
    /// Includes the users beyond that limit.
    pub user_count: usize,
    /// How fresh the results must be.
    pub read: Read,
    /// True if the client asks for the packed reply.
    pub is_packed: bool,
}

impl<'a> BorrowedLocateRequest<'a> {
    /// Reads a `LocateRequest`.
    pub fn decode(encoded: &'a [u8]) -> Result<Self, MalformedLocate> {
        let mut request = Self::default();
        request.merge(encoded)?;
        Ok(request)
    }

    /// Reads a `LocateStreamRequest`, and returns its id too.
    pub fn decode_on_stream(mut encoded: &'a [u8]) -> Result<(u64, Self), MalformedLocate> {
        let mut id = 0;
        let mut request = Self::default();
        while !encoded.is_empty() {
            let (field, wire_type) = decode_key(&mut encoded)?;
            match field {
                STREAM_ID => id = take_number(wire_type, &mut encoded)?,
                STREAM_MESSAGE => request.merge(take_delimited(wire_type, &mut encoded)?)?,
                _ => skip_field(wire_type, field, &mut encoded, DecodeContext::default())?,
            }
        }
        Ok((id, request))
    }

    fn merge(&mut self, mut encoded: &'a [u8]) -> Result<(), MalformedLocate> {
        self.users.reserve(ITEMS_PER_BATCH_MAX.min(encoded.len() / USER_BYTES_USUAL));
        while !encoded.is_empty() {
            let (field, wire_type) = decode_key(&mut encoded)?;
            match field {
                REQUEST_USERS => {
                    let user = take_delimited(wire_type, &mut encoded)?;
                    self.user_count += 1;
                    if self.user_count <= ITEMS_PER_BATCH_MAX {
                        self.users.push(user);
                    }
                }
                REQUEST_READ => {
                    let number = take_number(wire_type, &mut encoded)?;
                    self.read = Read::try_from(number as i32).unwrap_or_default();
                }
                REQUEST_PACKED => self.is_packed = take_number(wire_type, &mut encoded)? != 0,
                _ => skip_field(wire_type, field, &mut encoded, DecodeContext::default())?,
            }
        }
        Ok(())
    }

    /// Writes the `LocateResponse` in the form that this request has asked for.
    #[must_use]
    pub fn encode_response(&self, reply: &LocateReply) -> Vec<u8> {
        if self.is_packed {
            return ProtobufWriter::begin_packed_response(reply).finish_packed_response(reply);
        }
        let mut out = ProtobufWriter(Vec::with_capacity(self.users.len() * RESULT_BYTES_USUAL));
        for (name, user) in self.users.iter().zip(reply.users()) {
            out.put_result(name, user);
        }
        out.put_number(RESPONSE_STALENESS_MS, reply.staleness_ms);
        for (id, name) in reply.gateways() {
            let gateway = out.begin_nested(RESPONSE_GATEWAYS);
            out.put_number(GATEWAY_ID, id.into());
            if !name.is_empty() {
                out.put_bytes(GATEWAY_NAME, name.as_bytes());
            }
            out.end_nested(gateway);
        }
        out.0
    }

    /// Like [`Self::encode_response`], within a `LocateStreamResponse`.
    #[must_use]
    pub fn encode_response_on_stream(&self, id: u64, reply: &LocateReply) -> Bytes {
        if !self.is_packed {
            return encode_on_stream(id, &self.encode_response(reply));
        }
        // The length of a packed reply is known in advance, which saves a copy.
        let head = ProtobufWriter::begin_packed_response(reply).0;
        let mut out = ProtobufWriter::default();
        out.put_number(STREAM_ID, id);
        out.put_length(STREAM_MESSAGE, head.len() + reply.packed_len());
        out.0.extend_from_slice(&head);
        out.finish_packed_response(reply).into()
    }

    /// Writes a plain `LocateResponse` that gives each user `status`.
    #[must_use]
    pub fn encode_refusal(&self, status: ItemStatus) -> Vec<u8> {
        let mut out = ProtobufWriter::default();
        out.put_result(&[], LocateReply::with_status(status, 1).user(0));
        out.0.repeat(self.user_count)
    }
}

fn take_number(wire_type: WireType, from: &mut &[u8]) -> Result<u64, MalformedLocate> {
    check_wire_type(WireType::Varint, wire_type)?;
    Ok(decode_varint(from)?)
}

#[inline]
fn take_delimited<'a>(
    wire_type: WireType,
    from: &mut &'a [u8],
) -> Result<&'a [u8], MalformedLocate> {
    check_wire_type(WireType::LengthDelimited, wire_type)?;
    let len = decode_varint(from)?;
    take_bytes(from, usize::try_from(len).unwrap_or(usize::MAX))
}

/// The users of a `LocateRequest` that is being written.
#[derive(Debug, Default)]
pub struct EncodedUsers(ProtobufWriter);

impl EncodedUsers {
    /// Appends a user.
    #[inline]
    pub fn push(&mut self, user: &[u8]) {
        self.0.put_bytes(REQUEST_USERS, user);
    }

    /// Completes a request that asks for the packed reply.
    #[must_use]
    pub fn into_request(self, read: Read) -> Vec<u8> {
        let mut out = self.0;
        out.put_number(REQUEST_READ, read as u64);
        out.put_number(REQUEST_PACKED, 1);
        out.0
    }
}

/// Wraps a request in a `LocateStreamRequest`, or a response in a `LocateStreamResponse`.
#[must_use]
pub fn encode_on_stream(id: u64, message: &[u8]) -> Bytes {
    let mut out = ProtobufWriter(Vec::with_capacity(2 * (1 + VARINT_BYTES_MAX) + message.len()));
    out.put_number(STREAM_ID, id);
    out.put_bytes(STREAM_MESSAGE, message);
    out.0.into()
}

#[derive(Debug, Default)]
struct ProtobufWriter(Vec<u8>);

impl ProtobufWriter {
    /// Writes a `LocateResponse` up to the content of its field `packed`.
    fn begin_packed_response(reply: &LocateReply) -> Self {
        let mut out = Self::default();
        out.put_number(RESPONSE_STALENESS_MS, reply.staleness_ms);
        out.put_length(RESPONSE_PACKED, reply.packed_len());
        out
    }

    fn finish_packed_response(mut self, reply: &LocateReply) -> Vec<u8> {
        self.0.reserve_exact(reply.packed_len());
        reply.pack_into(&mut self.0);
        self.0
    }

    fn put_result(&mut self, name: &[u8], user: LocatedUser<'_>) {
        let result = self.begin_nested(RESPONSE_RESULTS);
        self.put_number(RESULT_STATUS, user.status() as u64);
        for (number, session) in user.sessions() {
            self.put_session(name, number, &session);
        }
        if user.devices().len() > 0 {
            let numbers = self.begin_nested(RESULT_DEVICES);
            for device in user.devices() {
                self.put_varint(device.number.into());
            }
            self.end_nested(numbers);
        }
        self.end_nested(result);
    }

    fn put_session(&mut self, name: &[u8], number: u16, session: &LocatedSession) {
        let info = self.begin_nested(RESULT_SESSIONS);
        let device = self.begin_nested(SESSION_DEVICE);
        self.put_bytes(DEVICE_USER, name);
        self.put_number(DEVICE_NUMBER, number.into());
        self.end_nested(device);
        self.put_number(SESSION_GATEWAY_ID, session.gateway_id.into());
        self.put_number(SESSION_INCARNATION, session.incarnation);
        self.put_number(SESSION_CONNECTION_ID, session.connection_id);
        self.put_number(SESSION_EPOCH, session.epoch);
        self.put_number(SESSION_CONNECTED_AT_MS, session.connected_at_ms);
        self.end_nested(info);
    }

    #[inline]
    fn put_varint(&mut self, mut value: u64) {
        if value < 0x80 {
            return self.0.push(value as u8);
        }
        // Making room once is faster than a push for each byte.
        let mut end = self.0.len();
        self.0.extend_from_slice(&[0; VARINT_BYTES_MAX]);
        let bytes = &mut self.0[..];
        while value >= 0x80 {
            bytes[end] = value as u8 | 0x80;
            end += 1;
            value >>= 7;
        }
        bytes[end] = value as u8;
        self.0.truncate(end + 1);
    }

    #[inline]
    fn put_key(&mut self, field: u32, wire_type: WireType) {
        self.0.push((field as u8) << 3 | wire_type as u8);
    }

    /// Protobuf omits a field whose value is 0.
    #[inline]
    fn put_number(&mut self, field: u32, value: u64) {
        if value != 0 {
            self.put_key(field, WireType::Varint);
            self.put_varint(value);
        }
    }

    #[inline]
    fn put_length(&mut self, field: u32, length: usize) {
        self.put_key(field, WireType::LengthDelimited);
        self.put_varint(length as u64);
    }

    #[inline]
    fn put_bytes(&mut self, field: u32, bytes: &[u8]) {
        self.put_length(field, bytes.len());
        self.0.extend_from_slice(bytes);
    }

    /// Reserves one byte for the length, and returns the offset of that byte.
    #[inline]
    fn begin_nested(&mut self, field: u32) -> usize {
        self.put_key(field, WireType::LengthDelimited);
        self.0.push(0);
        self.0.len() - 1
    }

    /// Fills in the length. The content moves only if its length needs further bytes.
    #[inline]
    fn end_nested(&mut self, mut length_offset: usize) {
        let mut length = self.0.len() - length_offset - 1;
        while length >= 0x80 {
            self.0.insert(length_offset, length as u8 | 0x80);
            length_offset += 1;
            length >>= 7;
        }
        self.0[length_offset] = length as u8;
    }
}
