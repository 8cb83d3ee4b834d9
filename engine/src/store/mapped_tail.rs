//! The memory-mapped tail of the log, for [`Durability::Mapped`](super::Durability::Mapped).
//!
//! An entry is queued for the log's writer and copied into this file's map. The operating system keeps
//! the map's pages when the process is killed, and the next start appends what the log lacks.
//!
//! ```text
//! from byte 0, each:  length of the payload u32, CRC-32 of the rest u32, log index u64, payload
//! ```
//! When the file is full, the log is flushed and writing begins at byte 0 again. The file is never
//! synced. After a power cut it has any mix of old and new pages, so only consecutive entries count.

use std::{fs::File, io, path::Path};

use bytes::Bytes;
use memmap2::MmapMut;

use super::{GROUP, TERM};
use crate::{
    EntryPayload, LogId,
    codec::ByteReader,
    fs::{Files, OpenMode, map::map_writable, read_whole},
    limits::MAPPED_TAIL_BYTES,
    log::{AppendError, FileError, Log, LogOpenError, Record},
    store::StoreOpenError,
};

const FILE_NAME: &str = "mapped.tail";
const HEAD_BYTES: usize = 16;

pub(super) struct MappedTail {
    map: MmapMut,
    offset: usize,
}

impl MappedTail {
    pub(super) fn create(files: &dyn Files, dir: &Path) -> Result<Self, StoreOpenError> {
        let path = dir.join(FILE_NAME);
        let create = || {
            // A write to a hole would end the process if the disk were full.
            files.open(&path, OpenMode::CreateNew)?.write_at(&vec![0; MAPPED_TAIL_BYTES], 0)?;
            map_writable(&File::options().read(true).write(true).open(&path)?)
        };
        Ok(Self { map: create().map_err(file_error("map", &path))?, offset: 0 })
    }

    /// Appends an entry without waiting for its sync.
    pub(super) fn append(
        &mut self,
        log: &Log,
        at: LogId,
        payload: &Bytes,
    ) -> Result<(), AppendError> {
        let len = HEAD_BYTES + payload.len();
        if self.offset + len > self.map.len() {
            log.flush()?;
            self.offset = 0;
        }
        log.append_in_background(vec![build_entry(at.index, payload.clone())])?;
        let record = &mut self.map[self.offset..][..len];
        record[..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        record[8..HEAD_BYTES].copy_from_slice(&at.index.to_le_bytes());
        record[HEAD_BYTES..].copy_from_slice(payload);
        let crc = crc32fast::hash(&record[8..]);
        record[4..8].copy_from_slice(&crc.to_le_bytes());
        self.offset += len;
        Ok(())
    }
}

/// Appends the entries that only the tail of an earlier process has, and removes that file.
pub(super) fn recover(files: &dyn Files, dir: &Path, log: &Log) -> Result<(), StoreOpenError> {
    let path = dir.join(FILE_NAME);
    let mut reader = match read_whole(files, &path, MAPPED_TAIL_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => ByteReader::new(read.map_err(file_error("read", &path))?.into()),
    };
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
