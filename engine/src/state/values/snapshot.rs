//! The values as of one entry, while `apply` continues.
//!
//! Beginning a snapshot copies nothing. Each id is *settled* once: either the snapshot reads its
//! record, or the table hands the record over just before it changes.

use std::sync::Arc;

use super::{ScanDirection, ValueState, cells::RecordId};
use crate::{
    limits::VALUE_PAGE_MAX,
    value::{NameRange, RecordBlock, ValueRecord},
};

/// The part of an open snapshot that the table keeps up to date.
pub(super) struct SnapshotProgress {
    /// A bit for each id that was in use or free when the snapshot began.
    settled: Vec<u64>,
    replaced: Vec<ValueRecord>,
}

impl SnapshotProgress {
    /// Returns false if the id was settled already.
    fn settle(&mut self, id: RecordId) -> bool {
        let Some(word) = self.settled.get_mut(id as usize / 64) else { return false };
        let bit = 1 << (id % 64);
        std::mem::replace(word, *word | bit) & bit == 0
    }

    pub(super) fn note_change(&mut self, id: RecordId, old: Option<&RecordBlock>) {
        if self.settle(id) {
            self.replaced.extend(old.map(ValueRecord::read));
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
        let number = table.snapshots.insert(SnapshotProgress { settled, replaced: Vec::new() });
        Self { state: Arc::clone(state), number }
    }

    /// Yields each record once, in two runs that are each in the order of names. A second call yields
    /// nothing.
    pub(crate) fn take_records(&self) -> impl Iterator<Item = ValueRecord> {
        let mut rest = NameRange::all();
        let unchanged = std::iter::from_fn(move || self.take_page(&mut rest)).flatten();
        let replaced = std::iter::once_with(|| {
            let mut records =
                std::mem::take(&mut self.state.table.lock().snapshots[self.number].replaced);
            records.sort_unstable_by(|one, other| one.name().cmp(other.name()));
            records
        });
        unchanged.map(|(_, record)| record).chain(replaced.flatten())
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
