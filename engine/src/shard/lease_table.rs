//! Which notices of one namespace are leased, and which can be taken next.

use std::collections::{BTreeMap, BTreeSet};

use crate::{limits::NOTICE_LEASES_MAX, value::NoticeId};

/// Each notice is either leased, or available, or unknown here. Times are monotonic milliseconds.
#[derive(Default)]
pub(super) struct LeaseTable {
    /// The end of each lease.
    ends: BTreeMap<NoticeId, u64>,
    /// The same leases, in the order of their ends.
    by_end: BTreeSet<(u64, NoticeId)>,
    /// Notices that were listed and not yet taken, and those whose lease has ended.
    available: BTreeSet<NoticeId>,
    /// The oldest notice that was made since [`Self::take_oldest_new`].
    oldest_new: Option<NoticeId>,
}

impl LeaseTable {
    pub(super) fn note_new(&mut self, id: NoticeId) {
        self.oldest_new = Some(self.oldest_new.map_or(id, |oldest| oldest.min(id)));
    }

    pub(super) fn take_oldest_new(&mut self) -> Option<NoticeId> {
        self.oldest_new.take()
    }

    /// How many notices have to be listed until `wanted` are available, or the table is full.
    pub(super) fn count_missing(&self, wanted: usize) -> usize {
        let room = NOTICE_LEASES_MAX.saturating_sub(self.ends.len());
        wanted.min(room).saturating_sub(self.available.len())
    }

    /// Makes a listed notice available, unless it is leased.
    pub(super) fn offer(&mut self, id: NoticeId) {
        if !self.ends.contains_key(&id) {
            self.available.insert(id);
        }
    }

    pub(super) fn oldest_available(&self) -> Option<NoticeId> {
        self.available.first().copied()
    }

    /// Returns false if the notice is no longer available.
    pub(super) fn lease(&mut self, id: NoticeId, end_ms: u64) -> bool {
        if !self.available.remove(&id) {
            return false;
        }
        self.ends.insert(id, end_ms);
        self.by_end.insert((end_ms, id));
        true
    }

    /// Ends the lease that lasts until `end_ms`. A later lease of the same notice stays.
    pub(super) fn end_lease(&mut self, id: NoticeId, end_ms: u64) {
        if self.by_end.remove(&(end_ms, id)) {
            self.ends.remove(&id);
            self.available.insert(id);
        }
    }

    /// Ends up to `max` leases whose time has passed.
    pub(super) fn end_due_leases(&mut self, now_ms: u64, max: usize) {
        for _ in 0..max {
            match self.by_end.first() {
                Some(&(end_ms, id)) if end_ms <= now_ms => self.end_lease(id, end_ms),
                _ => return,
            }
        }
    }

    /// Forgets a notice that the shard no longer has.
    pub(super) fn forget(&mut self, id: NoticeId) {
        if let Some(end_ms) = self.ends.remove(&id) {
            self.by_end.remove(&(end_ms, id));
        } else {
            self.available.remove(&id);
        }
    }
}
