//! Reads a backup part by part. Each part is a stream that [`crate::shard::Shard::import`] accepts.

use std::{
    collections::BTreeSet,
    io::{self, Read},
};

use bytes::{Buf, Bytes};
use xxhash_rust::xxh3::Xxh3;

use super::{
    BACKUP_END, BackupError, FILE_KIND, MANIFEST, Manifest, PART, PART_BYTES, PART_END, Part,
};
use crate::{
    codec::{ByteReader, DecodeError},
    limits::SHARDS_MAX,
    log::{GroupId, META_GROUP},
    storage::sections::SectionReader,
};

/// Reads a backup. The backup has been verified completely when [`Self::next_part`] returns `None`.
pub struct BackupReader<'a> {
    sections: SectionReader<'a>,
    manifest: Manifest,
    groups: BTreeSet<GroupId>,
    groups_read: BTreeSet<GroupId>,
    backup_hash: Xxh3,
}

impl std::fmt::Debug for BackupReader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupReader").field("manifest", &self.manifest).finish_non_exhaustive()
    }
}

impl<'a> BackupReader<'a> {
    /// Creates a reader, and reads the manifest from `input`.
    ///
    /// # Errors
    /// If the input does not begin like a backup.
    pub fn new(input: &'a mut dyn Read) -> Result<Self, BackupError> {
        let mut sections = SectionReader::new(input, FILE_KIND)?;
        let at = sections.offset();
        let Some((MANIFEST, payload)) = sections.next()? else {
            return Err(BackupError::Order { at, reason: "the manifest does not come first" });
        };
        let (manifest, listed) = decode(at, payload, |reader| {
            let manifest = Manifest::decode(reader)?;
            let listed = (reader.remaining() > 0).then(|| reader.list(4, ByteReader::u32));
            Ok((manifest, listed.transpose()?))
        })?;
        if !manifest.shards.is_power_of_two() || manifest.shards > SHARDS_MAX {
            return Err(BackupError::Order { at, reason: "invalid number of shards" });
        }
        let groups =
            listed.map_or_else(|| (META_GROUP..=manifest.shards).collect(), BTreeSet::from_iter);
        Ok(Self {
            sections,
            manifest,
            groups,
            groups_read: BTreeSet::new(),
            backup_hash: Xxh3::new(),
        })
    }

    /// The description of the backup.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The number of bytes read so far.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.sections.offset()
    }

    /// Starts reading the next part. Returns `None` at the end, after the whole backup has been
    /// verified.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn next_part(&mut self) -> Result<Option<PartReader<'_, 'a>>, BackupError> {
        let at = self.sections.offset();
        let invalid = |reason| BackupError::Order { at, reason };
        match self.sections.next()? {
            Some((PART, payload)) => {
                let part = decode(at, payload, Part::decode)?;
                if !self.groups.contains(&part.group) {
                    return Err(invalid("the group does not belong to the cluster"));
                }
                if !self.groups_read.insert(part.group) {
                    return Err(invalid("a group occurs twice"));
                }
                Ok(Some(PartReader::new(self, part)))
            }
            Some((BACKUP_END, payload)) => {
                self.check_end(at, payload)?;
                match self.sections.next()? {
                    None => Ok(None),
                    Some(_) => Err(invalid("a section follows the end of the backup")),
                }
            }
            _ => Err(invalid("expected a part or the end of the backup")),
        }
    }

    fn check_end(&self, at: u64, payload: Bytes) -> Result<(), BackupError> {
        let invalid = |reason| BackupError::Order { at, reason };
        let decode_end = |reader: &mut ByteReader| Ok((reader.u32()?, reader.array()?));
        let (part_count, hash): (u32, [u8; 16]) = decode(at, payload, decode_end)?;
        if part_count as usize != self.groups_read.len()
            || hash != self.backup_hash.digest128().to_le_bytes()
        {
            return Err(invalid("a part is missing or out of order"));
        }
        if self.groups_read != self.groups || !self.groups_read.contains(&META_GROUP) {
            return Err(invalid("a group of the cluster is missing"));
        }
        Ok(())
    }
}

/// Reads the export of one group. Read it to its end, then call [`Self::finish`].
pub struct PartReader<'r, 'a> {
    backup: &'r mut BackupReader<'a>,
    part: Part,
    chunk: Bytes,
    length: u64,
    hash: Xxh3,
    has_ended: bool,
    failure: Option<BackupError>,
}

impl std::fmt::Debug for PartReader<'_, '_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartReader").field("part", &self.part).finish_non_exhaustive()
    }
}

impl<'r, 'a> PartReader<'r, 'a> {
    fn new(backup: &'r mut BackupReader<'a>, part: Part) -> Self {
        let chunk = Bytes::new();
        let hash = Xxh3::new();
        Self { backup, part, chunk, length: 0, hash, has_ended: false, failure: None }
    }

    /// The description of the part.
    #[must_use]
    pub fn part(&self) -> Part {
        self.part
    }

    /// Checks that the part has been read to its end and is complete.
    ///
    /// # Errors
    /// If a read of the part has failed, returns its error. See [`BackupError`].
    pub fn finish(mut self) -> Result<(), BackupError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let at = self.backup.sections.offset();
        if !self.chunk.is_empty() || self.fill_chunk()? {
            return Err(BackupError::Order { at, reason: "data follows the end of an export" });
        }
        Ok(())
    }

    /// Takes the `BackupError` behind a failed `read`. The [`io::Error`] that `read` returned
    /// carries only its message.
    pub fn take_failure(&mut self) -> Option<BackupError> {
        self.failure.take()
    }

    /// The number of bytes of the backup read so far.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.backup.sections.offset()
    }

    /// Reads the next chunk if the current one is empty. Returns false at the end of the part.
    fn fill_chunk(&mut self) -> Result<bool, BackupError> {
        while self.chunk.is_empty() && !self.has_ended {
            let at = self.backup.sections.offset();
            match self.backup.sections.next()? {
                Some((PART_BYTES, chunk)) => {
                    self.length = self.length.saturating_add(chunk.len() as u64);
                    self.hash.update(&chunk);
                    self.chunk = chunk;
                }
                Some((PART_END, payload)) => {
                    let decode_end = |reader: &mut ByteReader| Ok((reader.u64()?, reader.array()?));
                    let (length, hash): (u64, [u8; 16]) = decode(at, payload, decode_end)?;
                    if length != self.length || hash != self.hash.digest128().to_le_bytes() {
                        let reason = "data of the part is missing or out of order";
                        return Err(BackupError::Order { at, reason });
                    }
                    self.backup.backup_hash.update(&hash);
                    self.has_ended = true;
                }
                _ => return Err(BackupError::Order { at, reason: "the part is incomplete" }),
            }
        }
        Ok(!self.chunk.is_empty())
    }
}

impl Read for PartReader<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match self.fill_chunk() {
            Ok(true) => {}
            Ok(false) => return Ok(0),
            Err(failure) => {
                let error = io::Error::new(io::ErrorKind::InvalidData, failure.to_string());
                self.failure = Some(failure);
                return Err(error);
            }
        }
        let len = out.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut out[..len]);
        Ok(len)
    }
}

fn decode<T>(
    at: u64,
    payload: Bytes,
    decode_fields: impl FnOnce(&mut ByteReader) -> Result<T, DecodeError>,
) -> Result<T, BackupError> {
    let invalid = |source| BackupError::Content { at, source };
    let mut reader = ByteReader::new(payload);
    let decoded = decode_fields(&mut reader).map_err(invalid)?;
    reader.expect_end().map_err(invalid)?;
    Ok(decoded)
}
