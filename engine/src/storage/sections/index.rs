//! Locates the sections of a file in memory. Their CRCs are verified later, in any order and by
//! several threads.

use bytes::Bytes;

use super::{
    CRC_MISMATCH, CUT_OFF, END, FileKind, HEAD_BYTES, SectionError, TOO_LONG, WRONG_COUNT,
    section_crc,
};
use crate::{limits::SECTION_BYTES_MAX, os::read_pages};

/// The offset of a section, and the fields of its head.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SectionHead {
    pub(crate) offset: usize,
    pub(crate) kind: u8,
    len: u32,
    crc: u32,
}

/// All sections of a file in order, without the end section. Their CRCs are not verified yet.
pub(crate) struct SectionIndex {
    bytes: Bytes,
    pub(crate) heads: Vec<SectionHead>,
}

impl SectionIndex {
    /// Locates every section. The file must end with the end section.
    pub(crate) fn new(bytes: Bytes, kind: FileKind) -> Result<Self, SectionError> {
        let header = bytes.first_chunk::<9>().ok_or(damage_error(0, CUT_OFF))?;
        read_part(header, 0)?;
        kind.check(*header)?;
        let (mut offset, mut heads) = (header.len(), Vec::new());
        loop {
            let head = SectionHead::read(&bytes, offset)?;
            if head.kind != END {
                offset += HEAD_BYTES + head.len as usize;
                heads.push(head);
                continue;
            }
            let index = Self { bytes, heads };
            let count = u32::try_from(index.heads.len()).unwrap_or(u32::MAX);
            if index.payload(&head)? != count.to_le_bytes()[..] {
                return Err(damage_error(offset, WRONG_COUNT));
            }
            if index.bytes.len() != offset + HEAD_BYTES + head.len as usize {
                return Err(damage_error(offset, "data follows the end section"));
            }
            return Ok(index);
        }
    }

    /// Verifies the CRC of a section and returns a copy of its payload.
    pub(crate) fn payload(&self, head: &SectionHead) -> Result<Bytes, SectionError> {
        let SectionHead { offset, kind, len, crc } = *head;
        let start = offset + HEAD_BYTES;
        let payload = &self.bytes[start..start + len as usize];
        read_part(payload, start)?;
        if section_crc(kind, len, payload) != crc {
            return Err(damage_error(offset, CRC_MISMATCH));
        }
        Ok(Bytes::copy_from_slice(payload))
    }
}

impl SectionHead {
    fn read(bytes: &Bytes, offset: usize) -> Result<Self, SectionError> {
        let rest = bytes.get(offset..).unwrap_or(&[]);
        let head = rest.first_chunk::<HEAD_BYTES>().ok_or(damage_error(offset, CUT_OFF))?;
        read_part(head, offset)?;
        let [kind, l0, l1, l2, l3, c0, c1, c2, c3] = *head;
        let len = u32::from_le_bytes([l0, l1, l2, l3]);
        if len as usize > SECTION_BYTES_MAX {
            return Err(damage_error(offset, TOO_LONG));
        }
        if rest.len() < HEAD_BYTES + len as usize {
            return Err(damage_error(offset, CUT_OFF));
        }
        Ok(Self { offset, kind, len, crc: u32::from_le_bytes([c0, c1, c2, c3]) })
    }
}

/// Reads a part of the memory map from the disk, so that a disk error is returned here and does not
/// raise SIGBUS on a later access.
fn read_part(part: &[u8], offset: usize) -> Result<(), SectionError> {
    read_pages(part).map_err(|source| SectionError::Io { at: offset as u64, source })
}

fn damage_error(offset: usize, reason: &'static str) -> SectionError {
    SectionError::Damaged { at: offset as u64, reason }
}
