//! Locates the sections of a file. Their CRCs are verified later, in any order and by
//! several threads.

use bytes::Bytes;

use super::{
    CRC_MISMATCH, CUT_OFF, END, FileKind, HEAD_BYTES, SectionError, TOO_LONG, WRONG_COUNT,
    section_crc,
};
use crate::{fs::map::FileMap, limits::SECTION_BYTES_MAX};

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
    file: FileMap,
    pub(crate) heads: Vec<SectionHead>,
}

impl SectionIndex {
    /// Locates every section. The file must end with the end section.
    pub(crate) fn new(file: FileMap, kind: FileKind) -> Result<Self, SectionError> {
        let header = read_array::<9>(&file, 0)?;
        kind.check(header)?;
        let mut offset = header.len();
        let mut heads = Vec::new();
        loop {
            let head = SectionHead::read(&file, offset)?;
            if head.kind != END {
                offset += HEAD_BYTES + head.len as usize;
                heads.push(head);
                continue;
            }
            let index = Self { file, heads };
            let count = u32::try_from(index.heads.len()).unwrap_or(u32::MAX);
            if index.payload(&head)? != count.to_le_bytes()[..] {
                return Err(damage_error(offset, WRONG_COUNT));
            }
            if index.file.len() != offset + HEAD_BYTES + head.len as usize {
                return Err(damage_error(offset, "data follows the end section"));
            }
            return Ok(index);
        }
    }

    /// Verifies the CRC of a section and returns a copy of its payload.
    pub(crate) fn payload(&self, head: &SectionHead) -> Result<Bytes, SectionError> {
        let SectionHead { offset, kind, len, crc } = *head;
        let payload = read_part(&self.file, offset + HEAD_BYTES, len as usize)?;
        if section_crc(kind, len, &payload) != crc {
            return Err(damage_error(offset, CRC_MISMATCH));
        }
        Ok(payload)
    }
}

impl SectionHead {
    fn read(file: &FileMap, offset: usize) -> Result<Self, SectionError> {
        let [kind, l0, l1, l2, l3, c0, c1, c2, c3] = read_array::<HEAD_BYTES>(file, offset)?;
        let len = u32::from_le_bytes([l0, l1, l2, l3]);
        if len as usize > SECTION_BYTES_MAX {
            return Err(damage_error(offset, TOO_LONG));
        }
        if file.len() - offset < HEAD_BYTES + len as usize {
            return Err(damage_error(offset, CUT_OFF));
        }
        Ok(Self { offset, kind, len, crc: u32::from_le_bytes([c0, c1, c2, c3]) })
    }
}

fn read_part(file: &FileMap, offset: usize, len: usize) -> Result<Bytes, SectionError> {
    let part = file.read_once(offset..offset.saturating_add(len));
    let part = part.map_err(|source| SectionError::Io { at: offset as u64, source })?;
    part.ok_or(damage_error(offset, CUT_OFF))
}

fn read_array<const N: usize>(file: &FileMap, offset: usize) -> Result<[u8; N], SectionError> {
    read_part(file, offset, N)?.first_chunk().copied().ok_or(damage_error(offset, CUT_OFF))
}

fn damage_error(offset: usize, reason: &'static str) -> SectionError {
    SectionError::Damaged { at: offset as u64, reason }
}
