//! The values of a shard (ADR 0052).
//!
//! ```text
//!   get ─────────── no lock ──▶ hash index ──────────────────────────┐
//!   apply, scans ── one lock ─▶ table: buckets in order of names, ───┴──▶ records, which never change
//!                                      queue in order of expiry
//! ```
//! A write replaces a whole record in all three. An expired record is hidden at once, and each log
//! entry frees a bounded number of them.

mod replies;
mod reply_block;
mod table;
mod watchers;
mod write;

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use smallvec::SmallVec;

use self::table::ValueTable;
use crate::{
    limits::{EXPIRED_VALUES_PER_ENTRY, PREFETCH_COMMANDS, RETIRED_VALUES_MAX},
    value::{ValueInfo, ValueKey, ValueRecord},
};

pub use table::ValuePage;
pub use watchers::ValueSubscription;
pub use write::parse_integer;

pub(crate) struct ValueState {
    index: Arc<HashIndex>,
    /// Held for one command, one page or one bucket.
    pub(crate) table: Mutex<ValueTable>,
    /// A copy of the header's, which readers get without a lock.
    log_time_ms: AtomicU64,
    /// A copy of the calendar's.
    date_offset_ms: AtomicI64,
}

impl std::fmt::Debug for ValueState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ValueState")
    }
}

impl ValueState {
    pub(super) fn new(log_time_ms: u64, date_offset_ms: i64) -> Self {
        let index = Arc::new(HashIndex::default());
        let table = Mutex::new(ValueTable::new(Arc::clone(&index)));
        let state =
            Self { index, table, log_time_ms: log_time_ms.into(), date_offset_ms: 0.into() };
        state.set_date_offset(date_offset_ms);
        state
    }

    pub(super) fn set_date_offset(&self, offset_ms: i64) {
        self.date_offset_ms.store(offset_ms, Ordering::Relaxed);
        self.table.lock().date_offset_ms = offset_ms;
    }

    /// The record of a value that has not expired by log time.
    #[inline]
    pub(crate) fn get(&self, key: &ValueKey) -> Option<ValueInfo> {
        // The time is read first. A later time could hide a record that was just given more time.
        let log_time_ms = self.log_time_ms.load(Ordering::Acquire);
        let record = self.index.get(key).filter(|record| record.expires_at_ms() > log_time_ms)?;
        Some(ValueInfo(record, self.date_offset_ms.load(Ordering::Relaxed)))
    }

    /// A command adds at most two records, so expired ones are freed faster than new ones arrive.
    pub(super) fn begin_entry(&self, now_ms: u64, commands: usize) {
        self.log_time_ms.store(now_ms, Ordering::Release);
        self.table.lock().remove_expired(now_ms, EXPIRED_VALUES_PER_ENTRY + 2 * commands);
    }
}

/// Finds a record by its name, without a lock. It is never iterated, so its random seed has no
/// effect on the replicated state.
///
/// A shard without values allocates nothing.
#[derive(Default)]
struct HashIndex(OnceLock<papaya::HashMap<ValueKey, (ValueRecord, usize), RandomState>>);

impl HashIndex {
    #[inline]
    fn get(&self, key: &ValueKey) -> Option<ValueRecord> {
        self.0.get()?.pin().get(key).map(|(record, _)| record.clone())
    }

    /// Where the record is in its bucket.
    fn slot_of(&self, key: &ValueKey) -> Option<usize> {
        self.0.get()?.pin().get(key).map(|(_, slot)| *slot)
    }

    /// Like [`Self::slot_of`], and also loads the start of each record into the cache.
    fn prefetch<'a>(
        &self,
        keys: impl Iterator<Item = &'a ValueKey>,
    ) -> SmallVec<[(&'a ValueKey, usize); PREFETCH_COMMANDS]> {
        let Some(map) = self.0.get().map(papaya::HashMap::pin) else { return SmallVec::new() };
        let found: SmallVec<[_; PREFETCH_COMMANDS]> =
            keys.filter_map(|key| Some((key, map.get(key)?))).collect();
        // If the loaded values were not used, the compiler would remove the loads.
        std::hint::black_box(found.iter().fold(0, |sum, (_, it)| sum ^ it.0.version()));
        found.iter().map(|(key, it)| (*key, it.1)).collect()
    }

    fn insert(&self, record: ValueRecord, slot: usize) {
        let map = self.0.get_or_init(|| {
            let collector = seize::Collector::new().batch_size(RETIRED_VALUES_MAX);
            papaya::HashMap::builder().hasher(RandomState::default()).collector(collector).build()
        });
        map.pin().insert(record.key(), (record, slot));
    }

    fn remove(&self, key: &ValueKey) {
        if let Some(map) = self.0.get() {
            map.pin().remove(key);
        }
    }
}

/// The values as of one entry, while `apply` continues. Beginning a snapshot copies nothing: the
/// table keeps a replaced record until the snapshot has visited its bucket.
#[derive(Debug)]
pub(crate) struct ValueSnapshot {
    state: Arc<ValueState>,
    number: u64,
}

impl ValueSnapshot {
    pub(crate) fn begin(state: &Arc<ValueState>) -> Self {
        let table = &mut *state.table.lock();
        let number = table.next_snapshot;
        table.next_snapshot += 1;
        table.snapshots.insert(number, vec![Vec::new(); table.buckets.len()]);
        Self { state: Arc::clone(state), number }
    }

    /// Yields each record once, in no defined order. A second call yields nothing.
    pub(crate) fn take_records(&self) -> impl Iterator<Item = ValueRecord> {
        std::iter::from_fn(|| self.take_last_bucket()).flatten()
    }

    fn take_last_bucket(&self) -> Option<Vec<ValueRecord>> {
        let table = &mut *self.state.table.lock();
        let unvisited = table.snapshots.get_mut(&self.number)?;
        let mut records = unvisited.pop()?;
        let current = table.buckets[unvisited.len()].slots();
        let unchanged = current.filter(|slot| slot.first_snapshot <= self.number);
        records.extend(unchanged.map(|slot| slot.record.clone()));
        Some(records)
    }
}

impl Drop for ValueSnapshot {
    fn drop(&mut self) {
        self.state.table.lock().snapshots.remove(&self.number);
    }
}
