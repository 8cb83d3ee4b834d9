//! Lets a long replay skip the order of names, and sorts all names at its end.
//!
//! Finding the leaf of a new or removed name takes half of a replay, and about ten times as long as
//! sorting one name. No other thread reads during a replay.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::cells::{RecordCells, RecordId};
use crate::value::{EpochGuard, NAME_BYTES_MAX};

/// The order is given up when one name in this many has changed, and no command has read it meanwhile.
const NAMES_PER_CHANGE: usize = 16;
/// A sort key has this many bytes of the name, above the id.
const KEY_BYTES: usize = 12;
/// So few names are compared whole.
const COMPARED_NAMES_MAX: usize = 16;

/// Decides whether changes are made to the order.
#[derive(Default)]
pub(super) struct OrderReplay {
    /// 0 unless a replay may give up the order.
    changes_max: AtomicUsize,
    /// Counted since the order was last read.
    changes: AtomicUsize,
}

impl OrderReplay {
    pub(super) fn begin(&self, names: usize) {
        self.changes_max.store(names / NAMES_PER_CHANGE + 1, Relaxed);
    }

    /// Counts a change. Returns false if it is skipped.
    pub(super) fn allows_change(&self) -> bool {
        if self.changes_max.load(Relaxed) > 0 {
            self.changes.fetch_add(1, Relaxed);
        }
        !self.has_skipped()
    }

    /// Returns whether the order has to be rebuilt first. That happens at most once in a replay.
    #[inline]
    pub(super) fn note_read(&self) -> bool {
        if self.has_skipped() {
            return self.end();
        }
        if self.changes.load(Relaxed) > 0 {
            self.changes.store(0, Relaxed);
        }
        false
    }

    /// Returns whether the order has to be rebuilt.
    pub(super) fn end(&self) -> bool {
        self.changes.swap(0, Relaxed) > self.changes_max.swap(0, Relaxed)
    }

    #[inline]
    fn has_skipped(&self) -> bool {
        self.changes.load(Relaxed) > self.changes_max.load(Relaxed)
    }
}

/// The ids of all records, in the order of their names.
pub(super) fn sort_ids(cells: &RecordCells) -> Vec<RecordId> {
    let guard = &EpochGuard::pin();
    let mut ids: Vec<_> = cells.used_ids(guard).collect();
    let mut keys: Vec<_> = ids.iter().copied().map(u128::from).collect();
    sort_from(0, &mut keys, cells, guard);
    ids.iter_mut().zip(keys).for_each(|(id, key)| *id = key as RecordId);
    ids
}

/// Sorts names that share their first `offset` bytes. It reads each name once for every
/// [`KEY_BYTES`], whereas a comparison of two names would have two cache misses.
fn sort_from(offset: usize, keys: &mut [u128], cells: &RecordCells, guard: &EpochGuard) {
    let load = |key: u128| cells.load(key as RecordId, guard);
    // Names that differ only in zeros at their ends have equal keys at every offset.
    if keys.len() <= COMPARED_NAMES_MAX || offset > NAME_BYTES_MAX {
        return keys.sort_unstable_by(|one, other| {
            let (one, other) = (load(*one), load(*other));
            one.as_ref().map(|it| it.name()).cmp(&other.as_ref().map(|it| it.name()))
        });
    }
    for key in &mut *keys {
        let (block, mut bytes) = (load(*key), [0; size_of::<u128>()]);
        let rest = block.as_ref().and_then(|it| it.name().get(offset..)).unwrap_or_default();
        bytes[..KEY_BYTES].iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
        *key = u128::from_be_bytes(bytes) | u128::from(*key as RecordId);
    }
    keys.sort_unstable();
    for equal in keys.chunk_by_mut(|one, next| one >> RecordId::BITS == next >> RecordId::BITS) {
        sort_from(offset + KEY_BYTES, equal, cells, guard);
    }
}
