//! Tells subscribers of changed values. They are not part of the replicated state.

use std::{
    collections::BTreeMap,
    hash::BuildHasher as _,
    ops::Bound,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use foldhash::HashMap;

use crate::value::{ValueChange, ValueInfo, ValueKey, ValueRecord};

/// A replica notices writes to this many watched keys without a value. Then all these watches end.
const ABSENCE_MARKS_MAX: usize = 100_000;

type OnChange = Box<dyn Fn(ValueChange, ValueInfo) -> bool + Send>;

/// Ends a subscription when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct ValueSubscription {
    alive: Option<Arc<()>>,
    dropped_count: Arc<AtomicUsize>,
}

impl Drop for ValueSubscription {
    fn drop(&mut self) {
        // In this order, a sweep that sees the count also finds the watcher dropped.
        self.alive.take();
        self.dropped_count.fetch_add(1, Ordering::Release);
    }
}

struct ValueWatcher {
    alive: Weak<()>,
    on_change: OnChange,
}

impl ValueWatcher {
    fn is_alive(&self) -> bool {
        self.alive.strong_count() > 0
    }
}

/// A change visits only the watchers of its own prefixes.
#[derive(Default)]
pub(crate) struct ValueWatchers {
    by_prefix: BTreeMap<Box<[u8]>, Vec<ValueWatcher>>,
    watcher_count: usize,
    /// The subscriptions that were dropped since the last sweep. They take no lock for that.
    dropped_count: Arc<AtomicUsize>,
}

impl ValueWatchers {
    pub(crate) fn add(&mut self, prefix: &ValueKey, on_change: OnChange) -> ValueSubscription {
        self.sweep_if_due();
        let alive = Arc::new(());
        let watcher = ValueWatcher { alive: Arc::downgrade(&alive), on_change };
        self.by_prefix.entry(prefix.name().into()).or_default().push(watcher);
        self.watcher_count += 1;
        ValueSubscription { alive: Some(alive), dropped_count: self.dropped_count.clone() }
    }

    pub(super) fn has_any(&self) -> bool {
        self.watcher_count > 0
    }

    pub(crate) fn end_all(&mut self) {
        *self = Self::default();
    }

    pub(super) fn notify(
        &mut self,
        change: ValueChange,
        record: &ValueRecord,
        date_offset_ms: i64,
    ) {
        if !self.has_any() {
            return;
        }
        self.sweep_if_due();
        let mut name = record.name();
        while let Some(prefix) = self.find_longest_prefix(name) {
            self.retain_watchers(prefix, |watcher| {
                watcher.is_alive()
                    && (watcher.on_change)(change, ValueInfo(record.clone(), date_offset_ms))
            });
            let Some((_, shorter)) = prefix.split_last() else { return };
            name = shorter;
        }
    }

    /// The longest start of `name` that is watched.
    fn find_longest_prefix<'a>(&self, mut name: &'a [u8]) -> Option<&'a [u8]> {
        loop {
            let up_to_name = (Bound::Unbounded, Bound::Included(name));
            let (nearest, _) = self.by_prefix.range::<[u8], _>(up_to_name).next_back()?;
            // A longer start of `name` would sort between `nearest` and `name`.
            let shared = nearest.iter().zip(name).take_while(|(left, right)| left == right).count();
            name = &name[..shared];
            if shared == nearest.len() {
                return Some(name);
            }
        }
    }

    fn retain_watchers(&mut self, prefix: &[u8], keep: impl FnMut(&ValueWatcher) -> bool) {
        let Some(watchers) = self.by_prefix.get_mut(prefix) else { return };
        self.watcher_count -= watchers.len();
        watchers.retain(keep);
        self.watcher_count += watchers.len();
        if watchers.is_empty() {
            self.by_prefix.remove(prefix);
        }
    }

    /// Waits until half of the watchers are dropped, so that each drop has a constant cost.
    fn sweep_if_due(&mut self) {
        if 2 * self.dropped_count.load(Ordering::Relaxed) <= self.watcher_count {
            return;
        }
        self.dropped_count.swap(0, Ordering::Acquire);
        self.by_prefix.retain(|_, watchers| {
            watchers.retain(ValueWatcher::is_alive);
            !watchers.is_empty()
        });
        self.watcher_count = self.by_prefix.values().map(Vec::len).sum();
    }
}

/// Notices that a watched key without a value gets one, even if that value is soon deleted again.
///
/// The marks are no part of the replicated state. Another replica has other marks, so a watch ends with
/// an election.
#[derive(Default)]
pub(crate) struct AbsenceMarks {
    /// By the hash of the name.
    marks: HashMap<u64, u64>,
    created: u64,
}

impl AbsenceMarks {
    /// Returns the same number until the name is written.
    pub(crate) fn mark(&mut self, name: &[u8]) -> u64 {
        if self.marks.len() == ABSENCE_MARKS_MAX {
            self.marks.clear();
        }
        self.created += 1;
        let new_mark = self.marks.hasher().hash_one(self.created);
        let name_hash = self.marks.hasher().hash_one(name);
        *self.marks.entry(name_hash).or_insert(new_mark)
    }

    pub(super) fn note_write(&mut self, name: &[u8]) {
        if !self.marks.is_empty() {
            let name_hash = self.marks.hasher().hash_one(name);
            self.marks.remove(&name_hash);
        }
    }
}
