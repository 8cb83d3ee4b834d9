//! The state of a group without its entries, and how each record changes it.
//!
//! The log keeps this state twice, because records are appended before they are on the disk. The
//! state in the index includes all appended records. The state in
//! [`DurableGroups`](super::durable_groups) includes only durable records. Recovery rebuilds both,
//! and compares the result with the state in each segment header.
//!
//! Invariant: `purged < first ≤ last`; without entries `first` is `None` and `last` is `purged`.

use bytes::Bytes;

use super::record::GroupChange;
use crate::log::LogId;

/// Initial value of `GroupState::life`.
pub(super) const FIRST_LIFE: u32 = 1;

/// The state of a group, including all appended records. The latest records may not be durable yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// Distinguishes a re-created group from its predecessors with the same id. It starts at 1 and
    /// grows by 1 each time the group is dropped. It is 0 if the log does not know the group.
    pub life: u32,
    /// The last vote.
    pub vote: Option<Bytes>,
    /// The last entry known to be committed.
    pub committed: Option<LogId>,
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry, or the last purged one if the group has no entries.
    pub last: Option<LogId>,
    /// The last entry whose effects are durable outside the log.
    pub checkpoint: Option<LogId>,
    /// Index of the first entry that can be read.
    pub first: Option<u64>,
}

impl GroupState {
    /// The state before the first record.
    pub(super) fn empty() -> Self {
        Self { life: FIRST_LIFE, ..Self::default() }
    }

    /// Whether an entry may be appended. Its index must follow the index of the last entry. If the
    /// group has no entries, any index after the last purged entry is accepted.
    pub(super) fn accepts(&self, id: LogId) -> bool {
        match (self.first, self.last) {
            (Some(_), Some(last)) => Some(id.index) == last.index.checked_add(1),
            (_, Some(last)) => id.index > last.index,
            (_, None) => true,
        }
    }

    pub(super) fn apply(&mut self, change: &GroupChange) {
        match change {
            GroupChange::Entry { id, .. } => self.append_entries(id.index, *id),
            GroupChange::Vote(bytes) => self.vote = Some(bytes.clone()),
            GroupChange::Committed(id) => self.committed = Some(*id),
            GroupChange::Truncate(after) => self.truncate(*after),
            GroupChange::Purge(upto) => self.purge(*upto),
            GroupChange::Checkpoint(at) => self.checkpoint = Some(*at),
            GroupChange::Drop => {
                *self = Self { life: self.life.wrapping_add(1), ..Self::default() };
            }
        }
    }

    /// Appends consecutive entries. The first entry must be [accepted](Self::accepts).
    pub(super) fn append_entries(&mut self, first: u64, last: LogId) {
        self.first.get_or_insert(first);
        self.last = Some(last);
    }

    fn truncate(&mut self, after: Option<LogId>) {
        let Some(first) = self.first else { return };
        match after.filter(|after| after.index >= first) {
            Some(after) if self.last.is_some_and(|last| last.index <= after.index) => {}
            Some(after) => self.last = Some(after),
            None => {
                self.first = None;
                self.last = self.purged;
            }
        }
    }

    fn purge(&mut self, upto: LogId) {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        self.purged = Some(upto);
        if self.last.is_none_or(|last| last.index <= upto.index) {
            self.last = Some(upto);
            self.first = None;
        } else {
            self.first = self.first.map(|first| first.max(upto.index.saturating_add(1)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::PayloadKind;
    use super::*;

    fn entry_change(term: u64, index: u64) -> GroupChange {
        let id = LogId::new(term, index);
        GroupChange::Entry { id, kind: PayloadKind::Blank, payload_bytes: 0 }
    }

    fn state_with_entries(first: u64, last: u64) -> GroupState {
        let mut state = GroupState::empty();
        for index in first..=last {
            assert!(state.accepts(LogId::new(1, index)));
            state.apply(&entry_change(1, index));
        }
        state
    }

    #[test]
    fn entries_are_consecutive_but_an_empty_log_starts_anywhere() {
        let mut state = state_with_entries(7, 9);
        assert_eq!((state.first, state.last), (Some(7), Some(LogId::new(1, 9))));
        assert!(!state.accepts(LogId::new(1, 9)) && !state.accepts(LogId::new(1, 11)));
        state.apply(&GroupChange::Truncate(None));
        assert_eq!((state.first, state.last), (None, None));
        assert!(state.accepts(LogId::new(1, 3)));
    }

    #[test]
    fn truncation_keeps_the_purged_id_and_ignores_a_log_id_after_the_end() {
        let mut state = state_with_entries(0, 9);
        state.apply(&GroupChange::Truncate(Some(LogId::new(1, 12))));
        assert_eq!(state.last, Some(LogId::new(1, 9)));
        state.apply(&GroupChange::Truncate(Some(LogId::new(1, 5))));
        assert_eq!(state.last, Some(LogId::new(1, 5)));
        state.apply(&GroupChange::Purge(LogId::new(1, 3)));
        state.apply(&GroupChange::Truncate(None));
        assert_eq!((state.first, state.last), (None, Some(LogId::new(1, 3))));
    }

    #[test]
    fn purging_past_the_end_continues_the_log_there() {
        let mut state = state_with_entries(0, 4);
        state.apply(&GroupChange::Purge(LogId::new(2, 20)));
        assert_eq!((state.first, state.last), (None, Some(LogId::new(2, 20))));
        assert!(!state.accepts(LogId::new(2, 20)) && state.accepts(LogId::new(2, 21)));
        state.apply(&GroupChange::Purge(LogId::new(2, 10)));
        assert_eq!(state.purged, Some(LogId::new(2, 20)), "purged never moves backwards");
    }

    #[test]
    fn dropping_a_group_starts_a_new_life() {
        let mut state = state_with_entries(0, 4);
        state.apply(&GroupChange::Vote(Bytes::from_static(b"v")));
        state.apply(&GroupChange::Drop);
        assert_eq!(state, GroupState { life: 2, ..GroupState::empty() });
    }
}
