//! The values as of one entry, while `apply` continues.
//!
//! Beginning a snapshot copies nothing. Each id is *settled* once: either the snapshot reads its
//! record, or the table hands the record over just before it changes.

use std::sync::Arc;

use super::{ScanDirection, ValueState, cells::RecordId};
use crate::{
    budget::{count_record, hurry_job},
    limits::{HOLE_BYTES_MIN, REPLACED_VALUES_DIVISOR, VALUE_PAGE_MAX},
    value::{NameRange, RecordBlock, ValueRecord},
};

/// The part of an open snapshot that the table keeps up to date.
#[derive(Default)]
pub(super) struct SnapshotProgress {
    /// A bit for each id that was in use or free when the snapshot began.
    settled: Vec<u64>,
    replaced: Vec<ValueRecord>,
    /// The memory of `replaced`.
    replaced_bytes: u64,
    /// True once the reader has asked that writers wait for it.
    slows_writers: bool,
}

impl SnapshotProgress {
    /// Returns false if the id was settled already.
    fn settle(&mut self, id: RecordId) -> bool {
        let Some(word) = self.settled.get_mut(id as usize / 64) else { return false };
        let bit = 1 << (id % 64);
        std::mem::replace(word, *word | bit) & bit == 0
    }

    /// True if writes replace records much faster than they leave. Then the values would soon be in
    /// memory twice.
    fn is_outrun(&self, value_bytes: u64) -> bool {
        let usual_bytes = value_bytes / REPLACED_VALUES_DIVISOR;
        self.replaced_bytes > HOLE_BYTES_MIN + usual_bytes + usual_bytes / 4
    }

    pub(super) fn note_change(&mut self, id: RecordId, old: Option<&RecordBlock>) {
        if self.settle(id)
            && let Some(old) = old
        {
            self.replaced_bytes += old.size().memory;
            self.replaced.push(ValueRecord::read(old));
        }
    }
}

#[derive(Debug)]
pub(crate) struct ValueSnapshot {
    state: Arc<ValueState>,
    number: usize,
}

impl ValueSnapshot {
    pub(crate) fn begin(state: &Arc<ValueState>) -> Self {
        let table = &mut *state.table.lock();
        let settled = vec![0; (table.next_id as usize).div_ceil(64)];
        let progress = SnapshotProgress { settled, ..SnapshotProgress::default() };
        let number = table.snapshots.insert(progress);
        Self { state: Arc::clone(state), number }
    }

    /// Only for a reader that goes on at the pace of the store's own disk.
    pub(crate) fn slow_writers_down(&self) {
        self.state.table.lock().snapshots[self.number].slows_writers = true;
    }

    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.state.table.lock().snapshots[self.number].replaced_bytes
    }

    /// Frees the replaced records. The snapshot then yields and keeps no further one.
    pub(crate) fn abandon(&self) {
        let progress = std::mem::take(&mut self.state.table.lock().snapshots[self.number]);
        // Its records are freed without the lock.
        drop(progress);
    }

    /// True if writers should wait for a snapshot of `state`.
    pub(crate) fn is_any_outrun(state: &ValueState) -> bool {
        let table = state.table.lock();
        let mut snapshots = table.snapshots.iter().map(|(_, progress)| progress);
        snapshots.any(|progress| progress.slows_writers && progress.is_outrun(table.size.memory))
    }

    /// Yields each record once, in a few runs that are each in the order of names. A second call yields
    /// nothing.
    pub(crate) fn take_records(&self) -> impl Iterator<Item = ValueRecord> {
        let mut rest = NameRange::all();
        let pages = std::iter::from_fn(move || self.take_page(&mut rest));
        let runs = pages.flat_map(|page| {
            let unchanged = page.into_iter().map(|(_, record)| record);
            // Replaced records leave early, so that a slow reader holds no second copy of the values.
            unchanged.chain(self.take_replaced(|memory| memory / REPLACED_VALUES_DIVISOR))
        });
        let rest = std::iter::once_with(|| self.take_replaced(|_| 0)).flatten();
        runs.chain(rest).inspect(|_| count_record())
    }

    /// Takes the replaced records, unless they have less than `bytes_min` of the table's memory.
    fn take_replaced(&self, bytes_min: impl FnOnce(u64) -> u64) -> Vec<ValueRecord> {
        let mut table = self.state.table.lock();
        let bytes_min = bytes_min(table.size.memory);
        let value_bytes = table.size.memory;
        let progress = &mut table.snapshots[self.number];
        if progress.is_outrun(value_bytes) {
            hurry_job();
        }
        if progress.replaced_bytes < bytes_min {
            return Vec::new();
        }
        progress.replaced_bytes = 0;
        let mut records = std::mem::take(&mut progress.replaced);
        drop(table);
        records.sort_unstable_by(compare_names);
        records
    }

    fn take_page(&self, rest: &mut NameRange) -> Option<Vec<(RecordId, ValueRecord)>> {
        let mut page = Vec::with_capacity(VALUE_PAGE_MAX);
        self.state.index.visit(rest, ScanDirection::Forward, VALUE_PAGE_MAX, |id, block| {
            page.push((id, ValueRecord::read(block)));
        });
        rest.start_after(page.last()?.1.name());
        // An id that is not settled now has not changed since the snapshot began.
        let progress = &mut self.state.table.lock().snapshots[self.number];
        page.retain(|(id, _)| progress.settle(*id));
        Some(page)
    }
}

impl Drop for ValueSnapshot {
    fn drop(&mut self) {
        let progress = self.state.table.lock().snapshots.remove(self.number);
        // Its records are freed without the lock.
        drop(progress);
    }
}

/// The order of names, for a long sort that may pause.
pub(super) fn compare_names(one: &ValueRecord, other: &ValueRecord) -> std::cmp::Ordering {
    count_record();
    one.name().cmp(other.name())
}
