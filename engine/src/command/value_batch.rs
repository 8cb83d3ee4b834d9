//! The command that changes several values at once.

use bytes::{BufMut, BytesMut};

use super::{RecordRef, WriteValue, value::ValueOperation};
use crate::{
    codec::{ByteReader, DecodeError, put_count, put_varint, varint_len},
    command::CommandStatus,
    limits::{BATCH_WRITES_MAX, ENTRY_HEAD_BYTES, LONG_ENTRY_BYTES_MAX},
};

pub(super) const COUNT_BYTES: usize = 4;
/// The length of the shortest encoded write.
const WRITE_BYTES_MIN: usize = 10;

/// Makes all its writes, or none if one is refused. Each write sees those before it. A missing value is
/// no reason to refuse a delete or a touch.
///
/// All written values get the same version, which the reply has. The reply to a refusal by one write has
/// the version of its value, and its index as the number.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueBatch {
    /// At least one. None has a request id, or removes several values. The shard must own
    /// all their keys.
    pub writes: Vec<WriteValue>,
    /// See [`WriteValue::request`].
    pub request: Option<([u8; 16], u64)>,
}

impl ValueBatch {
    /// Creates a batch without a request id.
    #[must_use]
    pub fn new(writes: Vec<WriteValue>) -> Self {
        Self { writes, request: None }
    }

    pub(super) fn routing_key(&self) -> &[u8] {
        self.writes.first().map_or(&[], |write| write.key.routing_key())
    }

    pub(super) fn check(&self) -> Result<(), CommandStatus> {
        let is_allowed = |it: &WriteValue| {
            it.request.is_none()
                && !matches!(it.operation, ValueOperation::DeleteAll | ValueOperation::Flush)
        };
        if self.writes.is_empty() || !self.writes.iter().all(is_allowed) {
            return Err(CommandStatus::Invalid);
        }
        self.writes.iter().try_for_each(WriteValue::check)?;
        let fits = ENTRY_HEAD_BYTES + self.encoded_len() < LONG_ENTRY_BYTES_MAX;
        if fits && self.writes.len() <= BATCH_WRITES_MAX {
            Ok(())
        } else {
            Err(CommandStatus::TooLarge)
        }
    }

    pub(super) fn encoded_len(&self) -> usize {
        let request = self.request.map_or(0, |(id, sequence)| id.len() + varint_len(sequence));
        COUNT_BYTES + self.writes.iter().map(WriteValue::encoded_len).sum::<usize>() + 1 + request
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_count(out, self.writes.len());
        for write in &self.writes {
            write.encode(out);
        }
        out.put_u8(self.request.is_some().into());
        if let Some((id, sequence)) = &self.request {
            out.put_slice(id);
            put_varint(out, *sequence);
        }
    }

    /// Also returns where the first large value is in the entry.
    pub(super) fn decode(
        reader: &mut ByteReader,
    ) -> Result<(Self, Option<RecordRef>), DecodeError> {
        let (writes, first_large) = decode_writes(reader)?;
        let request = reader.optional("request flag", |it| Ok((it.array()?, it.varint()?)))?;
        Ok((Self { writes, request }, first_large))
    }
}

/// Also returns where the first large value is in the entry.
pub(super) fn decode_writes(
    reader: &mut ByteReader,
) -> Result<(Vec<WriteValue>, Option<RecordRef>), DecodeError> {
    let count = reader.count(WRITE_BYTES_MIN)?;
    let mut writes = Vec::with_capacity(count);
    let mut first_large = None;
    for _ in 0..count {
        let (write, large) = WriteValue::decode(reader)?;
        writes.push(write);
        first_large = first_large.or(large);
    }
    Ok((writes, first_large))
}

/// Yields each write with the place of its large value in the entry. Such a value ends its write, so
/// the places follow from the first one.
pub(crate) fn locate_writes(
    writes: &[WriteValue],
    first_large: Option<RecordRef>,
) -> impl Iterator<Item = (&WriteValue, Option<RecordRef>)> {
    let mut end = None;
    writes.iter().map(move |write| {
        end = match end {
            Some(end) => Some(end + write.encoded_len() as u32),
            None => write.large_value().and(first_large).map(|it| it.offset + it.len),
        };
        let locate = |(data, end): (&[u8], u32)| {
            let len = data.len() as u32;
            RecordRef { offset: end - len, len, crc: crc32fast::hash(data) }
        };
        (write, write.large_value().zip(end).map(locate))
    })
}
