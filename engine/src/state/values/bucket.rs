//! Records in the order of their names. A name keeps its slot, so replacing a record needs no search.

use std::{collections::BTreeMap, ops::Bound};

use slab::Slab;

use crate::value::{ValueKey, ValueRecord};

pub(super) struct ValueSlot {
    pub(super) record: ValueRecord,
    /// The number of the first snapshot that began after the record was written.
    pub(super) first_snapshot: u64,
}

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
