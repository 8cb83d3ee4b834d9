//! Segments: the files of the log.
//!
//! ```text
//!  prepared ──header synced──▶ active ──full──▶ sealed ──no entry needed──▶ retired
//!      ▲                      (written)     (read-only, mapped)                │
//!      └── renamed to the next sequence, when no reader or map refers to it ───┘
//! ```
//!
//! References to a [`SegmentFile`] are counted. The index, running reads and pinned entries hold
//! one through the [`Segment`], which also owns the file's memory map. A retired file is written again only after all other
//! references are dropped, which [`Arc::try_unwrap`] checks.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::error::{FileError, ReadError};
use super::limits::RECORD_HEADER_BYTES;
use super::record::{PayloadKind, RawRecord, RecordKind};
use crate::fs::map::{FileMap, read_exactly};
use crate::fs::{FileHandle, Files};
use crate::log::{EntryPayload, GroupId, LogId};

/// Name of a segment file while it is filled with zeros.
pub(super) const UNFINISHED_NAME: &str = "spare.tmp";
const SUFFIX: &str = ".log";

pub(super) fn file_name(sequence: u64) -> String {
    format!("{sequence:016}{SUFFIX}")
}

/// Parses the sequence number from a segment's file name. Returns `None` for other files.
fn parse_sequence(name: &str) -> Option<u64> {
    let sequence = name.strip_suffix(SUFFIX)?.parse().ok()?;
    (file_name(sequence) == name).then_some(sequence)
}

/// Lists the sequence numbers of all segment files in `dir`, in ascending order.
pub(super) fn list_sequences(files: &dyn Files, dir: &Path) -> Result<Vec<u64>, FileError> {
    let names = files.list(dir).map_err(|e| FileError::new("list", dir, e))?;
    let mut sequences: Vec<u64> = names.iter().filter_map(|name| parse_sequence(name)).collect();
    sequences.sort_unstable();
    Ok(sequences)
}

/// The file of a segment. The owner of the last reference may overwrite the file.
pub(super) struct SegmentFile {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    pub(super) handle: Arc<dyn FileHandle>,
    /// Size of the file.
    pub(super) bytes: u64,
}

impl SegmentFile {
    pub(super) fn new(
        dir: &Path,
        sequence: u64,
        handle: Arc<dyn FileHandle>,
        bytes: u64,
    ) -> SegmentFile {
        SegmentFile { sequence, path: dir.join(file_name(sequence)), handle, bytes }
    }
}

/// A segment whose header has been written, and from which entries can be read.
pub(super) struct Segment {
    /// Declared before `file`, so that the file is unmapped before it can be written again.
    map: OnceLock<FileMap>,
    pub(super) file: Arc<SegmentFile>,
    is_sealed: AtomicBool,
}

/// The offset of an entry's record in its segment, and the header fields to expect there.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryLocation {
    pub(super) group: GroupId,
    pub(super) id: LogId,
    pub(super) offset: u32,
    pub(super) payload_bytes: u32,
}

impl EntryLocation {
    /// Converts an offset in the payload to an offset in the segment.
    pub(super) fn payload_offset(&self, offset: usize) -> u64 {
        u64::from(self.offset).saturating_add((RECORD_HEADER_BYTES + offset) as u64)
    }
}

impl Segment {
    pub(super) fn new(file: SegmentFile, is_sealed: bool) -> Arc<Self> {
        Arc::new(Self {
            file: Arc::new(file),
            is_sealed: AtomicBool::new(is_sealed),
            map: OnceLock::new(),
        })
    }

    /// Marks the segment as read-only. Later reads use a memory map.
    pub(super) fn seal(&self) {
        self.is_sealed.store(true, Ordering::Release);
    }

    /// Copies bytes of the file. A sealed segment is read through its memory map.
    pub(super) fn read(&self, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        let corrupt = |what| self.corrupt_error(offset, what);
        let start = usize::try_from(offset).map_err(|_| corrupt("offset exceeds the memory"))?;
        let end = start.checked_add(len).ok_or_else(|| corrupt("offset exceeds the memory"))?;
        if self.is_sealed.load(Ordering::Acquire) {
            let read = self.get_or_create_map()?.read(start..end);
            let read = read.map_err(|e| FileError::new("read", &self.file.path, e))?;
            return read.ok_or_else(|| corrupt("file is truncated"));
        }
        let read = read_exactly(&*self.file.handle, offset, len);
        let read = read.map_err(|e| FileError::new("read", &self.file.path, e))?;
        read.ok_or_else(|| corrupt("file is truncated"))
    }

    /// True if [`Self::read`] will not wait for the disk.
    pub(super) fn is_in_memory(&self, offset: u64, len: usize) -> bool {
        let start = offset as usize;
        self.map.get().is_some_and(|map| map.is_in_memory(start..start.saturating_add(len)))
    }

    /// Prefetches what [`Self::read`] will copy, if the segment is mapped.
    pub(super) fn prefetch(&self, offset: u64, len: usize) {
        if let Some(map) = self.map.get() {
            map.prefetch(offset as usize, len);
        }
    }

    fn get_or_create_map(&self) -> Result<&FileMap, ReadError> {
        if let Some(map) = self.map.get() {
            return Ok(map);
        }
        let map = FileMap::open(&self.file.handle);
        let map = map.map_err(|e| FileError::new("map", &self.file.path, e))?;
        // If two readers map the file at once, the second map is dropped.
        Ok(self.map.get_or_init(|| map))
    }

    /// Reads an entry. Verifies its CRC, and that its group, log id and length match `location`.
    pub(super) fn read_entry(&self, location: &EntryLocation) -> Result<EntryPayload, ReadError> {
        let offset = u64::from(location.offset);
        let record_bytes = RECORD_HEADER_BYTES.saturating_add(location.payload_bytes as usize);
        let bytes = self.read(offset, record_bytes)?;
        let (RawRecord { header, .. }, _) = RawRecord::split_first(&bytes)
            .map_err(|_| self.corrupt_error(offset, "entry has a wrong CRC"))?;
        let is_expected = RecordKind::from_byte(header.kind) == Some(RecordKind::Entry)
            && (header.payload_bytes, header.group, header.id)
                == (location.payload_bytes, location.group, location.id);
        match PayloadKind::from_byte(header.detail) {
            Some(kind) if is_expected => Ok(kind.with_bytes(bytes.slice(RECORD_HEADER_BYTES..))),
            _ => Err(self.corrupt_error(offset, "record is not the entry that the index expects")),
        }
    }

    pub(super) fn corrupt_error(&self, offset: u64, what: &'static str) -> ReadError {
        ReadError::Corrupt { file: self.file.path.clone(), offset, what }
    }
}
