//! The values as of one entry, while `apply` continues. Beginning a snapshot copies nothing: the table
//! keeps a replaced record until the snapshot has visited its bucket.

use std::sync::Arc;

use super::ValueState;
use crate::value::ValueRecord;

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
