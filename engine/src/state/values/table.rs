//! Keeps the indexes and the totals of a shard's records in step, and lists values by prefix.
//!
//! A page of a list includes expired values. This bounds the work for one page.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    ops::Bound,
    sync::Arc,
};

use slab::Slab;

use super::{HashIndex, reply_block::ReplyBlock, watchers::ValueWatchers};
use crate::{
    ShardRange,
    limits::{VALUE_BUCKETS, VALUE_PAGE_MAX},
    value::{NEVER, ValueChange, ValueInfo, ValueKey, ValueRecord, ValueStats},
};

pub(crate) struct ValueTable {
    pub(super) index: Arc<HashIndex>,
    /// Empty until the first write.
    pub(super) buckets: Vec<ValueBucket>,
    /// See [`expiry_order`].
    expiries: BTreeMap<(u64, u64), ValueRecord>,
    /// The number of records in each [scope](ValueKey::scope).
    counts: BTreeMap<ValueKey, u64>,
    pub(crate) stats: ValueStats,
    /// See [`ValueRecord::stored_bytes`].
    pub(crate) stored_bytes: u64,
    pub(super) next_snapshot: u64,
    /// For each open snapshot, the replaced records of the buckets that it has yet to visit.
    pub(super) snapshots: BTreeMap<u64, Vec<Vec<ValueRecord>>>,
    pub(super) replies: ReplyBlock,
    pub(crate) watchers: ValueWatchers,
    pub(super) date_offset_ms: i64,
}

/// Unique for each record: a command writes at most one value and one reply.
fn expiry_order(key: &ValueKey, record: &ValueRecord) -> (u64, u64) {
    (record.expires_at_ms(), record.version() << 1 | u64::from(key.scope().is_empty()))
}

impl ValueTable {
    pub(super) fn new(index: Arc<HashIndex>) -> Self {
        Self {
            index,
            buckets: Vec::new(),
            expiries: BTreeMap::new(),
            counts: BTreeMap::new(),
            stats: ValueStats::default(),
            stored_bytes: 0,
            next_snapshot: 0,
            snapshots: BTreeMap::new(),
            replies: ReplyBlock::default(),
            watchers: ValueWatchers::default(),
            date_offset_ms: 0,
        }
    }

    /// Loads into the cache what writes to these keys will need. The waits for memory overlap here,
    /// whereas each write would wait for its own.
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a ValueKey>) {
        let found = self.index.prefetch(keys);
        let slots = found.iter().filter_map(|(key, at)| self.buckets[key.bucket()].slots.get(*at));
        std::hint::black_box(slots.fold(0, |sum, slot| sum ^ slot.first_snapshot));
    }

    /// Adds or replaces a record. Returns whether its name is new.
    pub(crate) fn insert(&mut self, key: &ValueKey, record: ValueRecord) -> bool {
        self.buckets.resize_with(VALUE_BUCKETS, ValueBucket::default);
        let slot = ValueSlot { record: record.clone(), first_snapshot: self.next_snapshot };
        let known = self.index.slot_of(key);
        let number = if let Some(number) = known {
            let replaced = self.buckets[key.bucket()].replace(number, slot);
            self.retire(key, &replaced);
            number
        } else {
            self.change_count(key, 1);
            self.buckets[key.bucket()].add(record.key(), slot)
        };
        self.stats.memory_bytes += record.memory_bytes();
        self.stored_bytes += record.stored_bytes();
        if record.expires_at_ms() != NEVER {
            self.expiries.insert(expiry_order(key, &record), record.clone());
        }
        self.index.insert(record, number);
        known.is_none()
    }

    pub(super) fn remove(&mut self, key: &ValueKey, cause: ValueChange) {
        let Some(slot) = self.buckets.get_mut(key.bucket()).and_then(|it| it.remove(key)) else {
            return;
        };
        self.index.remove(key);
        self.change_count(key, -1);
        self.retire(key, &slot);
        self.watchers.notify(cause, &slot.record, self.date_offset_ms);
    }

    fn retire(&mut self, key: &ValueKey, ValueSlot { record, first_snapshot }: &ValueSlot) {
        self.stats.memory_bytes -= record.memory_bytes();
        self.stored_bytes -= record.stored_bytes();
        if record.expires_at_ms() != NEVER {
            self.expiries.remove(&expiry_order(key, record));
        }
        let snapshots = self.snapshots.range_mut(first_snapshot..);
        for replaced in snapshots.filter_map(|(_, buckets)| buckets.get_mut(key.bucket())) {
            replaced.push(record.clone());
        }
    }

    fn change_count(&mut self, key: &ValueKey, by: i64) {
        let scope = key.scope();
        if scope.is_empty() {
            return;
        }
        self.stats.values = self.stats.values.saturating_add_signed(by);
        let count = self.counts.entry(ValueKey::join(&[scope])).or_default();
        *count = count.saturating_add_signed(by);
        if *count == 0 {
            self.counts.remove(scope);
        }
    }

    /// The number of values with the user and the namespace of `key`.
    pub(crate) fn count(&self, key: &ValueKey) -> u64 {
        self.counts.get(key.scope()).copied().unwrap_or(0)
    }

    pub(crate) fn range<'a>(
        &'a self,
        bucket: usize,
        prefix: &'a ValueKey,
        after: Option<&'a ValueKey>,
    ) -> impl Iterator<Item = &'a ValueRecord> {
        self.buckets.get(bucket).into_iter().flat_map(move |it| it.range(prefix, after))
    }

    /// Removes the values under a prefix that has a user. Returns how many of them had not expired.
    pub(crate) fn remove_all(&mut self, prefix: &ValueKey, now_ms: u64) -> i64 {
        let records: Vec<_> = self.range(prefix.bucket(), prefix, None).cloned().collect();
        let remove = |record: ValueRecord| {
            let is_live = record.expires_at_ms() > now_ms;
            let cause = if is_live { ValueChange::Deleted } else { ValueChange::Expired };
            self.remove(&record.key(), cause);
            i64::from(is_live)
        };
        records.into_iter().map(remove).sum()
    }

    /// Removes the values of a namespace without a user, which lie in all buckets.
    pub(crate) fn remove_namespace(&mut self, namespace: &ValueKey) {
        let records = (0..VALUE_BUCKETS).flat_map(|bucket| self.range(bucket, namespace, None));
        for key in records.map(ValueRecord::key).collect::<Vec<_>>() {
            self.remove(&key, ValueChange::Deleted);
        }
    }

    /// Removes the values outside of `own` from a bucket. Returns how many records it had.
    pub(crate) fn trim_bucket(&mut self, bucket: usize, own: ShardRange) -> usize {
        let slots = self.buckets.get(bucket).into_iter().flat_map(ValueBucket::slots);
        let keys: Vec<_> = slots.map(|slot| slot.record.key()).collect();
        for key in
            keys.iter().filter(|it| !it.scope().is_empty() && !own.contains(it.routing_key()))
        {
            self.remove(key, ValueChange::Deleted);
        }
        keys.len()
    }

    pub(super) fn remove_expired(&mut self, now_ms: u64, max: usize) {
        for _ in 0..max {
            let Some(due) = self.expiries.first_entry().filter(|it| it.key().0 <= now_ms) else {
                return;
            };
            let key = due.remove().key();
            self.remove(&key, ValueChange::Expired);
        }
    }

    /// The time by which more than `count` records have expired.
    pub(crate) fn nth_expiry_ms(&self, count: usize) -> Option<u64> {
        self.expiries.keys().nth(count).map(|(at_ms, _)| *at_ms)
    }

    /// Points a large value to the location of `moved`, unless it was written again meanwhile.
    pub(crate) fn relocate(&mut self, moved: &ValueRecord) {
        let key = moved.key();
        if let Some(current) = self.index.get(&key).filter(|it| it.version() == moved.version()) {
            self.insert(&key, moved.with_expiry(current.expires_at_ms()));
        }
    }
}

pub(super) struct ValueSlot {
    pub(super) record: ValueRecord,
    /// The number of the first snapshot that began after the record was written.
    pub(super) first_snapshot: u64,
}

/// Records in the order of their names. A name keeps its slot, so replacing a record needs no
/// search.
#[derive(Default)]
pub(super) struct ValueBucket {
    names: BTreeMap<ValueKey, usize>,
    slots: Slab<ValueSlot>,
}

impl ValueBucket {
    /// Adds a new name, and returns the number of its slot.
    pub(super) fn add(&mut self, key: ValueKey, slot: ValueSlot) -> usize {
        let number = self.slots.insert(slot);
        self.names.insert(key, number);
        number
    }

    pub(super) fn replace(&mut self, number: usize, slot: ValueSlot) -> ValueSlot {
        std::mem::replace(&mut self.slots[number], slot)
    }

    pub(super) fn remove(&mut self, key: &ValueKey) -> Option<ValueSlot> {
        let removed = self.slots.remove(self.names.remove(key)?);
        if self.slots.is_empty() {
            self.slots = Slab::new();
        }
        Some(removed)
    }

    /// Iterates over the occupied slots, in no defined order.
    pub(super) fn slots(&self) -> impl Iterator<Item = &ValueSlot> {
        self.slots.iter().map(|(_, slot)| slot)
    }

    /// The records whose names have `prefix` and are above `after`, in order.
    pub(super) fn range<'a>(
        &'a self,
        prefix: &'a ValueKey,
        after: Option<&'a ValueKey>,
    ) -> impl Iterator<Item = &'a ValueRecord> {
        let start =
            after.filter(|it| *it >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
        self.names
            .range::<ValueKey, _>((start, Bound::Unbounded))
            .take_while(|(key, _)| key.name().starts_with(prefix.name()))
            .map(|(_, number)| &self.slots[*number].record)
    }
}

/// Values with a common prefix. The caller leaves out those that have expired.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ValuePage {
    /// At most 1,024.
    pub values: Vec<ValueInfo>,
    /// Whether the scan has to continue after the last of `values`.
    pub more: bool,
}

impl ValueTable {
    fn collect_page<'a>(
        &self,
        mut records: impl Iterator<Item = &'a ValueRecord>,
        max: usize,
    ) -> ValuePage {
        let page = records.by_ref().take(max.clamp(1, VALUE_PAGE_MAX));
        let values = page.map(|it| ValueInfo(it.clone(), self.date_offset_ms)).collect();
        ValuePage { values, more: records.next().is_some() }
    }

    pub(crate) fn scan_bucket(
        &self,
        bucket: usize,
        prefix: &ValueKey,
        after: Option<&ValueKey>,
        max: usize,
    ) -> ValuePage {
        self.collect_page(self.range(bucket, prefix, after), max)
    }

    /// Merges all buckets in order of keys.
    pub(crate) fn scan(
        &self,
        prefix: &ValueKey,
        after: Option<&ValueKey>,
        max: usize,
    ) -> ValuePage {
        if prefix.has_user() {
            return self.scan_bucket(prefix.bucket(), prefix, after, max);
        }
        let mut buckets: Vec<_> =
            (0..VALUE_BUCKETS).map(|bucket| self.range(bucket, prefix, after).peekable()).collect();
        let mut heads: BinaryHeap<_> = (0..VALUE_BUCKETS)
            .filter_map(|bucket| Some(Reverse((buckets[bucket].peek().copied()?.name(), bucket))))
            .collect();
        let merged = std::iter::from_fn(|| {
            let Reverse((_, bucket)) = heads.pop()?;
            let record = buckets[bucket].next();
            heads.extend(buckets[bucket].peek().copied().map(|it| Reverse((it.name(), bucket))));
            record
        });
        self.collect_page(merged, max)
    }
}
