//! The memory-mapped tail of the log, for [`Durability::Mapped`](crate::Durability::Mapped).
//!
//! Each write is copied into this file's map before it is applied. The operating system keeps the map's
//! pages when the process is killed, and the next start appends what the log lacks.
//!
//! ```text
//! from byte 0, each:  length of the payload u32, CRC-32 of the rest u32, log index u64, payload
//! ```
//! The payload is an entry. If the index is that of the record before, it is a further command of that
//! entry. When the file is full, the log is flushed and writing begins at byte 0 again. Records are
//! never synced here. After a power cut the file has any mix of old and new pages, so only consecutive
//! records count.
//!
//! The log itself is not mapped for writing, because the system writes mapped pages in any order.
//! Recovery could then no longer tell a torn end from damage.
//!
//! This file is mapped only on ext4 and tmpfs, and is otherwise written with system calls. On other
//! file systems, an overwrite may need a free block, so a full disk would raise `SIGBUS`. A handler
//! for that signal belongs to the whole process, so a library must not install one.

use std::{fs::File, io, path::Path, sync::Arc};

use bytes::{Bytes, BytesMut};
use memmap2::MmapMut;

use crate::{
    codec::ByteReader,
    command::{EntryReader, set_command_count},
    fs::{FileHandle, Files, OpenMode, map::map_writable, read_whole},
    limits::MAPPED_TAIL_BYTES,
    log::{FileError, Log, LogOpenError},
    os,
    storage::owner::MAPPED_TAIL_FILE,
};

/// The size that release 0.3.0 gave the mapped tail.
const OLD_MAPPED_TAIL_BYTES: usize = 4 * 1024 * 1024;

const HEAD_BYTES: usize = 16;

pub(crate) struct MappedTail {
    output: TailOutput,
    offset: usize,
}

enum TailOutput {
    Map(MmapMut),
    /// Where an overwrite may need free space, a store to a map would raise SIGBUS on a full disk.
    /// A system call fails instead. The vector is the memory for one record.
    File(Arc<dyn FileHandle>, Vec<u8>),
}

impl MappedTail {
    pub(crate) fn create(files: &dyn Files, dir: &Path) -> Result<Self, FileError> {
        let path = dir.join(MAPPED_TAIL_FILE);
        let create = || {
            // A write to a hole would end the process if the disk were full. With the sync, no
            // power cut shortens the file.
            let handle = files.open(&path, OpenMode::CreateNew)?;
            handle.write_durable(&MmapMut::map_anon(MAPPED_TAIL_BYTES)?, 0)?;
            let file = File::options().read(true).write(true).open(&path)?;
            Ok(if os::overwrites_in_place(&file) {
                TailOutput::Map(map_writable(&file)?)
            } else {
                TailOutput::File(handle, Vec::new())
            })
        };
        // An incomplete file would only occupy space.
        let created = create().inspect_err(|_| _ = files.remove(&path));
        Ok(Self { output: created.map_err(|e| FileError::new("map", &path, e))?, offset: 0 })
    }

    pub(super) fn has_room_for(&self, payload: &[u8]) -> bool {
        self.offset + HEAD_BYTES + payload.len() <= MAPPED_TAIL_BYTES
    }

    /// The caller has checked that there is room.
    pub(super) fn append(&mut self, index: u64, payload: &[u8]) -> io::Result<()> {
        self.write(HEAD_BYTES + payload.len(), |record| {
            record[..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
            record[8..HEAD_BYTES].copy_from_slice(&index.to_le_bytes());
            record[HEAD_BYTES..].copy_from_slice(payload);
            let crc = crc32fast::hash(&record[8..]);
            record[4..8].copy_from_slice(&crc.to_le_bytes());
        })?;
        self.offset += HEAD_BYTES + payload.len();
        Ok(())
    }

    /// Begins at byte 0 again. All records must be durable in the log.
    pub(super) fn rewind(&mut self) {
        self.offset = 0;
    }

    /// Overwrites all records with zeros, after a [rewind](Self::rewind).
    pub(super) fn wipe(&mut self) -> io::Result<()> {
        self.write(MAPPED_TAIL_BYTES, |bytes| bytes.fill(0))
    }

    fn write(&mut self, len: usize, encode: impl FnOnce(&mut [u8])) -> io::Result<()> {
        match &mut self.output {
            TailOutput::Map(map) => encode(&mut map[self.offset..][..len]),
            TailOutput::File(file, buffer) => {
                buffer.resize(len, 0);
                encode(buffer);
                file.write_at(buffer, self.offset as u64)?;
            }
        }
        Ok(())
    }

    /// Reads the file that another process has written. `None` if there is none.
    pub(crate) fn read(files: &dyn Files, dir: &Path) -> Result<Option<Vec<u8>>, LogOpenError> {
        let path = dir.join(MAPPED_TAIL_FILE);
        match read_whole(files, &path, OLD_MAPPED_TAIL_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => Ok(Some(read.map_err(|e| FileError::new("read", &path, e))?)),
        }
    }

    /// The entries from index `first` on, in the bytes that [`Self::read`] has returned.
    pub(crate) fn decode_entries(
        bytes: Vec<u8>,
        dir: &Path,
        log: &Log,
        first: u64,
    ) -> Result<Vec<Bytes>, LogOpenError> {
        let path = dir.join(MAPPED_TAIL_FILE);
        // A process that ends while it creates the file leaves only zeros. Release 0.3.0 did not sync
        // the new file, so a power cut could shorten it at any time.
        let is_short = bytes.len() < MAPPED_TAIL_BYTES && bytes.iter().any(|byte| *byte != 0);
        if is_short && log.has_newest_mark() {
            let what =
                "the file was truncated; without it, the store opens but may lack the last writes";
            let dir = dir.to_owned();
            let offset = bytes.len() as u64;
            return Err(LogOpenError::Corrupt { dir, file: path, offset, what: what.into() });
        }
        let mut reader = ByteReader::new(bytes.into());
        let records = std::iter::from_fn(|| read_record(&mut reader));
        let records: Vec<_> = records.skip_while(|(index, _)| *index < first).collect();
        let entries = records.chunk_by(|one, next| one.0 == next.0).zip(first..);
        // An old page may hide the first record of an entry. No command reads as an entry's head.
        let consecutive = entries.take_while(|(records, expected)| {
            records[0].0 == *expected && EntryReader::new(records[0].1.clone()).is_ok()
        });
        Ok(consecutive.map(|(records, _)| join_entry(records)).collect())
    }

    /// Entries behind a gap must never come back, because new entries get their indexes.
    pub(crate) fn remove(files: &dyn Files, dir: &Path) -> Result<(), FileError> {
        let path = dir.join(MAPPED_TAIL_FILE);
        let removed = files.remove(&path).and_then(|()| files.sync_dir(dir));
        removed.map_err(|e| FileError::new("remove", &path, e))
    }
}

fn read_record(reader: &mut ByteReader) -> Option<(u64, Bytes)> {
    let len = reader.count(1).ok()?;
    let crc = reader.u32().ok()?;
    let rest = reader.bytes(8 + len).ok().filter(|it| crc32fast::hash(it) == crc)?;
    Some((u64::from_le_bytes(*rest.first_chunk()?), rest.slice(8..)))
}

/// An entry that gets further commands begins with one.
fn join_entry(records: &[(u64, Bytes)]) -> Bytes {
    let mut entry = BytesMut::new();
    for (_, payload) in records {
        entry.extend_from_slice(payload);
    }
    if records.len() > 1 {
        set_command_count(&mut entry, u16::try_from(records.len()).unwrap_or(u16::MAX));
    }
    entry.freeze()
}
