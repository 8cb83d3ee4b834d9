//! The command that changes values.

use std::{fmt, ops::Range};

use bytes::{BufMut, Bytes, BytesMut};

use super::{RecordRef, byte_tag};
use crate::{
    codec::{ByteReader, DecodeError, put_count, put_varint, varint_len},
    command::CommandStatus,
    limits::{SMALL_VALUE_BYTES_MAX, VALUE_BYTES_MAX, VALUE_MEMORY_BYTES_MAX},
    value::{Expiry, Fields, SortedSet, ValueChange, ValueKey, ValueKind},
};

/// The bits of the flags of an encoded write.
const HAS_REQUEST: u8 = 1;
const COUNTS_COMPACTLY: u8 = 2;
const IS_NAMESPACE_FULL: u8 = 4;

/// Changes a value, if its conditions hold.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteValue {
    /// For [`ValueOperation::DeleteAll`], a prefix. For a flush, any key of the shard.
    pub key: ValueKey,
    /// The change.
    pub operation: ValueOperation,
    /// For a put, a touch, and an increment or a change of fields that creates the value.
    pub expiry: Expiry,
    /// The version that the value must have. 0: it must not exist.
    pub if_version: Option<u64>,
    /// Must hold too.
    pub condition: ValueCondition,
    /// An id and a sequence number, which make the write safe to repeat. The shard remembers the
    /// reply to the highest number of each id, for
    /// [`VALUE_REPLY_LIFE_MS`](crate::limits::VALUE_REPLY_LIFE_MS).
    pub request: Option<([u8; 16], u64)>,
    /// The shard's values do not grow beyond this memory.
    pub memory_bytes_max: u64,
    /// True if the limit counts the memory that values take. In entries before format 6, it counts
    /// 200 bytes and twice the key more for each value.
    pub counts_compactly: bool,
    /// True if the write must not create a value, because the notices of its namespace in all shards
    /// have reached their limit. From format 11 on.
    pub is_namespace_full: bool,
}

/// What a [`WriteValue`] does.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueOperation {
    /// Creates or replaces the value.
    Put(Bytes),
    /// Removes the value.
    Delete,
    /// Changes only the expiry.
    Touch,
    /// Adds to a value that is a decimal number. A missing value counts as 0.
    Increment(i64),
    /// Removes a user's values whose keys have the prefix. It takes no condition.
    DeleteAll,
    /// Changes a hash, a set or a sorted set by at least one field.
    Fields(ValueKind, FieldAction, Fields),
    /// Removes all values without a user from the key's namespace, in one step. It takes no condition,
    /// and needs the same format. The number of the reply says how many shards there are.
    Flush,
    /// Like `Delete`, for a value that now has another name. It needs the same format.
    DeleteRenamed,
    /// Like `Delete`, for a value that a step has found expired.
    DeleteExpired,
    /// Removes the members with these ranks from a sorted set.
    RemoveRanks(Range<u32>),
}

/// What a write does with its fields. The number of the reply says how many it has added or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FieldAction {
    /// Replaces the value, of whatever kind.
    Put,
    /// Adds or replaces them.
    Set,
    /// Adds those that are missing.
    Add,
    /// Removes those with their names.
    Remove,
    /// Adds the decimal number of the only field to that field of a hash. The reply has the sum.
    Increment,
}

byte_tag!(FieldAction, "action on fields", Put = 0, Set = 1, Add = 2, Remove = 3, Increment = 4);
byte_tag!(ValueKind, "kind of value", String = 0, Hash = 1, Set = 2, SortedSet = 3);

/// Prints no value.
impl fmt::Debug for ValueOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put(data) => write!(f, "Put({} bytes)", data.len()),
            Self::Delete => f.write_str("Delete"),
            Self::Touch => f.write_str("Touch"),
            Self::Increment(_) => f.write_str("Increment"),
            Self::DeleteAll => f.write_str("DeleteAll"),
            Self::Fields(kind, action, fields) => write!(f, "{action:?}({kind:?}, {fields:?})"),
            Self::Flush => f.write_str("Flush"),
            Self::DeleteRenamed => f.write_str("DeleteRenamed"),
            Self::DeleteExpired => f.write_str("DeleteExpired"),
            Self::RemoveRanks(ranks) => write!(f, "RemoveRanks({ranks:?})"),
        }
    }
}

/// What a [`WriteValue`] requires of the current value. All but `Always` require that it exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueCondition {
    /// Nothing.
    #[default]
    Always,
    /// Only that.
    Exists,
    /// It has an expiry.
    Expires,
    /// It has no expiry.
    NeverExpires,
    /// It expires before the new expiry.
    ExpiresEarlier,
    /// It has an expiry after the new one.
    ExpiresLater,
    /// It has an expiry after the new one, or none.
    LivesLonger,
    /// Its expiry is the new one.
    ExpiresThen,
}

byte_tag!(
    ValueCondition,
    "condition of a write",
    Always = 0,
    Exists = 1,
    Expires = 2,
    NeverExpires = 3,
    ExpiresEarlier = 4,
    ExpiresLater = 5,
    LivesLonger = 6,
    ExpiresThen = 7
);

impl WriteValue {
    /// Creates a write without conditions, under the default memory limit.
    #[must_use]
    #[inline]
    pub fn new(key: ValueKey, operation: ValueOperation, expiry: Expiry) -> Self {
        let condition = ValueCondition::Always;
        let memory_bytes_max = VALUE_MEMORY_BYTES_MAX;
        Self {
            key,
            operation,
            expiry,
            if_version: None,
            condition,
            request: None,
            memory_bytes_max,
            counts_compactly: false,
            is_namespace_full: false,
        }
    }

    /// The bytes of a put that are too many to be kept in memory.
    pub(crate) fn large_value(&self) -> Option<&[u8]> {
        let ValueOperation::Put(data) = &self.operation else { return None };
        (data.len() > SMALL_VALUE_BYTES_MAX).then_some(data)
    }

    /// What watchers are told if this write removes the value.
    pub(crate) fn cause_of_removal(&self) -> ValueChange {
        match self.operation {
            ValueOperation::DeleteRenamed => ValueChange::Dropped,
            ValueOperation::DeleteExpired => ValueChange::Expired,
            _ => ValueChange::Deleted,
        }
    }

    pub(crate) fn stores_data(&self) -> bool {
        match &self.operation {
            ValueOperation::Put(_) | ValueOperation::Increment(_) => true,
            ValueOperation::Fields(_, action, _) => *action != FieldAction::Remove,
            _ => false,
        }
    }

    pub(super) fn check(&self) -> Result<(), CommandStatus> {
        let has_condition = self.if_version.is_some() || self.condition != ValueCondition::Always;
        match &self.operation {
            ValueOperation::Put(data) if data.len() > VALUE_BYTES_MAX => {
                Err(CommandStatus::TooLarge)
            }
            ValueOperation::DeleteAll if has_condition || !self.key.has_user() => {
                Err(CommandStatus::Invalid)
            }
            ValueOperation::Flush if has_condition || self.key.has_user() => {
                Err(CommandStatus::Invalid)
            }
            ValueOperation::Fields(.., fields) if fields.encoded_len() > VALUE_BYTES_MAX => {
                Err(CommandStatus::TooLarge)
            }
            ValueOperation::Fields(kind, action, fields) => {
                let is_valid = match (kind, action) {
                    (ValueKind::Hash, FieldAction::Increment) => fields.len() == 1,
                    (ValueKind::String, _) | (_, FieldAction::Increment) => false,
                    (ValueKind::Set, _) => fields.iter().all(|(_, value)| value.is_empty()),
                    (ValueKind::Hash, _) | (ValueKind::SortedSet, FieldAction::Remove) => true,
                    (ValueKind::SortedSet, _) => SortedSet::has_only_scores(fields),
                };
                if is_valid && !fields.is_empty() { Ok(()) } else { Err(CommandStatus::Invalid) }
            }
            _ => Ok(()),
        }
    }

    fn expiry_fields(&self) -> (u8, Option<u64>) {
        match self.expiry {
            Expiry::Never => (0, None),
            Expiry::Keep => (1, None),
            Expiry::AfterMs(ms) => (2, Some(ms)),
            Expiry::AtMs(ms) => (3, Some(ms)),
        }
    }

    pub(crate) fn encoded_len(&self) -> usize {
        let numbers = [self.expiry_fields().1, self.if_version, Some(self.memory_bytes_max)];
        let numbers: usize = numbers.into_iter().flatten().map(varint_len).sum();
        let request = self.request.map_or(0, |(id, sequence)| id.len() + varint_len(sequence));
        let operand = match &self.operation {
            ValueOperation::Put(data) => 4 + data.len(),
            ValueOperation::Increment(_) | ValueOperation::RemoveRanks(_) => 8,
            ValueOperation::Fields(.., fields) => 6 + fields.encoded_len(),
            ValueOperation::Delete
            | ValueOperation::Touch
            | ValueOperation::DeleteAll
            | ValueOperation::Flush
            | ValueOperation::DeleteRenamed
            | ValueOperation::DeleteExpired => 0,
        };
        2 + self.key.name().len() + 5 + numbers + request + operand
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        self.key.encode(out);
        let version = (self.if_version.is_some().into(), self.if_version);
        for (tag, number) in [self.expiry_fields(), version] {
            out.put_u8(tag);
            number.into_iter().for_each(|number| put_varint(out, number));
        }
        let flags = self.request.map_or(0, |_| HAS_REQUEST);
        let flags = if self.counts_compactly { flags | COUNTS_COMPACTLY } else { flags };
        let flags = if self.is_namespace_full { flags | IS_NAMESPACE_FULL } else { flags };
        out.put_slice(&[self.condition.to_u8(), flags]);
        if let Some((id, sequence)) = &self.request {
            out.put_slice(id);
            put_varint(out, *sequence);
        }
        put_varint(out, self.memory_bytes_max);
        match &self.operation {
            ValueOperation::Put(data) => {
                out.put_u8(0);
                put_count(out, data.len());
                out.put_slice(data);
            }
            ValueOperation::Delete => out.put_u8(1),
            ValueOperation::Touch => out.put_u8(2),
            ValueOperation::Increment(by) => {
                out.put_u8(3);
                out.put_i64_le(*by);
            }
            ValueOperation::DeleteAll => out.put_u8(4),
            ValueOperation::Fields(kind, action, fields) => {
                out.put_slice(&[5, kind.to_u8(), action.to_u8()]);
                put_count(out, fields.encoded_len());
                fields.append_to(out);
            }
            ValueOperation::Flush => out.put_u8(6),
            ValueOperation::DeleteRenamed => out.put_u8(7),
            ValueOperation::DeleteExpired => out.put_u8(8),
            ValueOperation::RemoveRanks(ranks) => {
                out.put_u8(9);
                out.put_u32_le(ranks.start);
                out.put_u32_le(ranks.end);
            }
        }
    }

    /// Also returns where a large value is in the entry.
    #[inline(always)]
    pub(super) fn decode(
        reader: &mut ByteReader,
    ) -> Result<(Self, Option<RecordRef>), DecodeError> {
        let key = ValueKey::decode(reader)?;
        let expiry = match (reader.offset(), reader.u8()?) {
            (_, 0) => Expiry::Never,
            (_, 1) => Expiry::Keep,
            (_, 2) => Expiry::AfterMs(reader.varint()?),
            (_, 3) => Expiry::AtMs(reader.varint()?),
            (at, tag) => return Err(DecodeError::Tag { what: "kind of expiry", tag, at }),
        };
        let if_version = reader.optional("version flag", ByteReader::varint)?;
        let condition = ValueCondition::decode(reader)?;
        let at = reader.offset();
        let flags = reader.u8()?;
        if flags > HAS_REQUEST | COUNTS_COMPACTLY | IS_NAMESPACE_FULL {
            return Err(DecodeError::Tag { what: "flags of a write", tag: flags, at });
        }
        let counts_compactly = flags & COUNTS_COMPACTLY != 0;
        let request =
            if flags & HAS_REQUEST == 0 { None } else { Some((reader.array()?, reader.varint()?)) };
        let memory_bytes_max = reader.varint()?;
        let mut record = None;
        let operation = match (reader.offset(), reader.u8()?) {
            (_, 0) => {
                let len = reader.u32()?;
                let offset = reader.offset() as u32;
                let data = reader.bytes(len as usize)?;
                let locate = || RecordRef { offset, len, crc: crc32fast::hash(&data) };
                record = (data.len() > SMALL_VALUE_BYTES_MAX).then(locate);
                ValueOperation::Put(data)
            }
            (_, 1) => ValueOperation::Delete,
            (_, 2) => ValueOperation::Touch,
            (_, 3) => ValueOperation::Increment(i64::from_le_bytes(reader.array()?)),
            (_, 4) => ValueOperation::DeleteAll,
            (_, 5) => {
                let kind = ValueKind::decode(reader)?;
                let action = FieldAction::decode(reader)?;
                let len = reader.u32()? as usize;
                ValueOperation::Fields(kind, action, Fields::read(reader, len)?)
            }
            (_, 6) => ValueOperation::Flush,
            (_, 7) => ValueOperation::DeleteRenamed,
            (_, 8) => ValueOperation::DeleteExpired,
            (_, 9) => ValueOperation::RemoveRanks(reader.u32()?..reader.u32()?),
            (at, tag) => return Err(DecodeError::Tag { what: "operation on a value", tag, at }),
        };
        let write = Self {
            key,
            operation,
            expiry,
            if_version,
            condition,
            request,
            memory_bytes_max,
            counts_compactly,
            is_namespace_full: flags & IS_NAMESPACE_FULL != 0,
        };
        Ok((write, record))
    }
}
