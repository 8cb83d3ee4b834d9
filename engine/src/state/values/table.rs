//! Keeps the indexes and the totals of a shard's records in step.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    bucket::{ValueBucket, ValueSlot},
    hash_index::HashIndex,
    watchers::ValueWatchers,
};
use crate::{
    ShardRange,
    limits::VALUE_BUCKETS,
    value::{NEVER, ValueChange, ValueKey, ValueRecord, ValueStats},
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
    pub(super) next_snapshot: u64,
    /// For each open snapshot, the replaced records of the buckets that it has yet to visit.
    pub(super) snapshots: BTreeMap<u64, Vec<Vec<ValueRecord>>>,
    pub(crate) watchers: ValueWatchers,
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
            next_snapshot: 0,
            snapshots: BTreeMap::new(),
            watchers: ValueWatchers::default(),
        }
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
        self.watchers.notify(cause, &slot.record);
    }

    fn retire(&mut self, key: &ValueKey, ValueSlot { record, first_snapshot }: &ValueSlot) {
        self.stats.memory_bytes -= record.memory_bytes();
        self.expiries.remove(&expiry_order(key, record));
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
