//! Writes a backup as the exports of the groups arrive.

use std::io::{self, Write};

use bytes::{BufMut, BytesMut};
use xxhash_rust::xxh3::Xxh3;

use super::{BACKUP_END, FILE_KIND, MANIFEST, Manifest, PART, PART_BYTES, PART_END, Part};
use crate::storage::sections::SectionWriter;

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
        groups: &[crate::GroupId],
    ) -> io::Result<Self> {
        let mut sections = SectionWriter::new(out, FILE_KIND)?;
        let mut bytes = manifest.encode();
        if !groups.is_empty() {
            crate::codec::put_count(&mut bytes, groups.len());
            groups.iter().for_each(|group| bytes.put_u32_le(*group));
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
