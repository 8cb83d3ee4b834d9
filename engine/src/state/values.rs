//! The values of a shard (`docs/design/shard.md#values`).
//!
//! ```text
//!   get ───▶ hash tables, one for each bucket ───┐
//!   scans ─▶ leaves in the order of names ───────┼─ ids ─▶ cells ─▶ blocks: name, value, expiry
//!   apply ─▶ tree of the earliest expiries ──────┘
//! ```
//! Each name has an id, the number of its cell. Only `apply` writes. Readers take no lock, except for a
//! scan that a batch has disturbed. A put of a known name changes only its cell, and a touch only its
//! block. An expired record is hidden at once, and each log entry frees a bounded number of them.
//!
//! Rejected alternatives:
//! - A skip list with a node for each key. A get takes three times as long.
//! - A B-tree behind a lock. Readers and scans would stop the writer.
//! - The hash table of `papaya`. A get takes half as long, but scans need a second index with the
//!   keys.
//! - Buckets that are copied on write. Random writes would copy all of them just after each
//!   checkpoint begins.
//! - A persistent tree. Iterators would get a snapshot, but each put would copy a path of nodes.
//! - Hash tables that point straight at the records. A get would save one of its three cache
//!   misses, but each put would also have to update the ordered index. Keeping both pointers would
//!   take 11 bytes more for each key.
//!
//! `cargo bench -p switchboard-benches --features peers --bench values` compares the first three.

mod cells;
mod deadlines;
mod decide;
mod draft;
mod expiry_rules;
mod expiry_tree;
mod flushes;
mod holes;
mod index;
mod large_scopes;
mod name_hashes;
mod name_order;
mod notice_index;
mod notices;
mod replies;
mod snapshot;
mod table;
#[cfg(test)]
mod tests;
mod watchers;
mod write;

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use parking_lot::Mutex;

use self::{index::ValueIndex, table::ValueTable};
use crate::{
    budget::BackgroundBudget,
    format::FORMAT_DEADLINES,
    limits::VALUE_PAGE_MAX,
    value::{NameRange, ValueInfo, ValueKey, ValueRecord},
};

pub use decide::parse_integer;
pub(crate) use decide::{decide, resolve_expiry};
pub use draft::ValueDraft;
pub(crate) use holes::DefragmentationProgress;
pub(crate) use name_order::ScanDirection;
pub(crate) use snapshot::ValueSnapshot;
pub use watchers::ValueSubscription;
pub use write::StoredReplies;

pub(crate) struct ValueState {
    pub(crate) index: Arc<ValueIndex>,
    /// The writer of the values. The lock is held for one command.
    pub(crate) table: Mutex<ValueTable>,
    /// A copy of the header's log time, for readers that take no lock.
    log_time_ms: AtomicU64,
    /// A copy of the calendar's offset.
    date_offset_ms: AtomicI64,
}

impl std::fmt::Debug for ValueState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ValueState")
    }
}

/// Values with a common prefix. It includes expired values, which bounds the work for one page; the
/// caller leaves them out. A flushed value has expired at time 0.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ValuePage {
    /// At most 1,024.
    pub values: Vec<ValueInfo>,
    /// Whether the scan has to continue after the last of `values`.
    pub more: bool,
}

impl ValueState {
    pub(super) fn new(log_time_ms: u64, date_offset_ms: i64) -> Self {
        let index = Arc::new(ValueIndex::default());
        let table = Mutex::new(ValueTable::new(Arc::clone(&index)));
        let state =
            Self { index, table, log_time_ms: log_time_ms.into(), date_offset_ms: 0.into() };
        state.set_date_offset(date_offset_ms);
        state
    }

    /// Runs `apply`, which replays the log. No other thread may use the values meanwhile.
    pub(crate) fn replay<T>(&self, apply: impl FnOnce() -> T) -> T {
        let ValueIndex { order, cells, .. } = &*self.index;
        order.policy.begin_replay(self.table.lock().next_id as usize);
        let result = apply();
        if order.policy.end_replay() {
            order.rebuild(cells);
        }
        result
    }

    /// Lets the records be freed within `budget` when the state is dropped.
    pub(crate) fn free_within(&self, budget: &Arc<BackgroundBudget>) {
        self.index.cells.freeing_budget.get_or_init(|| Arc::clone(budget));
    }

    pub(super) fn set_date_offset(&self, offset_ms: i64) {
        self.date_offset_ms.store(offset_ms, Ordering::Relaxed);
        self.table.lock().date_offset_ms = offset_ms;
    }

    pub(super) fn set_format(&self, format: u8) {
        if u32::from(format) >= FORMAT_DEADLINES {
            self.index.rules.keep_deadlines();
        }
    }

    /// The record of a value that has not expired by log time.
    #[inline]
    pub(crate) fn get(&self, key: &ValueKey) -> Option<ValueInfo> {
        // The time is read first. A later time could hide a record that was just given more time.
        let log_time_ms = self.log_time_ms.load(Ordering::Acquire);
        let flushes = self.index.flushes.load();
        // Within a batch, a key can have a value that no reader may see.
        let record = loop {
            if let Some(record) = self.index.try_read_between_batches(|| self.index.get(key)) {
                break record;
            }
        };
        let record = record.filter(|it| it.expires_at_ms() > log_time_ms && !flushes.hide(it))?;
        Some(ValueInfo(record, self.date_offset_ms.load(Ordering::Relaxed)))
    }

    pub(crate) fn scan(&self, range: &NameRange, to: ScanDirection, max: usize) -> ValuePage {
        self.collect_page(max, |count| self.index.list(range, to, count))
    }

    pub(crate) fn scan_bucket(&self, bucket: usize, range: &NameRange, max: usize) -> ValuePage {
        self.collect_page(max, |count| self.index.list_bucket(bucket, range, count))
    }

    fn collect_page(&self, max: usize, list: impl Fn(usize) -> Vec<ValueRecord>) -> ValuePage {
        let max = max.clamp(1, VALUE_PAGE_MAX);
        let flushes = self.index.flushes.load();
        let unlocked = self.index.try_read_between_batches(|| list(max + 1));
        // Further attempts without the lock could fail for as long as batches keep coming.
        let mut records = unlocked.unwrap_or_else(|| {
            let _excludes_writes = self.table.lock();
            list(max + 1)
        });
        for record in records.iter_mut().filter(|record| flushes.hide(record)) {
            *record = record.with_expiry(0);
        }
        let more = records.len() > max;
        let offset_ms = self.date_offset_ms.load(Ordering::Relaxed);
        let values = records.into_iter().take(max).map(|it| ValueInfo(it, offset_ms)).collect();
        ValuePage { values, more }
    }

    /// Frees up to `max` expired records, and twice as many hidden ones. Returns whether all are freed.
    pub(super) fn advance(&self, now_ms: u64, max: usize) -> bool {
        self.log_time_ms.store(now_ms, Ordering::Release);
        let mut table = self.table.lock();
        table.now_ms = now_ms;
        table.free_flushed(2 * max);
        table.free_hidden_notices(2 * max);
        // Under a rule, a write adds a third record that can expire: its notice.
        let max = if self.index.rules.has_any() { max + max / 2 } else { max };
        table.remove_expired(now_ms, max) && !table.has_hidden_records()
    }
}
