//! The memory-mapped tail of the log, for [`Durability::Mapped`](super::Durability::Mapped).
//!
//! An entry is queued for the log's writer and copied into this file's map. The operating system keeps
//! the map's pages when the process is killed, and the next start appends what the log lacks.
//!
//! ```text
//! from byte 0, each:  length of the payload u32, CRC-32 of the rest u32, log index u64, payload
//! ```
//! When the file is full, the log is flushed and writing begins at byte 0 again. Entries are never
//! synced here. After a power cut it has any mix of old and new pages, so only consecutive entries count.

use std::{fs::File, io, path::Path, sync::Arc};

use bytes::Bytes;
use memmap2::MmapMut;

use super::{GROUP, TERM};
use crate::{
    EntryPayload, LogId,
    codec::ByteReader,
    fs::{FileHandle, Files, OpenMode, map::map_writable, read_whole},
    limits::MAPPED_TAIL_BYTES,
    log::{AppendError, FileError, Log, LogOpenError, Record},
    os,
    store::StoreOpenError,
};

const FILE_NAME: &str = "mapped.tail";
const HEAD_BYTES: usize = 16;

pub(super) struct MappedTail {
    output: TailOutput,
    offset: usize,
}

enum TailOutput {
    Map(MmapMut),
    /// Where an overwrite may need free space, a store to a map would raise SIGBUS on a full disk.
    /// A system call fails instead. The vector is the memory for one entry.
    File(Arc<dyn FileHandle>, Vec<u8>),
}

impl MappedTail {
    pub(super) fn create(files: &dyn Files, dir: &Path) -> Result<Self, StoreOpenError> {
        let path = dir.join(FILE_NAME);
        let create = || {
            // A write to a hole would end the process if the disk were full. With the sync, no
            // power cut shortens the file.
            let handle = files.open(&path, OpenMode::CreateNew)?;
            handle.write_durable(&vec![0; MAPPED_TAIL_BYTES], 0)?;
            let file = File::options().read(true).write(true).open(&path)?;
            Ok(if os::overwrites_in_place(&file) {
                TailOutput::Map(map_writable(&file)?)
            } else {
                TailOutput::File(handle, Vec::new())
            })
        };
        Ok(Self { output: create().map_err(file_error("map", &path))?, offset: 0 })
    }

    /// Appends an entry without waiting for its sync.
    pub(super) fn append(
        &mut self,
        log: &Log,
        at: LogId,
        payload: &Bytes,
    ) -> Result<(), AppendError> {
        let len = HEAD_BYTES + payload.len();
        if self.offset + len > MAPPED_TAIL_BYTES {
            self.rewind(log)?;
        }
        log.append_in_background(vec![build_entry(at.index, payload.clone())])?;
        let written = self.write(len, |record| {
            record[..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
            record[8..HEAD_BYTES].copy_from_slice(&at.index.to_le_bytes());
            record[HEAD_BYTES..].copy_from_slice(payload);
            let crc = crc32fast::hash(&record[8..]);
            record[4..8].copy_from_slice(&crc.to_le_bytes());
        });
        self.offset += len;
        // The log has the entry already. So the call succeeds or fails with the log's sync.
        written.or_else(|_| self.rewind(log))
    }

    /// Overwrites all entries with zeros. Returns whether that has succeeded.
    pub(super) fn wipe(&mut self, log: &Log) -> bool {
        self.rewind(log).is_ok() && self.write(MAPPED_TAIL_BYTES, |bytes| bytes.fill(0)).is_ok()
    }

    fn rewind(&mut self, log: &Log) -> Result<(), AppendError> {
        log.flush()?;
        self.offset = 0;
        Ok(())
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
}

/// Appends the entries that only the tail of an earlier process has, and removes that file.
pub(super) fn recover(files: &dyn Files, dir: &Path, log: &Log) -> Result<(), StoreOpenError> {
    let path = dir.join(FILE_NAME);
    let bytes = match read_whole(files, &path, MAPPED_TAIL_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(file_error("read", &path))?,
    };
    // A process that ends while it creates the file leaves only zeros. Release 0.3.0 did not sync the
    // new file, so a power cut could shorten it at any time.
    let is_short = bytes.len() < MAPPED_TAIL_BYTES && bytes.iter().any(|byte| *byte != 0);
    if is_short && log.has_newest_mark() {
        let what =
            "the file was truncated; without it, the store opens but may lack the last writes";
        let (dir, offset) = (dir.to_owned(), bytes.len() as u64);
        return Err(LogOpenError::Corrupt { dir, file: path, offset, what: what.into() }.into());
    }
    let mut reader = ByteReader::new(bytes.into());
    let first = log.group_state(GROUP).last.map_or(1, |last| last.index + 1);
    let entries = std::iter::from_fn(|| read_entry(&mut reader)).skip_while(|it| it.0 < first);
    let missing = entries.zip(first..).take_while(|((index, _), expected)| index == expected);
    let missing: Vec<_> =
        missing.map(|((index, payload), _)| build_entry(index, payload)).collect();
    if !missing.is_empty() {
        log.append_wait(missing)?;
    }
    // Entries behind a gap must never come back, because new entries get their indexes.
    files.remove(&path).and_then(|()| files.sync_dir(dir)).map_err(file_error("remove", &path))
}

fn read_entry(reader: &mut ByteReader) -> Option<(u64, Bytes)> {
    let (len, crc) = (reader.count(1).ok()?, reader.u32().ok()?);
    let rest = reader.bytes(8 + len).ok().filter(|it| crc32fast::hash(it) == crc)?;
    Some((u64::from_le_bytes(*rest.first_chunk()?), rest.slice(8..)))
}

fn build_entry(index: u64, payload: Bytes) -> Record {
    let (log_id, payload) = (LogId::new(TERM, index), EntryPayload::Commands(payload));
    Record::Entry { group: GROUP, log_id, payload }
}

fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreOpenError {
    move |error| LogOpenError::from(FileError::new(action, path, error)).into()
}
