//! The state of each group according to its durable records. The writer stores these states in the
//! next segment's header, and uses them to decide which segments are still needed.
//!
//! The writer updates these states only after it has synced a frame. The index, in contrast,
//! already shows queued records. So the index must not decide which segments are retired: a segment
//! could then be reused before the purge of its entries is durable, and a crash would lose both the
//! purge and the entries.

use std::collections::{BTreeMap, VecDeque};

use super::group_state::GroupState;
use super::record::{GroupChange, PayloadKind};
use crate::log::{GroupId, LogId};

/// A record that contradicts the records before it, although its CRC is correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RecordOrderError {
    #[error("record belongs to life {found} of group {group}, which is in life {life}")]
    Life { group: GroupId, found: u32, life: u32 },
    #[error("entry {index} of group {group} does not follow the previous entry")]
    Entry { group: GroupId, index: u64 },
}

#[derive(Clone, Debug, Default)]
pub(super) struct DurableGroups {
    groups: BTreeMap<GroupId, DurableGroup>,
}

#[derive(Clone, Debug)]
struct DurableGroup {
    state: GroupState,
    /// The segments that hold the entries, as pairs: (index of the first entry in the segment,
    /// segment). Each range of entries ends where the next range starts.
    entry_ranges: VecDeque<(u64, u64)>,
}

impl DurableGroups {
    pub(super) fn states(&self) -> impl Iterator<Item = (GroupId, &GroupState)> {
        self.groups.iter().map(|(id, group)| (*id, &group.state))
    }

    /// Adds a group with its initial state, taken from the oldest segment header. Replaying the
    /// records after that header then fills in `entry_ranges`.
    pub(super) fn insert(&mut self, id: GroupId, state: GroupState) {
        self.groups.insert(id, DurableGroup::new(state));
    }

    /// Applies a record that is stored in `segment`.
    pub(super) fn apply(
        &mut self,
        id: GroupId,
        life: u32,
        change: &GroupChange,
        segment: u64,
    ) -> Result<(), RecordOrderError> {
        let new_group = || DurableGroup::new(GroupState::empty());
        let group = self.groups.entry(id).or_insert_with(new_group);
        if group.state.life != life {
            return Err(RecordOrderError::Life { group: id, found: life, life: group.state.life });
        }
        if let GroupChange::Entry { id: log_id, .. } = change {
            if !group.state.accepts(*log_id) {
                return Err(RecordOrderError::Entry { group: id, index: log_id.index });
            }
            if group.entry_ranges.back().is_none_or(|(_, last)| *last != segment) {
                group.entry_ranges.push_back((log_id.index, segment));
            }
        }
        group.state.apply(change);
        if change.removes_entries() {
            group.trim_ranges();
        }
        Ok(())
    }

    /// Applies the consecutive entries from `first` to `last`, all stored in `segment`.
    pub(super) fn apply_entries(
        &mut self,
        id: GroupId,
        life: u32,
        first: u64,
        last: LogId,
        segment: u64,
    ) -> Result<(), RecordOrderError> {
        let first_id = LogId::new(last.term, first);
        let entry = GroupChange::Entry { id: first_id, kind: PayloadKind::Blank, payload_bytes: 0 };
        self.apply(id, life, &entry, segment)?;
        if let Some(group) = self.groups.get_mut(&id) {
            group.state.append_entries(first, last);
        }
        Ok(())
    }

    /// The oldest segment that holds an entry of any group.
    pub(super) fn oldest_segment(&self) -> Option<u64> {
        self.groups.values().filter_map(|group| Some(group.entry_ranges.front()?.1)).min()
    }
}

impl DurableGroup {
    fn new(state: GroupState) -> Self {
        Self { state, entry_ranges: VecDeque::new() }
    }

    /// Removes the ranges whose entries were truncated or purged.
    fn trim_ranges(&mut self) {
        let Some((first, last)) = self.state.first.zip(self.state.last) else {
            self.entry_ranges.clear();
            return;
        };
        while self.entry_ranges.back().is_some_and(|(start, _)| *start > last.index) {
            self.entry_ranges.pop_back();
        }
        while self.entry_ranges.get(1).is_some_and(|(start, _)| *start <= first) {
            self.entry_ranges.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry_change(index: u64) -> GroupChange {
        let id = LogId::new(1, index);
        GroupChange::Entry { id, kind: PayloadKind::Blank, payload_bytes: 0 }
    }

    #[test]
    fn a_segment_is_needed_as_long_as_it_holds_an_entry() {
        let mut groups = DurableGroups::default();
        for index in 0..30 {
            groups.apply(1, 1, &entry_change(index), 1 + index / 10).unwrap();
        }
        groups.apply(2, 1, &entry_change(5), 2).unwrap();
        assert_eq!(groups.oldest_segment(), Some(1));
        groups.apply(1, 1, &GroupChange::Purge(LogId::new(1, 8)), 3).unwrap();
        assert_eq!(groups.oldest_segment(), Some(1), "entry 9 is still there");
        groups.apply(1, 1, &GroupChange::Purge(LogId::new(1, 9)), 3).unwrap();
        assert_eq!(groups.oldest_segment(), Some(2));
        groups.apply(1, 1, &GroupChange::Purge(LogId::new(1, 25)), 3).unwrap();
        assert_eq!(groups.oldest_segment(), Some(2), "group 2 has an entry there");
        groups.apply(2, 1, &GroupChange::Drop, 3).unwrap();
        assert_eq!(groups.oldest_segment(), Some(3));
    }

    #[test]
    fn entries_appended_after_a_truncation_are_in_the_newer_segment() {
        let mut groups = DurableGroups::default();
        for index in 0..10 {
            groups.apply(1, 1, &entry_change(index), 1).unwrap();
        }
        groups.apply(1, 1, &GroupChange::Truncate(None), 2).unwrap();
        assert_eq!(groups.oldest_segment(), None);
        groups.apply(1, 1, &entry_change(0), 2).unwrap();
        assert_eq!(groups.oldest_segment(), Some(2));
    }

    #[test]
    fn records_of_another_life_or_out_of_order_are_refused() {
        let mut groups = DurableGroups::default();
        groups.apply(1, 1, &entry_change(0), 1).unwrap();
        let error = groups.apply(1, 1, &entry_change(2), 1).unwrap_err();
        assert_eq!(error, RecordOrderError::Entry { group: 1, index: 2 });
        let error = groups.apply(1, 2, &entry_change(1), 1).unwrap_err();
        assert_eq!(error, RecordOrderError::Life { group: 1, found: 2, life: 1 });
    }
}
