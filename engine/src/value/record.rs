//! A value as of one moment, and its encoding in checkpoints and exports.
//!
//! ```text
//! bytes 0-7    version
//! bytes 8-15   expiry, in log time; all ones: never
//! bytes 16-19  length of the value
//! bytes 20-21  length of the name
//! then         the name
//! then         a small value; or for a large one: CRC-32 u32, body file u32 (0: the log), offset u32
//! ```

use std::{fmt, ops::Deref};

use bytes::{BufMut, BytesMut};

use super::{
    block::{NAME_BYTES_MAX, RecordBlock, tail_len},
    key::ValueKey,
};
use crate::{
    codec::{ByteReader, DecodeError},
    limits::{
        FORMAT_5_VALUE_OVERHEAD_BYTES, SMALL_VALUE_BYTES_MAX, VALUE_BYTES_MAX, VALUE_OVERHEAD_BYTES,
    },
};

pub(crate) const NEVER: u64 = u64::MAX;
const HEAD_BYTES: usize = 22;
/// The body file and the offset of a large value.
const PLACE_BYTES: usize = 8;

/// Where the bytes of a large value are. `file` is 0 while they are in the log entry of its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileLocation {
    pub(crate) crc: u32,
    pub(crate) file: u32,
    pub(crate) offset: u32,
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
            None => RecordBlock::new(version, data.len(), key.name(), data),
        };
        Self { block, expires_at_ms }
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
        let (version, expires_at_ms, len) = (reader.u64()?, reader.u64()?, reader.u32()? as usize);
        let name_len = usize::from(reader.u16()?);
        if len > VALUE_BYTES_MAX || name_len > NAME_BYTES_MAX {
            return Err(DecodeError::Range { what: "length of a value", at: reader.offset() });
        }
        let (name, tail) = reader.slice(name_len + tail_len(len))?.split_at(name_len);
        Ok(Self { block: RecordBlock::new(version, len, name, tail), expires_at_ms })
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.version());
        out.put_u64_le(self.expires_at_ms);
        out.put_u32_le(self.data_len() as u32);
        out.put_u16_le(self.name().len() as u16);
        out.extend_from_slice(self.name());
        out.extend_from_slice(self.tail());
    }

    /// Encodes the part that is the same on all replicas.
    pub(crate) fn encode_replicated(&self, out: &mut BytesMut) {
        self.encode(out);
        out.truncate(out.len() - self.location().map_or(0, |_| PLACE_BYTES));
    }

    pub(crate) fn with_expiry(&self, expires_at_ms: u64) -> Self {
        Self { block: self.block.clone(), expires_at_ms }
    }

    pub(crate) fn with_location(&self, location: FileLocation) -> Self {
        let block = build_large(self.version(), self.data_len(), self.name(), location);
        Self { block, expires_at_ms: self.expires_at_ms }
    }

    #[inline]
    pub(crate) fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }
}

fn build_large(version: u64, data_len: usize, name: &[u8], at: FileLocation) -> RecordBlock {
    let tail = [at.crc, at.file, at.offset].map(u32::to_le_bytes);
    RecordBlock::new(version, data_len, name, tail.as_flattened())
}

impl RecordBlock {
    pub(crate) fn key(&self) -> ValueKey {
        ValueKey::join(&[self.name()])
    }

    /// `None` for a large value.
    #[inline]
    pub(crate) fn data(&self) -> Option<&[u8]> {
        (self.data_len() <= SMALL_VALUE_BYTES_MAX).then(|| self.tail())
    }

    /// `None` for a small value.
    pub(crate) fn location(&self) -> Option<FileLocation> {
        let fields = self.tail().as_chunks().0.first_chunk().filter(|_| self.data().is_none())?;
        let [crc, file, offset] = fields.map(u32::from_le_bytes);
        Some(FileLocation { crc, file, offset })
    }

    pub(crate) fn size(&self) -> RecordSize {
        let encoded_len = HEAD_BYTES + self.name().len() + self.tail().len();
        let format_5_overhead = 2 * self.name().len() + FORMAT_5_VALUE_OVERHEAD_BYTES;
        RecordSize {
            memory: (encoded_len + VALUE_OVERHEAD_BYTES) as u64,
            format_5_memory: (encoded_len + format_5_overhead) as u64,
            stored: (encoded_len + self.data().map_or(self.data_len(), |_| 0)) as u64,
        }
    }
}

impl PartialEq for ValueRecord {
    fn eq(&self, other: &Self) -> bool {
        (self.version(), self.expires_at_ms, self.data_len(), self.name(), self.tail())
            == (other.version(), other.expires_at_ms, other.data_len(), other.name(), other.tail())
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
