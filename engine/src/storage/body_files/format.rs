//! The header of a body file, and its records.
//!
//! ```text
//! bytes 0-7    magic number "SBOLD001"
//! byte 8       version, 1 or 2
//! bytes 9-15   zero
//! bytes 16-19  group
//! bytes 20-23  day on which the messages expire, in days since 1970-01-01
//! then         records: length u32, CRC-32 u32, message record
//! ```
//! In version 2, the records are in [blocks](super::blocks).

use std::io::{self, Read};

use bytes::{BufMut, BytesMut};

use crate::{format::replayed::FORMAT_COMPRESSED_BODIES, limits::VALUE_BYTES_MAX, log::GroupId};

const MAGIC: &[u8; 8] = b"SBOLD001";
pub(super) const HEADER_BYTES: usize = 24;
/// Length of the header prefix that is validated. It excludes the expiry day, which is never read.
const CHECKED_HEADER_BYTES: usize = 20;
pub(super) const RECORD_HEAD_BYTES: usize = 8;

pub(super) const WRONG_HEADER: &str = "not a body file of this group and format version";
pub(super) const CRC_MISMATCH: &str = "CRC mismatch in a message record";
const CUT_OFF: &str = "a message record is cut off";
const TOO_LONG: &str = "a message record is longer than the limit";

/// The offset of a fault, and its description.
pub(super) type Damage = (u64, &'static str);

/// How the records of a body file are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyFileVersion {
    Plain = 1,
    Blocks = 2,
}

impl BodyFileVersion {
    /// The version that a shard with this active format writes.
    pub(super) fn for_shard_format(format: u8) -> Self {
        if u32::from(format) < FORMAT_COMPRESSED_BODIES { Self::Plain } else { Self::Blocks }
    }

    /// The version of a file; `None` unless it begins with the header of a body file of this group.
    pub(super) fn of_file(file: &[u8], group: GroupId) -> Option<Self> {
        let found = file.get(..CHECKED_HEADER_BYTES)?;
        let is_found = |version: &Self| encode_header(*version, group, 0).starts_with(found);
        [Self::Plain, Self::Blocks].into_iter().find(is_found)
    }
}

pub(super) fn encode_header(
    version: BodyFileVersion,
    group: GroupId,
    day: u32,
) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8] = version as u8;
    header[16..20].copy_from_slice(&group.to_le_bytes());
    header[20..].copy_from_slice(&day.to_le_bytes());
    header
}

pub(super) fn encode_record(record: &[u8], crc: u32, out: &mut BytesMut) {
    out.put_u32_le(u32::try_from(record.len()).unwrap_or(u32::MAX));
    out.put_u32_le(crc);
    out.put_slice(record);
}

/// The bytes that a message record takes in a body file, without compression.
pub(super) fn plain_bytes(record_len: usize) -> u64 {
    (RECORD_HEAD_BYTES + record_len) as u64
}

/// Reads `len` bytes, or fewer at the end of the input.
pub(super) fn read_up_to(input: &mut dyn Read, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(len);
    input.take(len as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Verifies records up to the end of the input. Returns the first fault, if any.
pub(super) fn find_damaged_record(input: &mut dyn Read) -> io::Result<Option<Damage>> {
    let mut offset = 0;
    loop {
        let head = read_up_to(input, RECORD_HEAD_BYTES)?;
        if head.is_empty() {
            return Ok(None);
        }
        let &[len, crc] = head.as_chunks().0 else { return Ok(Some((offset, CUT_OFF))) };
        let len = u32::from_le_bytes(len) as usize;
        if len > VALUE_BYTES_MAX {
            return Ok(Some((offset, TOO_LONG)));
        }
        let record = read_up_to(input, len)?;
        if record.len() != len {
            return Ok(Some((offset, CUT_OFF)));
        }
        if crc32fast::hash(&record).to_le_bytes() != crc {
            return Ok(Some((offset, CRC_MISMATCH)));
        }
        offset = offset.saturating_add(plain_bytes(len));
    }
}
