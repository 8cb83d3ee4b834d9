//! The on-disk format of a body file.
//!
//! ```text
//! bytes 0-7    magic number "SBOLD001"
//! byte 8       format version, 1
//! bytes 9-15   zero
//! bytes 16-19  group
//! bytes 20-23  day on which the messages expire, in days since 1970-01-01
//! then         records: length u32, CRC-32 u32, message record
//! ```

use std::io::{self, Read};

use crate::{GroupId, limits::RECORD_BYTES_MAX};

const MAGIC: &[u8; 8] = b"SBOLD001";
const VERSION: u8 = 1;
pub(super) const HEADER_BYTES: usize = 24;
/// Length of the header prefix that is validated. It excludes the expiry day, which is never read.
const CHECKED_HEADER_BYTES: usize = 20;
const RECORD_HEAD_BYTES: usize = 8;

pub(super) const WRONG_HEADER: &str = "not a body file of this group and format version";
pub(super) const CRC_MISMATCH: &str = "CRC mismatch in a message record";
const CUT_OFF: &str = "a message record is cut off";
const TOO_LONG: &str = "a message record is longer than the limit";

pub(super) fn encode_header(group: GroupId, day: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8] = VERSION;
    header[16..20].copy_from_slice(&group.to_le_bytes());
    header[20..].copy_from_slice(&day.to_le_bytes());
    header
}

/// Whether a file begins with the header of a body file of this group, for any day.
pub(super) fn has_header(file: &[u8], group: GroupId) -> bool {
    file.get(..CHECKED_HEADER_BYTES) == Some(&encode_header(group, 0)[..CHECKED_HEADER_BYTES])
}

/// The bytes that a message record takes in a body file.
pub(crate) fn stored_bytes(record_len: usize) -> u64 {
    (RECORD_HEAD_BYTES + record_len) as u64
}

/// Verifies a whole body file. Returns the offset and a description of the first fault, if any.
pub(crate) fn find_damage(
    input: &mut dyn Read,
    group: GroupId,
) -> io::Result<Option<(u64, String)>> {
    let damage = |offset: u64, what: &str| Ok(Some((offset, what.to_owned())));
    let mut header = Vec::new();
    input.take(HEADER_BYTES as u64).read_to_end(&mut header)?;
    if !has_header(&header, group) {
        return damage(0, WRONG_HEADER);
    }
    let mut offset = HEADER_BYTES as u64;
    let mut bytes = Vec::new();
    loop {
        bytes.clear();
        input.take(RECORD_HEAD_BYTES as u64).read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let Some(&[l0, l1, l2, l3, c0, c1, c2, c3]) = bytes.first_chunk() else {
            return damage(offset, CUT_OFF);
        };
        let len = u32::from_le_bytes([l0, l1, l2, l3]);
        if len as usize > RECORD_BYTES_MAX {
            return damage(offset, TOO_LONG);
        }
        bytes.clear();
        input.take(u64::from(len)).read_to_end(&mut bytes)?;
        if bytes.len() != len as usize {
            return damage(offset, CUT_OFF);
        }
        if crc32fast::hash(&bytes) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return damage(offset, CRC_MISMATCH);
        }
        offset = offset.saturating_add(stored_bytes(bytes.len()));
    }
}
