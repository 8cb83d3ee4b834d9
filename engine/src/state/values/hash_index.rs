//! Finds a record by its name, without a lock. It is never iterated, so its random seed has no effect on
//! the replicated state.

use std::sync::OnceLock;

use foldhash::fast::RandomState;

use crate::{
    limits::RETIRED_VALUES_MAX,
    value::{ValueKey, ValueRecord},
};

/// A shard without values allocates nothing.
#[derive(Default)]
pub(super) struct HashIndex(OnceLock<papaya::HashMap<ValueKey, (ValueRecord, usize), RandomState>>);

impl HashIndex {
    #[inline]
    pub(super) fn get(&self, key: &ValueKey) -> Option<ValueRecord> {
        self.0.get()?.pin().get(key).map(|(record, _)| record.clone())
    }

    /// Where the record is in its bucket.
    pub(super) fn slot_of(&self, key: &ValueKey) -> Option<usize> {
        self.0.get()?.pin().get(key).map(|(_, slot)| *slot)
    }

    pub(super) fn insert(&self, record: ValueRecord, slot: usize) {
        let map = self.0.get_or_init(|| {
            let collector = seize::Collector::new().batch_size(RETIRED_VALUES_MAX);
            papaya::HashMap::builder().hasher(RandomState::default()).collector(collector).build()
        });
        map.pin().insert(record.key(), (record, slot));
    }

    pub(super) fn remove(&self, key: &ValueKey) {
        if let Some(map) = self.0.get() {
            map.pin().remove(key);
        }
    }
}
