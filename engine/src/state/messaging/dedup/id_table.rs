//! A hash table from message ids to their ordinals.
//!
//! A slot is one 64-bit word: 32 bits of the hash (the *tag*) and the lower 32 bits of the ordinal.
//! A free slot is 0. Most message ids are new, so nearly every look-up finds nothing. Such a
//! look-up usually reads one cache line.
//!
//! Collisions are resolved by linear probing, beginning at the slot that the tag selects. A removal
//! moves later slots back, so the table needs no tombstones. Different ids may have the same tag,
//! so the caller compares the whole id.

use crate::os::prefetch::prefetch;

/// Number of slots of the smallest table.
const SLOTS_MIN: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct IdTable {
    /// The length is a power of two of at most 2^32, or 0.
    slots: Box<[u64]>,
    /// Number of occupied slots.
    len: usize,
}

/// Derives the tag, which fills the upper 32 bits of a slot. A tag is never 0, so an occupied slot
/// never looks free.
fn tag_of(hash: u64) -> u64 {
    (hash >> 32) | 1
}

impl IdTable {
    /// The slot at which the search for a tag begins. Uses the upper bits of the tag.
    fn home_of(&self, tag: u64) -> usize {
        let bits = self.slots.len().trailing_zeros();
        usize::try_from(tag >> (32 - bits.min(32))).unwrap_or(0)
    }

    fn next_index(&self, index: usize) -> usize {
        (index + 1) & (self.slots.len() - 1)
    }

    /// Yields `(slot index, ordinal)` for each slot whose tag matches `hash`.
    fn find_candidates(&self, hash: u64) -> impl Iterator<Item = (usize, u64)> {
        let tag = tag_of(hash);
        let mut index = self.home_of(tag);
        std::iter::from_fn(move || {
            loop {
                let slot = *self.slots.get(index)?;
                if slot == 0 {
                    return None;
                }
                let candidate = (index, slot & u64::from(u32::MAX));
                index = self.next_index(index);
                if slot >> 32 == tag {
                    return Some(candidate);
                }
            }
        })
    }

    /// Returns the first ordinal with the tag of `hash` for which `is_match` returns true.
    pub(crate) fn find(&self, hash: u64, is_match: impl Fn(u32) -> bool) -> Option<u32> {
        let mut ordinals = self.find_candidates(hash).map(|(_, ordinal)| ordinal as u32);
        ordinals.find(|ordinal| is_match(*ordinal))
    }

    /// Prefetches the slot at which a look-up begins.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        let home = self.slots.as_ptr().wrapping_add(self.home_of(tag_of(hash)));
        prefetch(home);
        // A search may continue in the next cache line.
        prefetch(home.wrapping_add(3));
    }

    pub(crate) fn insert(&mut self, hash: u64, ordinal: u32) {
        // At least a quarter of the slots stays free, which keeps searches short.
        if (self.len + 1) * 4 > self.slots.len() * 3 {
            self.resize((self.slots.len() * 2).max(SLOTS_MIN));
        }
        self.insert_slot(tag_of(hash) << 32 | u64::from(ordinal));
        self.len += 1;
    }

    fn insert_slot(&mut self, slot: u64) {
        let mut index = self.home_of(slot >> 32);
        while self.slots[index] != 0 {
            index = self.next_index(index);
        }
        self.slots[index] = slot;
    }

    fn resize(&mut self, len: usize) {
        let old = std::mem::replace(&mut self.slots, vec![0; len].into());
        old.iter().filter(|slot| **slot != 0).for_each(|slot| self.insert_slot(*slot));
    }

    /// Removes the entry that was inserted with this `hash` and `ordinal`.
    pub(crate) fn remove(&mut self, hash: u64, ordinal: u32) {
        let is_match = |(_, candidate): &(usize, u64)| *candidate == u64::from(ordinal);
        let Some((mut hole, _)) = self.find_candidates(hash).find(is_match) else { return };
        let mut index = self.next_index(hole);
        while self.slots[index] != 0 {
            // An entry must not move in front of its home slot, where every search for the entry
            // begins.
            let home = self.home_of(self.slots[index] >> 32);
            let mask = self.slots.len() - 1;
            if (index.wrapping_sub(home) & mask) >= (index.wrapping_sub(hole) & mask) {
                self.slots[hole] = self.slots[index];
                hole = index;
            }
            index = self.next_index(index);
        }
        self.slots[hole] = 0;
        self.len -= 1;
        if self.slots.len() > SLOTS_MIN && self.len * 16 < self.slots.len() {
            self.resize(self.slots.len() / 4);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Uses only a few distinct hashes, so that probe sequences are long and wrap around the
        /// end of the table.
        #[test]
        fn finds_exactly_what_was_inserted(
            steps in proptest::collection::vec((0_u64..40, any::<bool>()), 0..200),
        ) {
            let mut table = IdTable::default();
            let mut model = BTreeSet::new();
            for (ordinal, (bits, removes)) in steps.into_iter().enumerate() {
                let hash = (bits * 0x0600_0000) << 32;
                if removes {
                    if let Some((hash, ordinal)) = model.pop_first() {
                        table.remove(hash, ordinal);
                    }
                } else {
                    table.insert(hash, ordinal as u32);
                    model.insert((hash, ordinal as u32));
                }
                prop_assert_eq!(table.len, model.len());
                for (hash, ordinal) in model.iter().filter(|(_, o)| *o as usize % 32 == ordinal % 32) {
                    prop_assert_eq!(table.find(*hash, |o| o == *ordinal), Some(*ordinal));
                }
                prop_assert_eq!(table.find(hash, |o| !model.contains(&(hash, o))), None);
            }
        }
    }
}
