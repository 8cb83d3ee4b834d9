//! A value as of one moment, and its encoding in checkpoints and exports.
//!
//! ```text
//! bytes 0-7    version
//! bytes 8-15   expiry, in log time; all ones: never
//! bytes 16-18  length of the value
//! byte  19     kind: 0 a string, 1 a hash, 2 a set, 3 a sorted set
//! bytes 20-21  length of the name
//! then         the name
//! then         the value; or for a large string: CRC-32 u32, body file u32 (0: the log), offset u32
//! ```

use std::{borrow::Cow, fmt, ops::Deref};

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    Fields, SortedSet, ValueKind,
    block::{NAME_BYTES_MAX, RecordBlock},
    collection::Collection,
    key::ValueKey,
};
use crate::{
    codec::{ByteReader, DecodeError},
    limits::{
        FIELDS_BYTES_MAX, FORMAT_5_VALUE_OVERHEAD_BYTES, NAMESPACE_BYTES_MAX,
        SMALL_VALUE_BYTES_MAX, SORTED_SET_OVERHEAD_BYTES, USER_BYTES_MAX, VALUE_BYTES_MAX,
        VALUE_KEY_BYTES_MAX, VALUE_OVERHEAD_BYTES,
    },
};

pub(crate) const NEVER: u64 = u64::MAX;
const HEAD_BYTES: usize = 22;
/// The body file and the offset of a large value.
const PLACE_BYTES: usize = 8;
/// These and the checksum.
const LOCATION_BYTES: usize = 12;
/// The tag of a block is an index into this, plus [`IS_LARGE`].
const KINDS: [ValueKind; 4] =
    [ValueKind::String, ValueKind::Hash, ValueKind::Set, ValueKind::SortedSet];
/// The tail is not the value. That of a string has its location and its length. Any other value is
/// the block's collection.
const IS_LARGE: u8 = 4;

const _: () =
    assert!(2 + USER_BYTES_MAX + NAMESPACE_BYTES_MAX + VALUE_KEY_BYTES_MAX <= NAME_BYTES_MAX);

/// Where the bytes of a large value are. `file` is 0 while they are in the log entry of its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileLocation {
    pub(crate) crc: u32,
    pub(crate) file: u32,
    pub(crate) offset: u32,
}

impl FileLocation {
    /// For a record that is never stored.
    pub(crate) fn nowhere_if_large(data: &[u8]) -> Option<Self> {
        (data.len() > SMALL_VALUE_BYTES_MAX).then_some(Self { crc: 0, file: 0, offset: 0 })
    }
}

/// Never changes: a touch sets the expiry in the shared block, and a record has its own copy.
#[derive(Clone)]
pub(crate) struct ValueRecord {
    block: RecordBlock,
    expires_at_ms: u64,
}

impl Deref for ValueRecord {
    type Target = RecordBlock;

    #[inline]
    fn deref(&self) -> &RecordBlock {
        &self.block
    }
}

impl ValueRecord {
    /// A large value needs a `location`.
    pub(crate) fn new(
        key: &ValueKey,
        version: u64,
        expires_at_ms: u64,
        data: &[u8],
        location: Option<FileLocation>,
    ) -> Self {
        let block = match location {
            Some(location) => build_large(version, data.len(), key.name(), location),
            None => RecordBlock::new(version, 0, key.name(), data, None),
        };
        Self { block, expires_at_ms }
    }

    /// [`RecordSize::memory`] of a small string.
    pub(crate) fn memory_of_string(key: &ValueKey, data: &[u8]) -> u64 {
        (HEAD_BYTES + key.name().len() + data.len() + VALUE_OVERHEAD_BYTES) as u64
    }

    /// For a hash or a set.
    pub(crate) fn with_fields(
        key: &ValueKey,
        version: u64,
        expires_at_ms: u64,
        kind: ValueKind,
        fields: Fields,
    ) -> Self {
        Self { block: build_fields(version, kind as u8, key.name(), fields), expires_at_ms }
    }

    pub(crate) fn with_sorted_set(
        key: &ValueKey,
        version: u64,
        expires_at_ms: u64,
        members: SortedSet,
    ) -> Self {
        Self { block: build_sorted_set(version, key.name(), members), expires_at_ms }
    }

    /// The present state of a block in the table.
    #[inline]
    pub(crate) fn read(block: &RecordBlock) -> Self {
        Self { expires_at_ms: block.current_expiry_ms(), block: block.clone() }
    }

    /// Gives the block this record's expiry, for a place in the table.
    pub(crate) fn into_block(self) -> RecordBlock {
        self.block.set_expiry(self.expires_at_ms);
        self.block
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let version = reader.u64()?;
        let expires_at_ms = reader.u64()?;
        let kind_and_len = reader.u32()?;
        let kind = (kind_and_len >> 24) as u8;
        let len = kind_and_len as usize & 0xff_ffff;
        let name_len = usize::from(reader.u16()?);
        let is_string = kind == ValueKind::String as u8;
        let len_max = if is_string { VALUE_BYTES_MAX } else { FIELDS_BYTES_MAX };
        if len > len_max || name_len > NAME_BYTES_MAX || usize::from(kind) >= KINDS.len() {
            return Err(DecodeError::Range { what: "length of a value", at: reader.offset() });
        }
        let block = if kind == ValueKind::SortedSet as u8 {
            let name = reader.bytes(name_len)?;
            let damaged = DecodeError::Range { what: "score", at: reader.offset() };
            let members = SortedSet::from_fields(&Fields::read(reader, len)?).ok_or(damaged)?;
            build_sorted_set(version, &name, members)
        } else if !is_string {
            let name = reader.bytes(name_len)?;
            build_fields(version, kind, &name, Fields::read(reader, len)?)
        } else if len > SMALL_VALUE_BYTES_MAX {
            let name = reader.bytes(name_len)?;
            let crc = reader.u32()?;
            let file = reader.u32()?;
            let offset = reader.u32()?;
            build_large(version, len, &name, FileLocation { crc, file, offset })
        } else {
            let (name, data) = reader.slice(name_len + len)?.split_at(name_len);
            RecordBlock::new(version, kind, name, data, None)
        };
        Ok(Self { block, expires_at_ms })
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.version());
        out.put_u64_le(self.expires_at_ms);
        out.put_u32_le((self.kind() as u32) << 24 | self.data_len() as u32);
        out.put_u16_le(self.name().len() as u16);
        out.extend_from_slice(self.name());
        match self.collection() {
            Some(collection) => collection.append_to(out),
            None => out.extend_from_slice(&self.tail()[..self.encoded_data_len()]),
        }
    }

    /// Encodes the part that is the same on all replicas.
    pub(crate) fn encode_replicated(&self, out: &mut BytesMut) {
        self.encode(out);
        out.truncate(out.len() - self.location().map_or(0, |_| PLACE_BYTES));
    }

    pub(crate) fn with_expiry(&self, expires_at_ms: u64) -> Self {
        Self { block: self.block.clone(), expires_at_ms }
    }

    /// The same data and version under another name. A large value keeps its location.
    pub(crate) fn with_name(&self, key: &ValueKey, expires_at_ms: u64) -> Self {
        let collection = self.collection().cloned().map(Box::new);
        let block =
            RecordBlock::new(self.version(), self.tag(), key.name(), self.tail(), collection);
        Self { block, expires_at_ms }
    }

    pub(crate) fn with_location(&self, location: FileLocation) -> Self {
        let block = build_large(self.version(), self.data_len(), self.name(), location);
        Self { block, expires_at_ms: self.expires_at_ms }
    }

    /// Frees the record of its value's memory. Its kind and its length stay.
    pub(crate) fn without_data(self) -> Self {
        if self.data_len() <= LOCATION_BYTES || self.location().is_some() {
            return self;
        }
        let tail = [0, 0, 0, self.data_len() as u32].map(u32::to_le_bytes);
        let tag = self.tag() | IS_LARGE;
        let block = RecordBlock::new(self.version(), tag, self.name(), tail.as_flattened(), None);
        Self { block, expires_at_ms: self.expires_at_ms }
    }

    #[inline]
    pub(crate) fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }
}

fn build_large(version: u64, data_len: usize, name: &[u8], at: FileLocation) -> RecordBlock {
    let tail = [at.crc, at.file, at.offset, data_len as u32].map(u32::to_le_bytes);
    RecordBlock::new(version, IS_LARGE, name, tail.as_flattened(), None)
}

fn build_fields(version: u64, kind: u8, name: &[u8], fields: Fields) -> RecordBlock {
    match fields.encoded_len() {
        ..=SMALL_VALUE_BYTES_MAX => {
            RecordBlock::new(version, kind, name, &fields.to_encoded(), None)
        }
        _ => build_collection(version, kind, name, Collection::Fields(fields)),
    }
}

/// Even a short one keeps its trees, or each command would have to sort it.
fn build_sorted_set(version: u64, name: &[u8], members: SortedSet) -> RecordBlock {
    build_collection(version, ValueKind::SortedSet as u8, name, Collection::SortedSet(members))
}

fn build_collection(version: u64, kind: u8, name: &[u8], collection: Collection) -> RecordBlock {
    RecordBlock::new(version, kind | IS_LARGE, name, &[], Some(Box::new(collection)))
}

impl RecordBlock {
    pub(crate) fn key(&self) -> ValueKey {
        ValueKey::join(&[self.name()])
    }

    #[inline]
    pub(crate) fn kind(&self) -> ValueKind {
        KINDS[usize::from(self.tag() & !IS_LARGE)]
    }

    /// `None` for a large value.
    #[inline]
    pub(crate) fn data(&self) -> Option<&[u8]> {
        (self.tag() & IS_LARGE == 0).then(|| self.tail())
    }

    /// `None` for a string.
    pub(crate) fn fields(&self) -> Option<Cow<'_, Fields>> {
        match (self.kind(), self.data()) {
            (ValueKind::String, _) => None,
            (_, Some(encoded)) => Fields::decode(encoded).map(Cow::Owned),
            (_, None) => self.collection().map(Collection::to_fields),
        }
    }

    /// The encoded fields, if the block does not have them in one piece.
    pub(crate) fn encode_collection(&self) -> Option<Bytes> {
        self.collection().map(Collection::encode)
    }

    pub(crate) fn sorted_set(&self) -> Option<&SortedSet> {
        match self.collection()? {
            Collection::SortedSet(members) => Some(members),
            Collection::Fields(_) => None,
        }
    }

    /// The location and the length of a large string, or of a record [without data](ValueRecord::without_data).
    fn large_string(&self) -> Option<(FileLocation, usize)> {
        if self.tag() & IS_LARGE == 0 {
            return None;
        }
        let numbers = self.tail().as_chunks().0.first_chunk()?;
        let [crc, file, offset, len] = numbers.map(u32::from_le_bytes);
        Some((FileLocation { crc, file, offset }, len as usize))
    }

    /// `None` if the value is in memory.
    pub(crate) fn location(&self) -> Option<FileLocation> {
        self.large_string().map(|(location, _)| location)
    }

    pub(crate) fn data_len(&self) -> usize {
        match (self.large_string(), self.collection()) {
            (Some((_, len)), _) => len,
            (_, Some(collection)) => collection.encoded_len(),
            _ => self.tail().len(),
        }
    }

    /// The length of what follows the name in an encoded record.
    fn encoded_data_len(&self) -> usize {
        if self.large_string().is_some() { LOCATION_BYTES } else { self.data_len() }
    }

    pub(crate) fn size(&self) -> RecordSize {
        let encoded_len = HEAD_BYTES + self.name().len() + self.encoded_data_len();
        let format_5_overhead = 2 * self.name().len() + FORMAT_5_VALUE_OVERHEAD_BYTES;
        let second_tree =
            self.sorted_set().map_or(0, |it| it.encoded_len() + SORTED_SET_OVERHEAD_BYTES);
        RecordSize {
            memory: (encoded_len + second_tree + VALUE_OVERHEAD_BYTES) as u64,
            format_5_memory: (encoded_len + format_5_overhead) as u64,
            stored: (encoded_len + self.large_string().map_or(0, |(_, len)| len)) as u64,
        }
    }
}

impl PartialEq for ValueRecord {
    fn eq(&self, other: &Self) -> bool {
        (self.version(), self.expires_at_ms, self.tag(), self.name(), self.tail())
            == (other.version(), other.expires_at_ms, other.tag(), other.name(), other.tail())
            && (self.is_same_allocation(other) || self.collection() == other.collection())
    }
}

impl Eq for ValueRecord {}

/// Prints neither the value nor its key, which is often a secret too.
impl fmt::Debug for ValueRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}, {} bytes", self.version(), self.data_len())
    }
}

/// The bytes that one record or a sum of records takes. They are the same on all replicas.
#[derive(Clone, Copy, Default)]
pub(crate) struct RecordSize {
    /// An estimate that includes the indexes.
    pub(crate) memory: u64,
    /// The estimate of release 0.3.0, by which its log entries were accepted or refused.
    pub(crate) format_5_memory: u64,
    /// In a checkpoint and in a body file.
    pub(crate) stored: u64,
}

impl RecordSize {
    pub(crate) fn add(&mut self, other: Self) {
        self.memory += other.memory;
        self.format_5_memory += other.format_5_memory;
        self.stored += other.stored;
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.memory -= other.memory;
        self.format_5_memory -= other.format_5_memory;
        self.stored -= other.stored;
    }
}
