//! The values of a shard (ADR 0052).
//!
//! ```text
//!   get ─────────── no lock ──▶ hash index ──────────────────────────┐
//!   apply, scans ── one lock ─▶ table: buckets in order of names, ───┴──▶ records, which never change
//!                                      queue in order of expiry
//! ```
//! A write replaces a whole record in all three. An expired record is hidden at once, and each log
//! entry frees a bounded number of them.

mod bucket;
mod hash_index;
mod scan;
mod snapshot;
mod table;
mod watchers;
mod write;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

pub use scan::ValuePage;
pub(crate) use snapshot::ValueSnapshot;
pub use watchers::ValueSubscription;
pub use write::parse_integer;

use self::{hash_index::HashIndex, table::ValueTable};
use crate::{
    limits::EXPIRED_VALUES_PER_ENTRY,
    value::{ValueKey, ValueRecord},
};

pub(crate) struct ValueState {
    index: Arc<HashIndex>,
    /// Held for one command, one page or one bucket.
    pub(crate) table: Mutex<ValueTable>,
    /// A copy of the header's, which readers get without a lock.
    log_time_ms: AtomicU64,
}

impl std::fmt::Debug for ValueState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ValueState")
    }
}

impl ValueState {
    pub(super) fn new(log_time_ms: u64) -> Self {
        let index = Arc::new(HashIndex::default());
        let table = Mutex::new(ValueTable::new(Arc::clone(&index)));
        Self { index, table, log_time_ms: log_time_ms.into() }
    }

    /// The record of a value that has not expired by log time.
    #[inline]
    pub(crate) fn get(&self, key: &ValueKey) -> Option<ValueRecord> {
        // The time is read first. A later time could hide a record that was just given more time.
        let log_time_ms = self.log_time_ms.load(Ordering::Acquire);
        self.index.get(key).filter(|record| record.expires_at_ms() > log_time_ms)
    }

    /// A command adds at most two records, so expired ones are freed faster than new ones arrive.
    pub(super) fn begin_entry(&self, now_ms: u64, commands: usize) {
        self.log_time_ms.store(now_ms, Ordering::Release);
        self.table.lock().remove_expired(now_ms, EXPIRED_VALUES_PER_ENTRY + 2 * commands);
    }
}
