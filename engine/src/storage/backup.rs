//! The format of a backup: the exports of all groups of a cluster, in one stream.
//!
//! ```text
//! sections, magic number "SBBACK01"
//!   kind 1   manifest: cluster id (16), shards u32, created at u64          once, first
//!            (Unix ms), name of the build that made it (u16 length, UTF-8);
//!            for a cell: count u32, and each of its groups u32
//!   kind 2   part: group u32, term u64, index u64, generation u8            once for each group
//!   kind 3   bytes of the group's export (see `shard/export`), in order     then any number
//!   kind 4   end of the part: length of the export u64, its XXH3-128 (16)   then once
//!   kind 5   end of the backup: number of parts u32, XXH3-128 of the        once, last
//!            XXH3-128 hashes of all parts (16)
//! ```
//! All integers are little-endian. Each section has its own CRC. The hash of a part detects missing
//! or reordered sections. The hash of the backup detects missing or reordered parts.
//!
//! Each part is the state of its group at one log index. The parts are not taken at the same
//! moment, which is safe because no operation changes two groups. The meta group comes last, so
//! that it contains every gateway that a session refers to.
//!
//! A copy of the data directory would not do as a backup. The log is recycled during the copy, and
//! the copy would have the memberships and votes of the old nodes.

mod reader;

use std::io::{self, Write};

use bytes::{BufMut, BytesMut};
use thiserror::Error;
use xxhash_rust::xxh3::Xxh3;

use super::sections::{FileKind, SectionError};
use crate::{
    codec::{ByteReader, DecodeError},
    limits::NAME_BYTES_MAX,
    log::{GroupId, LogId},
    storage::sections::SectionWriter,
};

pub use reader::{BackupReader, PartReader};

const FILE_KIND: FileKind = FileKind { magic: *b"SBBACK01", name: "backup" };
const MANIFEST: u8 = 1;
const PART: u8 = 2;
const PART_BYTES: u8 = 3;
const PART_END: u8 = 4;
const BACKUP_END: u8 = 5;

/// Describes a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The cluster that was backed up.
    pub cluster_id: [u8; 16],
    /// The number of shards of the cluster.
    pub shards: u32,
    /// The time at which the backup began, in Unix milliseconds by the clock of the machine that
    /// made the backup.
    pub created_at_ms: u64,
    /// The build that made the backup, as text for operators.
    pub made_by: String,
}

/// Describes the export of one group in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The group. 0 is the meta group.
    pub group: GroupId,
    /// The last log entry in the export.
    pub at: LogId,
    /// The generation of the group's positions.
    pub generation: u8,
}

/// Why a backup cannot be read.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file is damaged, truncated, of another kind, or of a later version.
    #[error(transparent)]
    Sections(#[from] SectionError),
    /// The content of a section cannot be decoded.
    #[error("cannot decode the section at byte {at}: {source}")]
    Content {
        /// Offset of the section.
        at: u64,
        /// The error within the section.
        source: DecodeError,
    },
    /// All sections are intact, but together they are not a complete backup.
    #[error("invalid backup at byte {at}: {reason}")]
    Order {
        /// Offset of the section.
        at: u64,
        /// The check that failed.
        reason: &'static str,
    },
}

impl Manifest {
    fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        out.put_slice(&self.cluster_id);
        out.put_u32_le(self.shards);
        out.put_u64_le(self.created_at_ms);
        crate::codec::put_bytes_with_u16_len(&mut out, self.made_by.as_bytes());
        out
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            cluster_id: reader.array()?,
            shards: reader.u32()?,
            created_at_ms: reader.u64()?,
            made_by: reader.string("name of the build", NAME_BYTES_MAX)?,
        })
    }
}

impl Part {
    fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        out.put_u32_le(self.group);
        out.put_u64_le(self.at.term);
        out.put_u64_le(self.at.index);
        out.put_u8(self.generation);
        out
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            group: reader.u32()?,
            at: LogId::new(reader.u64()?, reader.u64()?),
            generation: reader.u8()?,
        })
    }
}

/// Writes a backup. The backup is complete only after [`BackupWriter::finish`].
pub struct BackupWriter<'a> {
    sections: SectionWriter<'a>,
    /// Length and hash of the current part.
    part: Option<(u64, Xxh3)>,
    part_count: u32,
    backup_hash: Xxh3,
}

impl std::fmt::Debug for BackupWriter<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupWriter").field("parts", &self.part_count).finish_non_exhaustive()
    }
}

impl<'a> BackupWriter<'a> {
    /// Starts a backup with its manifest.
    ///
    /// # Errors
    /// If `out` cannot be written.
    pub fn new(out: &'a mut dyn Write, manifest: &Manifest) -> io::Result<Self> {
        Self::with_groups(out, manifest, &[])
    }

    /// Starts the backup of a cell, which has only `groups`. An empty list means those of all shards.
    ///
    /// # Errors
    /// If `out` cannot be written.
    pub fn with_groups(
        out: &'a mut dyn Write,
        manifest: &Manifest,
        groups: &[crate::log::GroupId],
    ) -> io::Result<Self> {
        let mut sections = SectionWriter::new(out, FILE_KIND)?;
        let mut bytes = manifest.encode();
        if !groups.is_empty() {
            crate::codec::put_count(&mut bytes, groups.len());
            for group in groups {
                bytes.put_u32_le(*group);
            }
        }
        sections.write(MANIFEST, &bytes)?;
        Ok(Self { sections, part: None, part_count: 0, backup_hash: Xxh3::new() })
    }

    /// Starts the part of a group.
    ///
    /// # Errors
    /// If `out` cannot be written, or if the previous part has not been ended.
    pub fn begin_part(&mut self, part: &Part) -> io::Result<()> {
        if self.part.is_some() {
            return Err(io::Error::other("the previous part of the backup has not been ended"));
        }
        self.part = Some((0, Xxh3::new()));
        self.sections.write(PART, &part.encode())
    }

    /// Appends bytes of the group's export to the current part.
    ///
    /// # Errors
    /// If `out` cannot be written, or if no part has been started.
    pub fn write_part(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some((length, hash)) = &mut self.part else {
            return Err(io::Error::other("no part of the backup has been started"));
        };
        *length = length.saturating_add(bytes.len() as u64);
        hash.update(bytes);
        self.sections.write_split(PART_BYTES, bytes)
    }

    /// Ends the current part.
    ///
    /// # Errors
    /// If `out` cannot be written, or if no part has been started.
    pub fn end_part(&mut self) -> io::Result<()> {
        let Some((length, hash)) = self.part.take() else {
            return Err(io::Error::other("no part of the backup has been started"));
        };
        let hash = hash.digest128().to_le_bytes();
        self.backup_hash.update(&hash);
        self.part_count = self.part_count.saturating_add(1);
        let mut end = BytesMut::new();
        end.put_u64_le(length);
        end.put_slice(&hash);
        self.sections.write(PART_END, &end)
    }

    /// Ends the backup.
    ///
    /// # Errors
    /// If `out` cannot be written, or if the last part has not been ended.
    pub fn finish(mut self) -> io::Result<()> {
        if self.part.is_some() {
            return Err(io::Error::other("the last part of the backup has not been ended"));
        }
        let mut end = BytesMut::new();
        end.put_u32_le(self.part_count);
        end.put_slice(&self.backup_hash.digest128().to_le_bytes());
        self.sections.write(BACKUP_END, &end)?;
        self.sections.finish()
    }
}
