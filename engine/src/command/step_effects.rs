//! The command that commits what a leader has executed.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    RecordRef, ValueOperation, WriteValue,
    value_batch::{COUNT_BYTES, decode_writes},
};
use crate::{
    codec::{ByteReader, DecodeError, put_count},
    command::CommandStatus,
    limits::{ENTRY_HEAD_BYTES, STEP_ENTRY_BYTES_MAX},
    redacted::redacted_debug,
    value::ValueKey,
};

/// The effects of steps that the leader has executed. They are applied together, and only if all that
/// the steps have read is unchanged. Otherwise the outcome is `ConditionFailed`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepEffects {
    /// Their conditions and limits are already checked, and their expiries are in log time.
    pub(crate) writes: Arc<Vec<WriteValue>>,
    pub(crate) reads: Vec<ReadCheck>,
    pub(crate) stored_replies: Vec<NewStoredReplies>,
    /// The encoded length of all writes and reads.
    pub(crate) access_bytes: usize,
}

/// What a step has found under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadCheck {
    pub(crate) key: ValueKey,
    /// 0 if the step has found no value.
    pub(crate) version: u64,
    /// The expiry of the value. Without a value, the time of the step.
    pub(crate) time_ms: u64,
}

/// Names the process that has sent a step.
pub type OriginId = [u8; 16];

/// Adds to what a shard remembers of the steps of one origin.
#[derive(Clone, PartialEq, Eq)]
pub struct NewStoredReplies {
    /// The sender of the steps.
    pub origin: OriginId,
    /// The version that the origin's stored replies must have.
    pub if_version: u64,
    /// The origin repeats no step with a lower ticket.
    pub answered_below: u64,
    /// The highest ticket in `data`.
    pub last_ticket: u64,
    /// The shard does not interpret these bytes. They may be empty.
    pub data: Bytes,
}

redacted_debug!(
    NewStoredReplies { origin, if_version, answered_below, last_ticket } redacted { data }
);

impl StepEffects {
    /// The keys that were read or written.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &ValueKey> {
        let written = self.writes.iter().map(|write| &write.key);
        written.chain(self.reads.iter().map(|read| &read.key))
    }

    pub(super) fn routing_key(&self) -> &[u8] {
        self.keys().next().map_or(&[], ValueKey::routing_key)
    }

    pub(super) fn check(&self) -> Result<(), CommandStatus> {
        for write in self.writes.iter() {
            if matches!(write.operation, ValueOperation::DeleteAll | ValueOperation::Flush) {
                return Err(CommandStatus::Invalid);
            }
            write.check()?;
        }
        let fits = ENTRY_HEAD_BYTES + self.encoded_len() < STEP_ENTRY_BYTES_MAX;
        if fits { Ok(()) } else { Err(CommandStatus::TooLarge) }
    }

    pub(super) fn encoded_len(&self) -> usize {
        let stored_replies =
            self.stored_replies.iter().map(|new| NewStoredReplies::HEAD_BYTES + new.data.len());
        3 * COUNT_BYTES + self.access_bytes + stored_replies.sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_count(out, self.writes.len());
        for write in self.writes.iter() {
            write.encode(out);
        }
        put_count(out, self.reads.len());
        for read in &self.reads {
            read.encode(out);
        }
        put_count(out, self.stored_replies.len());
        for new in &self.stored_replies {
            new.encode(out);
        }
    }

    /// Also returns where the first large value is in the entry.
    pub(super) fn decode(
        reader: &mut ByteReader,
    ) -> Result<(Self, Option<RecordRef>), DecodeError> {
        let start = reader.offset();
        let (writes, first_large) = decode_writes(reader)?;
        let reads = reader.list(ReadCheck::HEAD_BYTES, ReadCheck::decode)?;
        let access_bytes = reader.offset() - start - 2 * COUNT_BYTES;
        let stored_replies = reader.list(NewStoredReplies::HEAD_BYTES, NewStoredReplies::decode)?;
        Ok((Self { writes: Arc::new(writes), reads, stored_replies, access_bytes }, first_large))
    }
}

impl ReadCheck {
    const HEAD_BYTES: usize = 2 + 8 + 8;

    /// `found` has the version and the expiry of the key's present value.
    pub(crate) fn holds(&self, found: Option<(u64, u64)>) -> bool {
        match self.version {
            0 => found.is_none_or(|(_, expiry_ms)| expiry_ms <= self.time_ms),
            version => found == Some((version, self.time_ms)),
        }
    }

    pub(crate) fn encoded_len(&self) -> usize {
        Self::HEAD_BYTES + self.key.name().len()
    }

    fn encode(&self, out: &mut BytesMut) {
        self.key.encode(out);
        out.put_u64_le(self.version);
        out.put_u64_le(self.time_ms);
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { key: ValueKey::decode(reader)?, version: reader.u64()?, time_ms: reader.u64()? })
    }
}

impl NewStoredReplies {
    const HEAD_BYTES: usize = size_of::<OriginId>() + 3 * 8 + COUNT_BYTES;

    fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&self.origin);
        out.put_u64_le(self.if_version);
        out.put_u64_le(self.answered_below);
        out.put_u64_le(self.last_ticket);
        put_count(out, self.data.len());
        out.put_slice(&self.data);
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            origin: reader.array()?,
            if_version: reader.u64()?,
            answered_below: reader.u64()?,
            last_ticket: reader.u64()?,
            data: reader.count(1).and_then(|len| reader.bytes(len))?,
        })
    }
}
