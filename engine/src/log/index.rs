//! The index in memory. It contains the location of every entry.
//!
//! The index shows entries as soon as they are appended, before they are on disk. It caches the
//! payloads of all unwritten entries. It also caches the newest written payloads, up to a size
//! limit and a count limit. Most reads then need no disk access, because the state machine and the
//! replication to followers usually read entries that were just appended.
//!
//! ```text
//! LogIndex ─ one GroupIndex for each group
//!              ├ state           first, last, purged, …
//!              ├ entries         term, segment, offset and length: 24 bytes for each entry
//!              └ cached          payloads of the last entries; at least of all unwritten ones
//! ```

mod group;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use group::{CachedPayload, IndexedEntry, UNWRITTEN, cache_bytes};

pub(super) use group::GroupIndex;

use super::error::ReadError;
use super::frame::LogPlace;
use super::group_state::{FIRST_LIFE, GroupState};
use super::limits::RECENT_ENTRIES_MAX;
use super::record::GroupChange;
use super::segment::{EntryLocation, Segment};
use crate::log::{EntryPayload, GroupId, LogId};

/// An entry and where its payload can be read.
pub(super) struct EntryRef {
    pub(super) log_id: LogId,
    pub(super) payload_bytes: usize,
    pub(super) source: PayloadSource,
}

pub(super) enum PayloadSource {
    Memory(EntryPayload),
    Segment(Arc<Segment>, EntryLocation),
}

impl PayloadSource {
    /// Reads the whole payload, and checks its CRC if it comes from a segment.
    pub(super) fn read(&self) -> Result<EntryPayload, ReadError> {
        match self {
            Self::Memory(payload) => Ok(payload.clone()),
            Self::Segment(segment, location) => segment.read_entry(location),
        }
    }
}

#[derive(Default)]
pub(super) struct LogIndex {
    groups: BTreeMap<GroupId, GroupIndex>,
    /// All segments with a header, except retired segments.
    pub(super) segments: BTreeMap<u64, Arc<Segment>>,
    /// Group id and entry number of each cached payload, in eviction order. Entries that were
    /// removed from the log may still be listed.
    eviction_order: VecDeque<(GroupId, u64)>,
    cached_bytes: usize,
    /// Number of entries appended so far, across all groups. Each new entry takes the incremented
    /// value as its `entry_number`.
    entries_appended: u64,
    /// All entries up to this `entry_number` have been written to a segment.
    written_until: u64,
    /// Where the last written entry ends.
    last_entry_end: LogPlace,
}

impl LogIndex {
    pub(super) fn group(&self, id: GroupId) -> Option<&GroupIndex> {
        self.groups.get(&id)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (GroupId, &GroupIndex)> {
        self.groups.iter().map(|(id, group)| (*id, group))
    }

    pub(super) fn group_count(&self) -> usize {
        self.groups.len()
    }

    pub(super) fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    pub(super) fn life(&self, id: GroupId) -> u32 {
        self.groups.get(&id).map_or(FIRST_LIFE, |group| group.state.life)
    }

    /// Adds a group during recovery, with its state from the oldest segment header.
    pub(super) fn insert_group(&mut self, id: GroupId, state: GroupState) {
        self.groups.insert(id, GroupIndex::new(state));
    }

    /// Applies an appended record. Returns the assigned `entry_number`, or 0 if the record is not
    /// an entry.
    pub(super) fn append(
        &mut self,
        id: GroupId,
        change: &GroupChange,
        payload: Option<EntryPayload>,
    ) -> u64 {
        let group = self.groups.entry(id).or_insert_with(GroupIndex::empty);
        group.apply(change, UNWRITTEN, 0, &mut self.cached_bytes);
        let Some(payload) = payload else { return 0 };
        self.entries_appended += 1;
        let entry_number = self.entries_appended;
        self.cached_bytes += cache_bytes(&payload);
        group.cached.push_back(CachedPayload { entry_number, payload });
        self.eviction_order.push_back((id, entry_number));
        entry_number
    }

    /// Applies a record that recovery found in a segment.
    pub(super) fn replay(&mut self, id: GroupId, change: &GroupChange, segment: u64, offset: u32) {
        let group = self.groups.entry(id).or_insert_with(GroupIndex::empty);
        group.apply(change, segment, offset, &mut self.cached_bytes);
        if let GroupChange::Entry { id, .. } = change {
            group.count_gap(id.index, &mut self.last_entry_end);
        }
    }

    /// Applies consecutive entries of one term that recovery found in a segment. `records` has the
    /// offset and the payload length of each entry.
    pub(super) fn replay_entries(
        &mut self,
        id: GroupId,
        first: LogId,
        segment: u64,
        records: &[(u32, u32)],
    ) {
        if !records.is_empty() {
            let group = self.groups.entry(id).or_insert_with(GroupIndex::empty);
            group.replay_entries(first, segment, records);
            for nth in 0..records.len() as u64 {
                group.count_gap(first.index.saturating_add(nth), &mut self.last_entry_end);
            }
        }
    }

    /// Records the segment and offsets at which consecutive entries were written. Entries that were
    /// removed or replaced after their append are skipped.
    pub(super) fn set_entry_locations(
        &mut self,
        id: GroupId,
        first_index: u64,
        first_number: u64,
        segment: u64,
        offsets: impl ExactSizeIterator<Item = u32>,
    ) {
        let last_number = first_number.saturating_add(offsets.len() as u64).saturating_sub(1);
        self.written_until = self.written_until.max(last_number);
        let Some(group) = self.groups.get_mut(&id) else { return };
        for (nth, offset) in (0..).zip(offsets) {
            let index = first_index + nth;
            let number = first_number + nth;
            group.set_entry_location(index, number, segment, offset, &mut self.last_entry_end);
        }
    }

    /// Evicts the oldest cached payloads until the cache is within its bounds. Payloads of
    /// unwritten entries stay.
    pub(super) fn evict(&mut self, bytes_max: usize) {
        while let Some(&(id, _)) = self.eviction_order.front() {
            // Consecutive items of the same group need only one look-up of the group.
            let mut group = self.groups.get_mut(&id);
            while let Some(&(front_id, number)) = self.eviction_order.front()
                && front_id == id
            {
                if let Some(group) = group.as_mut()
                    && group.oldest_cached() == Some(number)
                {
                    let exceeds_bounds = self.cached_bytes > bytes_max
                        || self.eviction_order.len() > RECENT_ENTRIES_MAX;
                    if !exceeds_bounds || number > self.written_until {
                        return;
                    }
                    group.evict_oldest(&mut self.cached_bytes);
                }
                self.eviction_order.pop_front();
            }
        }
    }

    pub(super) fn entry(&self, id: GroupId, index: u64) -> Option<EntryRef> {
        let group = self.groups.get(&id)?;
        let IndexedEntry { term, segment, offset, payload_bytes } = *group.entry(index)?;
        let log_id = LogId::new(term, index);
        let source = match group.cached_payload(index) {
            Some(cached) => PayloadSource::Memory(cached.payload.clone()),
            None => {
                let location = EntryLocation { group: id, id: log_id, offset, payload_bytes };
                PayloadSource::Segment(self.segments.get(&segment)?.clone(), location)
            }
        };
        Some(EntryRef { log_id, payload_bytes: payload_bytes as usize, source })
    }

    /// The oldest segment that holds an entry, and the groups that have entries in it.
    pub(super) fn oldest_segment(&self) -> Option<(u64, Vec<GroupId>)> {
        let groups = || self.groups.iter().filter_map(|(id, g)| Some((*id, g.first_segment()?)));
        let oldest = groups().map(|(_, segment)| segment).min()?;
        let holders = groups().filter(|(_, segment)| *segment == oldest).map(|(id, _)| id);
        Some((oldest, holders.collect()))
    }

    /// The first entry that a group should have but recovery did not find.
    pub(super) fn find_missing_entry(&self) -> Option<(GroupId, u64)> {
        self.groups.iter().find_map(|(id, group)| Some((*id, group.find_missing_entry()?)))
    }
}

#[cfg(test)]
mod tests;
