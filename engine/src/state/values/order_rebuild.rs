//! Rebuilds the ordered index of names after a long replay of the log.
//!
//! Updating the index for one name costs about ten times as much as sorting one name. So a replay that
//! adds or removes many names stops updating it. No other thread reads during a replay.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::cells::{RecordCells, RecordId};
use crate::value::{EpochGuard, NAME_BYTES_MAX};

/// A replay stops updating the index after one change per this many names, unless a command reads it.
const NAMES_PER_CHANGE: usize = 16;
/// A sort key is a `u128`: this many bytes of a name, followed by the id of its record.
const KEY_BYTES: usize = 12;
/// Up to this many names are sorted by comparing them directly, without sort keys.
const COMPARED_NAMES_MAX: usize = 16;

/// Decides between updating the index for each change and rebuilding it later.
#[derive(Default)]
pub(super) struct RebuildPolicy {
    /// After this many changes, the replay stops updating the index. 0 means that it never stops.
    changes_max: AtomicUsize,
    /// How many names the replay has added or removed since the index was last read.
    changes: AtomicUsize,
}

impl RebuildPolicy {
    pub(super) fn begin_replay(&self, names: usize) {
        self.changes_max.store(names / NAMES_PER_CHANGE + 1, Relaxed);
    }

    /// Counts an added or removed name. Returns false if the index will be rebuilt instead.
    pub(super) fn should_apply_change(&self) -> bool {
        if self.changes_max.load(Relaxed) > 0 {
            self.changes.fetch_add(1, Relaxed);
        }
        !self.is_order_stale()
    }

    /// Called before each read of the index. After a rebuild, the rest of the replay updates the index.
    #[inline]
    pub(super) fn must_rebuild_before_read(&self) -> bool {
        if self.is_order_stale() {
            return self.end_replay();
        }
        if self.changes.load(Relaxed) > 0 {
            self.changes.store(0, Relaxed);
        }
        false
    }

    /// Returns true if the index has to be rebuilt.
    pub(super) fn end_replay(&self) -> bool {
        self.changes.swap(0, Relaxed) > self.changes_max.swap(0, Relaxed)
    }

    #[inline]
    fn is_order_stale(&self) -> bool {
        self.changes.load(Relaxed) > self.changes_max.load(Relaxed)
    }
}

/// The ids of all records, in the order of their names.
pub(super) fn list_ids_by_name(cells: &RecordCells) -> Vec<RecordId> {
    let guard = &EpochGuard::pin();
    let mut ids: Vec<_> = cells.used_ids(guard).collect();
    let mut keys: Vec<_> = ids.iter().copied().map(u128::from).collect();
    sort_by_name(0, &mut keys, cells, guard);
    ids.iter_mut().zip(keys).for_each(|(id, key)| *id = key as RecordId);
    ids
}

/// Sorts names that share their first `offset` bytes. It reads each name once for every
/// [`KEY_BYTES`], whereas a comparison of two names would have two cache misses.
fn sort_by_name(offset: usize, keys: &mut [u128], cells: &RecordCells, guard: &EpochGuard) {
    let load = |key: u128| cells.load(key as RecordId, guard);
    // Keys are padded with zeros, so they never tell `a` from `a\0`. The offset ends that recursion.
    if keys.len() <= COMPARED_NAMES_MAX || offset > NAME_BYTES_MAX {
        return keys.sort_unstable_by(|one, other| {
            let one = load(*one);
            let other = load(*other);
            one.as_ref().map(|it| it.name()).cmp(&other.as_ref().map(|it| it.name()))
        });
    }
    for key in &mut *keys {
        let block = load(*key);
        let mut bytes = [0; size_of::<u128>()];
        let rest = block.as_ref().and_then(|it| it.name().get(offset..)).unwrap_or_default();
        bytes[..KEY_BYTES].iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
        *key = u128::from_be_bytes(bytes) | u128::from(*key as RecordId);
    }
    keys.sort_unstable();
    for equal in keys.chunk_by_mut(|one, next| one >> RecordId::BITS == next >> RecordId::BITS) {
        sort_by_name(offset + KEY_BYTES, equal, cells, guard);
    }
}
