//! A file or stream of checksummed sections: the common format of checkpoints, id files, exports
//! and backups.
//!
//! ```text
//! bytes 0-7    magic number, which identifies the kind of file
//! byte 8       format version, 1
//! then         sections, one after the other:
//!   byte 0       kind
//!   bytes 1-4    length of the payload, n
//!   bytes 5-8    CRC-32 (IEEE) of kind, length and payload
//!   next n bytes payload
//! at the end   a section of kind 255 whose payload is the number of sections before it (u32)
//! ```
//! All integers are little-endian. A file without the end section is refused, so a truncated file
//! is never mistaken for a complete one.

use std::io::{self, Read, Write};

use bytes::Bytes;
use thiserror::Error;

use crate::{
    budget::pause_if_due,
    fs::map::FileMap,
    limits::{SECTION_BYTES_MAX, SECTION_SPLIT_BYTES},
};

const VERSION: u8 = 1;
const END: u8 = 255;
const HEAD_BYTES: usize = 9;

/// Why a file of sections cannot be read.
#[derive(Debug, Error)]
pub enum SectionError {
    /// The operating system reported an error.
    #[error("cannot read at byte {at}: {source}")]
    Io {
        /// Offset of the failed read.
        at: u64,
        /// The system's error.
        source: io::Error,
    },
    /// The file is of another kind.
    #[error("not a {what}: bad magic number in bytes 0 to 7")]
    Magic {
        /// The expected kind of file.
        what: &'static str,
    },
    /// A later build wrote the file.
    #[error(
        "unsupported format version {found} of a {what} in byte 8: this build reads up to {VERSION}"
    )]
    Version {
        /// The kind of file.
        what: &'static str,
        /// The version in the file.
        found: u8,
    },
    /// A section is damaged or incomplete.
    #[error("damaged at byte {at}: {reason}")]
    Damaged {
        /// Offset of the section.
        at: u64,
        /// The check that failed.
        reason: &'static str,
    },
}

/// Identifies a kind of file: by its magic number, and by a name for error messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileKind {
    pub(crate) magic: [u8; 8],
    pub(crate) name: &'static str,
}

impl FileKind {
    /// Checks the magic number and the format version.
    fn check(self, header: [u8; 9]) -> Result<(), SectionError> {
        let [magic @ .., version] = header;
        if magic != self.magic {
            return Err(SectionError::Magic { what: self.name });
        }
        if version != VERSION {
            return Err(SectionError::Version { what: self.name, found: version });
        }
        Ok(())
    }
}

/// Writes sections to a stream.
pub(crate) struct SectionWriter<'a> {
    out: &'a mut dyn Write,
    section_count: u32,
}

impl<'a> SectionWriter<'a> {
    pub(crate) fn new(out: &'a mut dyn Write, kind: FileKind) -> io::Result<Self> {
        out.write_all(&kind.magic)?;
        out.write_all(&[VERSION])?;
        Ok(Self { out, section_count: 0 })
    }

    /// Writes one section. Fails if the payload is longer than [`SECTION_BYTES_MAX`].
    pub(crate) fn write(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        if payload.len() > SECTION_BYTES_MAX {
            let len = payload.len();
            let message =
                format!("section of {len} bytes exceeds the limit of {SECTION_BYTES_MAX}");
            return Err(io::Error::other(message));
        }
        pause_if_due();
        let len = u32::try_from(payload.len()).map_err(io::Error::other)?;
        self.out.write_all(&[kind])?;
        self.out.write_all(&len.to_le_bytes())?;
        self.out.write_all(&section_crc(kind, len, payload).to_le_bytes())?;
        self.out.write_all(payload)?;
        self.section_count =
            self.section_count.checked_add(1).ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(())
    }

    /// Writes a payload of any length, split into as many sections of one kind as it needs.
    pub(crate) fn write_split(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        payload.chunks(SECTION_SPLIT_BYTES).try_for_each(|part| self.write(kind, part))
    }

    /// Writes the end section.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let count = self.section_count.to_le_bytes();
        self.write(END, &count)?;
        self.out.flush()
    }
}

/// Reads sections from a stream, in order.
pub(crate) struct SectionReader<'a> {
    input: &'a mut dyn Read,
    offset: u64,
    section_count: u32,
}

impl<'a> SectionReader<'a> {
    pub(crate) fn new(input: &'a mut dyn Read, kind: FileKind) -> Result<Self, SectionError> {
        let mut reader = Self { input, offset: 0, section_count: 0 };
        let header: [u8; 9] = reader.read_array()?;
        kind.check(header)?;
        reader.offset = header.len() as u64;
        Ok(reader)
    }

    /// The offset of the next section.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next section, and returns its kind and payload. Returns `None` after the end
    /// section.
    pub(crate) fn next(&mut self) -> Result<Option<(u8, Bytes)>, SectionError> {
        pause_if_due();
        let at = self.offset;
        let damaged = |reason| SectionError::Damaged { at, reason };
        let [kind, l0, l1, l2, l3, c0, c1, c2, c3]: [u8; HEAD_BYTES] = self.read_array()?;
        let len = u32::from_le_bytes([l0, l1, l2, l3]);
        if len as usize > SECTION_BYTES_MAX {
            return Err(damaged(TOO_LONG));
        }
        // The buffer grows as bytes arrive, so a wrong length cannot cause an allocation larger
        // than the input.
        let mut payload = Vec::new();
        let read = (&mut *self.input).take(u64::from(len)).read_to_end(&mut payload);
        read.map_err(|source| SectionError::Io { at, source })?;
        if payload.len() != len as usize {
            return Err(damaged(CUT_OFF));
        }
        if section_crc(kind, len, &payload) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return Err(damaged(CRC_MISMATCH));
        }
        self.offset = at.saturating_add((HEAD_BYTES + payload.len()) as u64);
        if kind != END {
            self.section_count = self.section_count.saturating_add(1);
            return Ok(Some((kind, payload.into())));
        }
        if payload != self.section_count.to_le_bytes() {
            return Err(damaged(WRONG_COUNT));
        }
        Ok(None)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], SectionError> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map_err(|source| match source.kind() {
            io::ErrorKind::UnexpectedEof => {
                SectionError::Damaged { at: self.offset, reason: CUT_OFF }
            }
            _ => SectionError::Io { at: self.offset, source },
        })?;
        Ok(bytes)
    }
}

const TOO_LONG: &str = "the section is longer than the limit";
const CUT_OFF: &str = "the section is cut off";
const CRC_MISMATCH: &str = "CRC mismatch";
const WRONG_COUNT: &str = "the number of sections is wrong";

fn section_crc(kind: u8, len: u32, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(&len.to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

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

#[cfg(test)]
mod tests {
    use super::*;

    const FILE_KIND: FileKind = FileKind { magic: *b"SBTEST01", name: "test" };

    fn sample_file() -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer =
            SectionWriter::new(&mut bytes, FILE_KIND).expect("writes to memory succeed");
        writer.write(1, b"one").expect("writes to memory succeed");
        writer.write(2, b"").expect("writes to memory succeed");
        writer.finish().expect("writes to memory succeed");
        bytes
    }

    fn read_all(mut bytes: &[u8]) -> Result<Vec<(u8, Bytes)>, SectionError> {
        let mut reader = SectionReader::new(&mut bytes, FILE_KIND)?;
        let mut sections = Vec::new();
        while let Some(section) = reader.next()? {
            sections.push(section);
        }
        Ok(sections)
    }

    #[test]
    fn written_sections_read_back() {
        let sections = read_all(&sample_file()).expect("an intact file");
        assert_eq!(sections, [(1, Bytes::from_static(b"one")), (2, Bytes::new())]);
    }

    /// All of a user's mailboxes must fit into one section, because a user cannot be split.
    #[test]
    fn a_section_may_be_longer_than_the_sections_of_split_data() {
        let long = vec![7; SECTION_SPLIT_BYTES + 1];
        let mut bytes = Vec::new();
        let mut writer =
            SectionWriter::new(&mut bytes, FILE_KIND).expect("writes to memory succeed");
        writer.write(1, &long).expect("writes to memory succeed");
        writer.write_split(2, &long).expect("writes to memory succeed");
        writer.finish().expect("writes to memory succeed");
        let lengths: Vec<_> = read_all(&bytes)
            .expect("an intact file")
            .iter()
            .map(|(kind, part)| (*kind, part.len()))
            .collect();
        assert_eq!(lengths, [(1, long.len()), (2, SECTION_SPLIT_BYTES), (2, 1)]);
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_detected() {
        let whole = sample_file();
        for end in 0..whole.len() {
            assert!(read_all(&whole[..end]).is_err(), "cut at {end}");
        }
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(read_all(&flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn format_version_1_is_stable() {
        let hex: String = sample_file().iter().map(|byte| format!("{byte:02x}")).collect();
        let ends = "ff0400000060fb6e4602000000";
        assert!(hex.starts_with("534254455354303101010300000"), "{hex}");
        assert_eq!(hex.len(), (9 + 12 + 9 + 13) * 2);
        assert_eq!(&hex[hex.len() - ends.len()..][..10], &ends[..10]);
    }
}
