//! A value in one allocation, with the same bytes in memory and in a checkpoint.
//!
//! ```text
//! bytes 0-7    version
//! bytes 8-15   expiry, in log time; all ones: never
//! bytes 16-19  length of the value
//! bytes 20-21  length of the name
//! then         the name
//! then         a small value; or for a large one: CRC-32 u32, body file u32 (0: the log), offset u32
//! ```

use std::sync::Arc;

use super::key::ValueKey;
use crate::{
    codec::{ByteReader, DecodeError},
    limits::{SMALL_VALUE_BYTES_MAX, VALUE_BYTES_MAX, VALUE_OVERHEAD_BYTES},
};

pub(crate) const NEVER: u64 = u64::MAX;
const HEAD_BYTES: usize = 22;
const CRC_BYTES: usize = 4;
const PLACE_BYTES: usize = 8;

/// Where the bytes of a large value are. `file` is 0 while they are in the log entry of its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileLocation {
    pub(crate) crc: u32,
    pub(crate) file: u32,
    pub(crate) offset: u32,
}

impl FileLocation {
    fn encode(self) -> [[u8; 4]; 3] {
        [self.crc, self.file, self.offset].map(u32::to_le_bytes)
    }
}

/// Never changes, so readers need no lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ValueRecord(Arc<[u8]>);

impl ValueRecord {
    /// A large value needs a `location`.
    pub(crate) fn new(
        key: &ValueKey,
        version: u64,
        expires_at_ms: u64,
        data: &[u8],
        location: Option<FileLocation>,
    ) -> Self {
        let location = location.map(FileLocation::encode);
        let tail = location.as_ref().map_or(data, |it| it.as_flattened());
        Self::build(version, expires_at_ms, data.len(), key.name(), tail)
    }

    fn build(version: u64, expires_at_ms: u64, data_len: usize, name: &[u8], tail: &[u8]) -> Self {
        let len = HEAD_BYTES + name.len() + tail.len();
        let mut record: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
        let bytes = Arc::make_mut(&mut record);
        bytes[..8].copy_from_slice(&version.to_le_bytes());
        bytes[8..16].copy_from_slice(&expires_at_ms.to_le_bytes());
        bytes[16..20].copy_from_slice(&(data_len as u32).to_le_bytes());
        bytes[20..HEAD_BYTES].copy_from_slice(&(name.len() as u16).to_le_bytes());
        bytes[HEAD_BYTES..len - tail.len()].copy_from_slice(name);
        bytes[len - tail.len()..].copy_from_slice(tail);
        Self(record)
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let (version, expires_at_ms, len) = (reader.u64()?, reader.u64()?, reader.u32()? as usize);
        if len > VALUE_BYTES_MAX {
            return Err(DecodeError::Range { what: "length of a value", at: reader.offset() });
        }
        let name = reader.bytes_with_u16_len("name of a value", usize::MAX)?;
        let tail_len = if len > SMALL_VALUE_BYTES_MAX { CRC_BYTES + PLACE_BYTES } else { len };
        Ok(Self::build(version, expires_at_ms, len, &name, &reader.bytes(tail_len)?))
    }

    pub(crate) fn with_expiry(&self, expires_at_ms: u64) -> Self {
        Self::build(self.version(), expires_at_ms, self.data_len(), self.name(), self.tail())
    }

    pub(crate) fn with_location(&self, location: FileLocation) -> Self {
        let (name, tail) = (self.name(), location.encode());
        Self::build(
            self.version(),
            self.expires_at_ms(),
            self.data_len(),
            name,
            tail.as_flattened(),
        )
    }

    #[inline]
    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        self.0[at..].first_chunk().copied().unwrap_or([0; N])
    }

    pub(crate) fn version(&self) -> u64 {
        u64::from_le_bytes(self.field(0))
    }

    pub(crate) fn expires_at_ms(&self) -> u64 {
        u64::from_le_bytes(self.field(8))
    }

    pub(crate) fn data_len(&self) -> usize {
        u32::from_le_bytes(self.field(16)) as usize
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.0[HEAD_BYTES..][..u16::from_le_bytes(self.field(20)).into()]
    }

    pub(crate) fn key(&self) -> ValueKey {
        ValueKey::join(&[self.name()])
    }

    fn tail(&self) -> &[u8] {
        &self.0[HEAD_BYTES + self.name().len()..]
    }

    /// `None` for a large value.
    pub(crate) fn data(&self) -> Option<&[u8]> {
        (self.data_len() <= SMALL_VALUE_BYTES_MAX).then(|| self.tail())
    }

    /// `None` for a small value.
    pub(crate) fn location(&self) -> Option<FileLocation> {
        let field = |from_end: usize| u32::from_le_bytes(self.field(self.0.len() - from_end));
        let location = || FileLocation { crc: field(12), file: field(8), offset: field(4) };
        self.data().is_none().then(location)
    }

    pub(crate) fn encoded(&self) -> &[u8] {
        &self.0
    }

    /// The bytes that are the same on all replicas.
    pub(crate) fn replicated_bytes(&self) -> &[u8] {
        &self.0[..self.0.len() - self.location().map_or(0, |_| PLACE_BYTES)]
    }

    /// What the value takes in a checkpoint and in a body file.
    pub(crate) fn stored_bytes(&self) -> u64 {
        (self.0.len() + self.data().map_or(self.data_len(), |_| 0)) as u64
    }

    /// An estimate that includes the indexes, and is the same on all replicas.
    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.0.len() + 2 * self.name().len() + VALUE_OVERHEAD_BYTES) as u64
    }
}
