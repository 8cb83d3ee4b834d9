//! The ids of all records, in the order of their names.
//!
//! ```text
//!   skip list:   ""  ──────▶  "c"  ──────▶  "k7"          the lower bound of each leaf
//!   leaves:     [3 9 1 …]    [4 0 …]       [8 2 …]        up to 64 ids
//! ```
//! A leaf has the names from its own bound up to the next one. The writer changes a leaf, and the
//! bound after it, under the leaf's sequence lock. A reader copies one leaf at a time. So a scan sees
//! each name at most once, in order, and misses none that exists all the time.
//!
//! Names are only in the records. To spare the writer most of these reads, each id has a *hint*: the
//! four bytes of its name after the prefix that the leaf's two bounds share.
//!
//! Updating the index for one name costs about ten times as much as sorting one name. So a replay of the
//! log that adds or removes many names stops updating the index, and rebuilds it at the end. No other
//! thread reads during a replay.

use std::{
    ops::Bound,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use crossbeam_skiplist::{SkipMap, map::Entry};
use crossbeam_utils::Backoff;
use smallvec::SmallVec;

use super::cells::{RecordCells, RecordId};
use crate::{
    budget::pause_if_due,
    state::seqlock,
    value::{BlockRef, EpochGuard, NAME_BYTES_MAX, NameRange, ValueKey, parallel::map_parts},
};

/// Miri is slow, and reaches splits and merges sooner with small leaves.
const LEAF_IDS: usize = if cfg!(miri) { 8 } else { 64 };
/// A leaf that is filled in order keeps this many ids.
const FILLED_IDS: usize = LEAF_IDS / 8 * 7;
/// A leaf with fewer ids merges with a neighbour, if the two have at most `MERGED_IDS_MAX`.
const SPARSE_IDS: usize = LEAF_IDS / 4;
const MERGED_IDS_MAX: usize = LEAF_IDS / 4 * 3;
/// The length of a leaf that was merged into the one before it.
const MERGED: usize = usize::MAX;

type LeafEntry<'a> = Entry<'a, ValueKey, Leaf>;
type LeafNames<'a> = SmallVec<[(RecordId, &'a [u8]); LEAF_IDS + 1]>;
type LeafRecords<'a> = SmallVec<[(RecordId, BlockRef<'a>); LEAF_IDS]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanDirection {
    Forward,
    Backward,
}

struct Leaf {
    version: AtomicU64,
    len: AtomicUsize,
    prefix_len: AtomicUsize,
    /// The place after the newest id. If the next one comes there, names are likely to arrive in order.
    next_in_order: AtomicUsize,
    /// Each has a hint above an id.
    entries: [AtomicU64; LEAF_IDS],
}

impl Default for Leaf {
    fn default() -> Self {
        let entries = std::array::from_fn(|_| 0.into());
        let [len, prefix_len, next_in_order] = Default::default();
        Self { version: 0.into(), len, prefix_len, next_in_order, entries }
    }
}

impl Leaf {
    fn used(&self) -> &[AtomicU64] {
        self.entries.get(..self.len.load(Relaxed)).unwrap_or_default()
    }

    fn ids(&self) -> impl Iterator<Item = RecordId> {
        self.used().iter().map(|entry| entry.load(Relaxed) as RecordId)
    }

    fn build_entry(&self, name: &[u8], id: RecordId) -> u64 {
        let rest = name.get(self.prefix_len.load(Relaxed)..).unwrap_or_default();
        let hint = std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
        u64::from(u32::from_be_bytes(hint)) << 32 | u64::from(id)
    }

    fn refill(&self, lower: &[u8], upper: Option<&[u8]>, names: &[(RecordId, &[u8])]) {
        self.prefix_len.store(upper.map_or(0, |upper| count_shared(lower, upper)), Relaxed);
        for (entry, (id, name)) in self.entries.iter().zip(names) {
            entry.store(self.build_entry(name, *id), Relaxed);
        }
        self.len.store(names.len(), Relaxed);
    }
}

fn count_shared(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// The shortest bound that is above `before` and not above `after`.
fn find_bound(before: &[u8], after: &[u8]) -> ValueKey {
    ValueKey::join(&[&after[..=count_shared(before, after)]])
}

fn upper_bound(leaf: &LeafEntry<'_>) -> Option<ValueKey> {
    leaf.next().map(|next| next.key().clone())
}

/// Any thread may read. One thread at a time writes. An id is added before its cell is filled, and
/// removed after it is emptied.
pub(super) struct NameOrder {
    leaves: SkipMap<ValueKey, Leaf>,
    pub(super) policy: RebuildPolicy,
}

impl Default for NameOrder {
    fn default() -> Self {
        let leaves = SkipMap::from_iter([(ValueKey::join(&[]), Leaf::default())]);
        Self { leaves, policy: RebuildPolicy::default() }
    }
}

fn load_records<'a>(
    ids: impl Iterator<Item = RecordId>,
    cells: &'a RecordCells,
    guard: &'a EpochGuard,
) -> LeafRecords<'a> {
    ids.filter_map(|id| Some((id, cells.load(id, guard)?))).collect()
}

fn list_names<'a>(records: &'a [(RecordId, BlockRef<'_>)]) -> LeafNames<'a> {
    records.iter().map(|(id, block)| (*id, block.name())).collect()
}

impl NameOrder {
    fn find_leaf(&self, at_most: Bound<&[u8]>) -> LeafEntry<'_> {
        self.leaves
            .upper_bound::<[u8]>(at_most)
            .expect("the first leaf stays, and has the lowest bound")
    }

    /// The first skipped change drops the leaves, so the rest of the replay can reuse their memory.
    fn should_skip_change(&self) -> bool {
        let is_skipped = !self.policy.should_apply_change();
        if is_skipped && !self.leaves.is_empty() {
            self.leaves.clear();
        }
        is_skipped
    }

    pub(super) fn insert(
        &self,
        name: &[u8],
        id: RecordId,
        cells: &RecordCells,
        guard: &EpochGuard,
    ) {
        if self.should_skip_change() {
            return;
        }
        let found = self.find_leaf(Bound::Included(name));
        let leaf = found.value();
        let new = found.value().build_entry(name, id);
        let at = leaf.used().partition_point(|entry| {
            let entry = entry.load(Relaxed);
            let is_below =
                || cells.load(entry as RecordId, guard).is_some_and(|it| it.name() < name);
            if entry >> 32 == new >> 32 { is_below() } else { entry < new }
        });
        let len = leaf.used().len();
        if len == LEAF_IDS {
            let records = load_records(leaf.ids(), cells, guard);
            let mut names = list_names(&records);
            names.insert(at, (id, name));
            let is_in_order = leaf.next_in_order.load(Relaxed) == at;
            let kept = if is_in_order { (at + 1).clamp(SPARSE_IDS, FILLED_IDS) } else { len / 2 };
            return self.split(&found, &names, kept);
        }
        seqlock::write(&leaf.version, || {
            for from in (at..len).rev() {
                leaf.entries[from + 1].store(leaf.entries[from].load(Relaxed), Relaxed);
            }
            leaf.entries[at].store(new, Relaxed);
            leaf.len.store(len + 1, Relaxed);
            leaf.next_in_order.store(at + 1, Relaxed);
        });
    }

    fn split(&self, left: &LeafEntry<'_>, names: &[(RecordId, &[u8])], kept: usize) {
        let bound = find_bound(names[kept - 1].1, names[kept].1);
        let right = Leaf::default();
        right.refill(bound.name(), upper_bound(left).as_ref().map(ValueKey::name), &names[kept..]);
        seqlock::write(&left.value().version, || {
            left.value().refill(left.key().name(), Some(bound.name()), &names[..kept]);
            self.leaves.insert(bound, right);
        });
    }

    pub(super) fn remove(
        &self,
        name: &[u8],
        id: RecordId,
        cells: &RecordCells,
        guard: &EpochGuard,
    ) {
        if self.should_skip_change() {
            return;
        }
        let found = self.find_leaf(Bound::Included(name));
        let leaf = found.value();
        let len = found.value().used().len();
        let Some(at) = leaf.ids().position(|it| it == id) else { return };
        seqlock::write(&leaf.version, || {
            for to in at..len - 1 {
                leaf.entries[to].store(leaf.entries[to + 1].load(Relaxed), Relaxed);
            }
            leaf.len.store(len - 1, Relaxed);
        });
        if len > SPARSE_IDS {
            return;
        }
        let fits = |other: &LeafEntry<'_>| other.value().used().len() + len - 1 <= MERGED_IDS_MAX;
        if let Some(next) = found.next().filter(fits) {
            merge(&found, &next, cells, guard);
        } else if let Some(previous) = found.prev().filter(fits) {
            merge(&previous, &found, cells, guard);
        }
    }

    /// Calls `visit` for the records of a range, a leaf at a time and each leaf in ascending order,
    /// until it returns false.
    pub(super) fn visit<'a>(
        &self,
        range: &NameRange,
        direction: ScanDirection,
        (cells, guard): (&'a RecordCells, &'a EpochGuard),
        mut visit: impl FnMut(&[(RecordId, BlockRef<'a>)]) -> bool,
    ) {
        if self.policy.must_rebuild_before_read() {
            self.rebuild(cells);
        }
        let mut rest = range.clone();
        let backoff = Backoff::new();
        while !rest.is_empty() {
            let found = self.find_leaf(match (direction, &rest.end) {
                (ScanDirection::Forward, _) => Bound::Included(rest.start.name()),
                (ScanDirection::Backward, Some(end)) => Bound::Excluded(end.name()),
                (ScanDirection::Backward, None) => Bound::Unbounded,
            });
            let leaf = found.value();
            let copy = seqlock::try_read(&leaf.version, || {
                let is_in_use = leaf.len.load(Relaxed) != MERGED;
                is_in_use.then(|| (load_records(leaf.ids(), cells, guard), upper_bound(&found)))
            });
            // A split after the search may have moved the wanted names to the next leaf.
            let Some((records, upper)) = copy.flatten().filter(|(_, upper)| match direction {
                ScanDirection::Forward => upper.as_ref().is_none_or(|it| rest.start < *it),
                ScanDirection::Backward => rest.ends_by(upper.as_ref()),
            }) else {
                backoff.snooze();
                continue;
            };
            let count_below = |it: &ValueKey| records.partition_point(|r| r.1.name() < it.name());
            let first = if *found.key() < rest.start { count_below(&rest.start) } else { 0 };
            let end = if rest.ends_by(upper.as_ref()) { rest.end.as_ref() } else { None };
            if !visit(&records[first..end.map_or(records.len(), count_below)]) {
                return;
            }
            match (direction, upper) {
                (ScanDirection::Forward, Some(upper)) => rest.start = upper,
                (ScanDirection::Forward, None) => return,
                (ScanDirection::Backward, _) => rest.end = Some(found.key().clone()),
            }
        }
    }

    /// Fills the order again, after a replay has skipped changes.
    #[cold]
    pub(super) fn rebuild(&self, cells: &RecordCells) {
        self.fill(&list_ids_by_name(cells), cells);
    }

    /// Fills the empty order on all cores. `ids` are in the order of their names.
    pub(super) fn fill(&self, ids: &[RecordId], cells: &RecordCells) {
        map_parts(ids.len().div_ceil(FILLED_IDS).max(1), FILLED_IDS, |leaves| {
            for first in leaves.map(|leaf| leaf * FILLED_IDS) {
                pause_if_due();
                let guard = &EpochGuard::pin();
                let load = |place: usize| cells.load(*ids.get(place)?, guard);
                let bound_before = |place: usize| {
                    Some(find_bound(load(place.checked_sub(1)?)?.name(), load(place)?.name()))
                };
                let lower = bound_before(first).unwrap_or_else(|| ValueKey::join(&[]));
                let upper = bound_before(first + FILLED_IDS);
                let leaf = Leaf::default();
                let records =
                    load_records(ids[first..].iter().copied().take(FILLED_IDS), cells, guard);
                leaf.refill(
                    lower.name(),
                    upper.as_ref().map(ValueKey::name),
                    &list_names(&records),
                );
                self.leaves.insert(lower, leaf);
            }
        });
    }
}

fn merge(left: &LeafEntry<'_>, right: &LeafEntry<'_>, cells: &RecordCells, guard: &EpochGuard) {
    let records = load_records(left.value().ids().chain(right.value().ids()), cells, guard);
    let upper = upper_bound(right);
    seqlock::write(&left.value().version, || {
        seqlock::write(&right.value().version, || right.value().len.store(MERGED, Relaxed));
        right.remove();
        left.value().refill(
            left.key().name(),
            upper.as_ref().map(ValueKey::name),
            &list_names(&records),
        );
    });
}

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
    fn should_apply_change(&self) -> bool {
        if self.changes_max.load(Relaxed) > 0 {
            self.changes.fetch_add(1, Relaxed);
        }
        !self.is_order_stale()
    }

    /// Called before each read of the index. After a rebuild, the rest of the replay updates the index.
    #[inline]
    fn must_rebuild_before_read(&self) -> bool {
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
fn list_ids_by_name(cells: &RecordCells) -> Vec<RecordId> {
    let guard = &EpochGuard::pin();
    let mut ids: Vec<_> = cells.used_ids(guard).collect();
    let mut keys: Vec<_> = ids.iter().copied().map(u128::from).collect();
    sort_by_name(0, &mut keys, cells, guard);
    for (id, key) in ids.iter_mut().zip(keys) {
        *id = key as RecordId;
    }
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
        for (to, from) in bytes[..KEY_BYTES].iter_mut().zip(rest) {
            *to = *from;
        }
        *key = u128::from_be_bytes(bytes) | u128::from(*key as RecordId);
    }
    keys.sort_unstable();
    for equal in keys.chunk_by_mut(|one, next| one >> RecordId::BITS == next >> RecordId::BITS) {
        sort_by_name(offset + KEY_BYTES, equal, cells, guard);
    }
}
