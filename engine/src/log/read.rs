//! Reads entries. The index is locked only to look up where the entries are stored, not while their
//! bytes are read.

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;

use super::error::ReadError;
use super::index::{EntryRef, PayloadSource};
use super::record::split_payload;
use super::shared::LogShared;
use crate::{
    log::{EntryPayload, GroupId, LogId},
    os::prefetch::prefetch_bytes,
};

pub(super) fn pin_entries(
    shared: &LogShared,
    group: GroupId,
    range: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<PinnedEntry>, ReadError> {
    let mut entries = Vec::new();
    let log_index = shared.index.read();
    let present = log_index.group(group).map(|group| group.indexes()).unwrap_or_default();
    let mut bytes = 0_usize;
    for index in range.start.max(present.start)..range.end.min(present.end) {
        let entry = log_index.entry(group, index).ok_or(ReadError::NoEntry { group, index })?;
        bytes = bytes.saturating_add(entry.payload_bytes);
        if bytes > bytes_max && !entries.is_empty() {
            break;
        }
        entries.push(PinnedEntry { entry, checked_payload: OnceLock::new() });
    }
    Ok(entries)
}

pub(super) fn pin_entry(
    shared: &LogShared,
    group: GroupId,
    index: u64,
) -> Result<PinnedEntry, ReadError> {
    let entry = shared.index.read().entry(group, index);
    let entry = entry.ok_or(ReadError::NoEntry { group, index })?;
    Ok(PinnedEntry { entry, checked_payload: OnceLock::new() })
}

/// An entry whose payload stays readable, even if it is purged from the log meanwhile.
///
/// A pinned entry can prevent the reuse of a whole segment, so drop it soon.
pub struct PinnedEntry {
    entry: EntryRef,
    /// The payload that [`Self::payload_at`] has read and verified.
    checked_payload: OnceLock<EntryPayload>,
}

impl PinnedEntry {
    /// The log id of the entry.
    #[must_use]
    pub fn log_id(&self) -> LogId {
        self.entry.log_id
    }

    /// Length of the payload in bytes.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        self.entry.payload_bytes
    }

    /// Whether the payload can be read without the disk.
    #[must_use]
    pub fn is_cached(&self) -> bool {
        matches!(self.entry.source, PayloadSource::Memory(_))
    }

    /// Reads the whole payload.
    pub fn payload(&self) -> Result<EntryPayload, ReadError> {
        self.entry.source.read()
    }

    /// Reads a part of the payload. The first call reads the whole payload to check its CRC. If you
    /// know the CRC of the part, use [`PinnedEntry::part`], which reads only the part.
    pub fn payload_at(&self, offset: usize, len: usize) -> Result<Bytes, ReadError> {
        self.check_bounds(offset, len)?;
        if let Some(payload) = self.checked_payload.get() {
            return Ok(slice_payload(payload, offset, len));
        }
        let payload = self.entry.source.read()?;
        Ok(slice_payload(self.checked_payload.get_or_init(|| payload), offset, len))
    }

    /// Reads a part of the payload. `crc` is the expected CRC-32 (IEEE) of the part. It is checked
    /// if the part is read from a segment, and not if the payload is cached in memory.
    pub fn part(&self, offset: usize, len: usize, crc: u32) -> Result<Bytes, ReadError> {
        self.check_bounds(offset, len)?;
        match &self.entry.source {
            PayloadSource::Memory(payload) => Ok(slice_payload(payload, offset, len)),
            PayloadSource::Segment(segment, location) => {
                let bytes = segment.read(location.payload_offset(offset), len)?;
                if crc32fast::hash(&bytes) != crc {
                    let what = "part of an entry has a wrong CRC";
                    return Err(segment.corrupt_error(location.payload_offset(offset), what));
                }
                Ok(bytes)
            }
        }
    }

    /// True if [`Self::part`] will not wait for the disk.
    pub(crate) fn is_part_in_memory(&self, offset: usize, len: usize) -> bool {
        match &self.entry.source {
            PayloadSource::Memory(_) => true,
            PayloadSource::Segment(segment, location) => {
                segment.is_in_memory(location.payload_offset(offset), len)
            }
        }
    }

    /// Prefetches what [`Self::part`] will return.
    pub(crate) fn prefetch_part(&self, offset: usize, len: usize) {
        match &self.entry.source {
            PayloadSource::Memory(payload) => {
                prefetch_bytes(split_payload(payload).1.as_ptr().wrapping_add(offset), len)
            }
            PayloadSource::Segment(segment, location) => {
                segment.prefetch(location.payload_offset(offset), len)
            }
        }
    }

    fn check_bounds(&self, offset: usize, len: usize) -> Result<(), ReadError> {
        let bytes = self.entry.payload_bytes;
        match offset.checked_add(len) {
            Some(end) if end <= bytes => Ok(()),
            _ => Err(ReadError::OutOfBounds { offset, len, bytes }),
        }
    }
}

impl std::fmt::Debug for PinnedEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PinnedEntry({}, {} bytes)", self.log_id(), self.payload_len())
    }
}

fn slice_payload(payload: &EntryPayload, offset: usize, len: usize) -> Bytes {
    split_payload(payload).1.slice(offset..offset.saturating_add(len))
}
