//! The entries of one group.
//!
//! Recovery may start in the middle of a group's log. `first_index` is then higher than
//! `state.first`, until recovery reaches the record that purged the entries in between. After
//! recovery, [`GroupIndex::find_missing_entry`] reports whether entries are missing.

use std::collections::VecDeque;

use super::super::frame::LogPlace;
use super::super::group_state::GroupState;
use super::super::limits::RECORD_HEADER_BYTES;
use super::super::record::{GroupChange, split_payload};
use crate::log::{EntryPayload, LogId};

/// Value of [`IndexedEntry::segment`] for an entry that is not written yet.
pub(super) const UNWRITTEN: u64 = 0;
/// Estimated memory for a cached payload in addition to its bytes.
pub(super) const CACHE_OVERHEAD_BYTES: usize = 64;

#[derive(Clone, Copy)]
pub(super) struct IndexedEntry {
    pub(super) term: u64,
    pub(super) segment: u64,
    /// Offset of the record in its segment.
    pub(super) offset: u32,
    pub(super) payload_bytes: u32,
}

pub(super) struct CachedPayload {
    /// Distinguishes the entry from a truncated entry that had the same index.
    pub(super) entry_number: u64,
    pub(super) payload: EntryPayload,
}

pub(crate) struct GroupIndex {
    pub(crate) state: GroupState,
    /// Log index of `entries[0]`.
    first_index: u64,
    pub(super) entries: VecDeque<IndexedEntry>,
    /// Payloads of the last entries.
    pub(super) cached: VecDeque<CachedPayload>,
    /// The log index of each entry that does not directly follow another entry on disk, and the
    /// bytes between the two. Mostly that is one gap for each frame.
    gaps: VecDeque<(u64, u64)>,
    /// Total size of the entries' records and of the gaps.
    bytes: u64,
}

impl GroupIndex {
    pub(super) fn new(state: GroupState) -> Self {
        let entries = VecDeque::new();
        let cached = VecDeque::new();
        Self { state, first_index: 0, entries, cached, gaps: VecDeque::new(), bytes: 0 }
    }

    pub(super) fn empty() -> Self {
        Self::new(GroupState::empty())
    }

    /// Bytes that the entries take on disk.
    pub(crate) fn retained_bytes(&self) -> u64 {
        self.bytes
    }

    /// The part of [`Self::retained_bytes`] that belongs to the entries after `index`.
    pub(crate) fn count_bytes_after(&self, index: u64) -> u64 {
        let earlier = index.saturating_add(1).saturating_sub(self.first_index);
        let entries = self.entries.iter().skip(usize::try_from(earlier).unwrap_or(usize::MAX));
        let records: u64 = entries.map(|entry| record_bytes(entry.payload_bytes)).sum();
        let gaps = self.gaps.iter().rev().take_while(|(entry, _)| *entry > index);
        records + gaps.map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// The indexes of the entries.
    pub(crate) fn indexes(&self) -> std::ops::Range<u64> {
        self.first_index..self.end_index()
    }

    pub(crate) fn index_bytes(&self) -> usize {
        self.entries.len() * size_of::<IndexedEntry>()
    }

    fn end_index(&self) -> u64 {
        self.first_index.saturating_add(self.entries.len() as u64)
    }

    /// The log id at `index`, if that entry exists or is the last purged entry.
    pub(crate) fn log_id_at(&self, index: u64) -> Option<LogId> {
        if let Some(purged) = self.state.purged
            && purged.index == index
        {
            return Some(purged);
        }
        Some(LogId::new(self.entry(index)?.term, index))
    }

    pub(super) fn entry(&self, index: u64) -> Option<&IndexedEntry> {
        self.entries.get(self.position_of(index)?)
    }

    fn position_of(&self, index: u64) -> Option<usize> {
        let position = usize::try_from(index.checked_sub(self.first_index)?).ok()?;
        (position < self.entries.len()).then_some(position)
    }

    pub(super) fn cached_payload(&self, index: u64) -> Option<&CachedPayload> {
        let uncached = self.entries.len().checked_sub(self.cached.len())?;
        self.cached.get(self.position_of(index)?.checked_sub(uncached)?)
    }

    /// The segment of the first entry, if the entry is written.
    pub(super) fn first_segment(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.segment).filter(|segment| *segment != UNWRITTEN)
    }

    pub(super) fn apply(
        &mut self,
        change: &GroupChange,
        segment: u64,
        offset: u32,
        cached_bytes: &mut usize,
    ) {
        self.state.apply(change);
        if let GroupChange::Entry { id, payload_bytes, .. } = *change {
            self.push(id.index, IndexedEntry { term: id.term, segment, offset, payload_bytes });
        } else if change.removes_entries() {
            self.trim(cached_bytes);
        }
    }

    fn push(&mut self, index: u64, entry: IndexedEntry) {
        if self.entries.is_empty() {
            self.first_index = index;
        }
        self.bytes += record_bytes(entry.payload_bytes);
        self.entries.push_back(entry);
    }

    /// Adds consecutive entries of one term; `records` has the offset and payload length of each.
    pub(super) fn replay_entries(&mut self, first: LogId, segment: u64, records: &[(u32, u32)]) {
        let last_index = first.index.saturating_add(records.len() as u64).saturating_sub(1);
        self.state.append_entries(first.index, LogId::new(first.term, last_index));
        self.entries.reserve(records.len());
        for &(offset, payload_bytes) in records {
            let entry = IndexedEntry { term: first.term, segment, offset, payload_bytes };
            self.push(first.index, entry);
        }
    }

    /// Records the segment and offset of an entry, unless the entry was removed or replaced after
    /// its append.
    pub(super) fn set_entry_location(
        &mut self,
        index: u64,
        number: u64,
        segment: u64,
        offset: u32,
        last_end: &mut LogPlace,
    ) {
        if self.cached_payload(index).is_some_and(|cached| cached.entry_number == number)
            && let Some(position) = self.position_of(index)
            && let Some(entry) = self.entries.get_mut(position)
        {
            entry.segment = segment;
            entry.offset = offset;
            self.count_gap(index, last_end);
        }
    }

    /// Counts the bytes between `last_end` and a written entry, and moves `last_end` behind the
    /// entry.
    pub(super) fn count_gap(&mut self, index: u64, last_end: &mut LogPlace) {
        let Some(&IndexedEntry { segment, offset, payload_bytes, .. }) = self.entry(index) else {
            return;
        };
        let from = if last_end.segment == segment { last_end.offset } else { 0 };
        let gap = u64::from(offset).saturating_sub(from);
        *last_end = LogPlace { segment, offset: u64::from(offset) + record_bytes(payload_bytes) };
        if gap > 0 {
            self.gaps.push_back((index, gap));
            self.bytes += gap;
        }
    }

    /// Removes the entries that `state` no longer contains.
    fn trim(&mut self, cached_bytes: &mut usize) {
        let (first, end) = match (self.state.first, self.state.last) {
            (Some(first), Some(last)) => (first, last.index.saturating_add(1)),
            _ => (u64::MAX, 0),
        };
        while self.end_index() > end {
            let Some(entry) = self.entries.pop_back() else { break };
            self.bytes = self.bytes.saturating_sub(record_bytes(entry.payload_bytes));
            if let Some(cached) = self.cached.pop_back() {
                *cached_bytes = cached_bytes.saturating_sub(cache_bytes(&cached.payload));
            }
        }
        while self.first_index < first {
            let Some(entry) = self.entries.pop_front() else { break };
            self.first_index += 1;
            self.bytes = self.bytes.saturating_sub(record_bytes(entry.payload_bytes));
            if self.cached.len() > self.entries.len() {
                self.evict_oldest(cached_bytes);
            }
        }
        while let Some((_, gap)) = self.gaps.pop_back_if(|(index, _)| *index >= end) {
            self.bytes = self.bytes.saturating_sub(gap);
        }
        while let Some((_, gap)) = self.gaps.pop_front_if(|(index, _)| *index < first) {
            self.bytes = self.bytes.saturating_sub(gap);
        }
    }

    /// The `entry_number` of the oldest cached payload, which is evicted next.
    pub(super) fn oldest_cached(&self) -> Option<u64> {
        self.cached.front().map(|cached| cached.entry_number)
    }

    pub(super) fn evict_oldest(&mut self, cached_bytes: &mut usize) {
        if let Some(cached) = self.cached.pop_front() {
            *cached_bytes = cached_bytes.saturating_sub(cache_bytes(&cached.payload));
        }
    }

    /// The first entry that is in `state` but not in the index.
    pub(super) fn find_missing_entry(&self) -> Option<u64> {
        let first = self.state.first?;
        let last = self.state.last?;
        if self.entries.is_empty() || self.first_index > first {
            return Some(first);
        }
        let end = self.end_index();
        (end <= last.index).then_some(end)
    }
}

fn record_bytes(payload_bytes: u32) -> u64 {
    RECORD_HEADER_BYTES as u64 + u64::from(payload_bytes)
}

/// Memory that a cached payload takes.
pub(super) fn cache_bytes(payload: &EntryPayload) -> usize {
    CACHE_OVERHEAD_BYTES + split_payload(payload).1.len()
}
