//! The hash table of one bucket. It leads from a keyed hash to the addresses of hot records.
//!
//! ```text
//!   entry   tag 28: the top bits of the hash │ address 36          a free entry is 0
//! ```
//! The tag selects the *home* of an entry, so a table grows without reading a record. Collisions are
//! resolved by linear probing. A removal moves later entries back, so there are no tombstones.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::arena::ADDRESS_BITS;
use crate::{os::prefetch::prefetch, state::seqlock::AtomicWord};

const ADDRESS_MASK: u64 = (1 << ADDRESS_BITS) - 1;
const ENTRIES_MIN: usize = 8;

/// The size of a table for `users`. A fifth stays free, which keeps searches short.
pub(super) fn entries_for(users: usize) -> usize {
    (users * 5).div_ceil(4).next_power_of_two().max(ENTRIES_MIN)
}

/// The entries of a table. Their number is 0 or a power of two.
#[derive(Debug)]
pub(super) struct RecordIndex<'a, W = AtomicU64>(pub(super) &'a [W]);

impl<W: AtomicWord> RecordIndex<'_, W> {
    #[inline(always)]
    fn wrap(&self, position: usize) -> usize {
        position & self.0.len().wrapping_sub(1)
    }

    #[inline(always)]
    fn home(&self, hash: u64) -> usize {
        self.wrap((hash >> ADDRESS_BITS) as usize)
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, hash: u64) {
        let home = self.0.as_ptr().wrapping_add(self.home(hash));
        prefetch(home);
        // A search may continue in the next cache line.
        prefetch(home.wrapping_add(2));
    }

    /// The addresses that have the tag of `hash`. The search ends even if a writer has filled the
    /// table's memory with other data.
    #[inline(always)]
    pub(super) fn candidates(&self, hash: u64) -> impl Iterator<Item = u64> {
        let home = self.home(hash);
        let positions = home..home + self.0.len();
        let entries = positions.map(|position| self.0[self.wrap(position)].load(Relaxed));
        let occupied = entries.take_while(|entry| *entry != 0);
        occupied.filter(move |entry| entry ^ hash <= ADDRESS_MASK).map(|entry| entry & ADDRESS_MASK)
    }

    /// The first position from the home of `hash` on that holds `address`; a free one for address 0.
    #[inline]
    fn position_of(&self, hash: u64, address: u64) -> usize {
        let mut position = self.home(hash);
        while self.0[position].load(Relaxed) & ADDRESS_MASK != address {
            position = self.wrap(position + 1);
        }
        position
    }

    /// Adds an entry. The table must have room.
    #[inline]
    pub(super) fn insert(&self, hash: u64, address: u64) {
        self.replace(hash, 0, address);
    }

    /// Adds the address that `create` returns, in one search. Returns false instead if `is_match` accepts
    /// an address with the tag of `hash`. The table must have room.
    #[inline(always)]
    pub(super) fn insert_if_absent(
        &self,
        hash: u64,
        is_match: impl Fn(u64) -> bool,
        create: impl FnOnce() -> u64,
    ) -> bool {
        let mut position = self.home(hash);
        while let entry @ 1.. = self.0[position].load(Relaxed) {
            if entry ^ hash <= ADDRESS_MASK && is_match(entry & ADDRESS_MASK) {
                return false;
            }
            position = self.wrap(position + 1);
        }
        self.0[position].store(hash & !ADDRESS_MASK | create(), Relaxed);
        true
    }

    /// Changes the address of an existing entry.
    #[inline]
    pub(super) fn replace(&self, hash: u64, old: u64, new: u64) {
        self.0[self.position_of(hash, old)].store(hash & !ADDRESS_MASK | new, Relaxed);
    }

    /// Removes an existing entry.
    pub(super) fn remove(&self, hash: u64, address: u64) {
        let mut hole = self.position_of(hash, address);
        let mut position = hole;
        loop {
            position = self.wrap(position + 1);
            let entry = self.0[position].load(Relaxed);
            if entry == 0 {
                return self.0[hole].store(0, Relaxed);
            }
            // An entry must not move in front of its home, where every search for it begins.
            let from_home = self.wrap(position.wrapping_sub(self.home(entry)));
            if from_home >= self.wrap(position.wrapping_sub(hole)) {
                self.0[hole].store(entry, Relaxed);
                hole = position;
            }
        }
    }

    /// All entries, in no defined order.
    pub(super) fn entries(&self) -> Vec<RecordEntry> {
        let mut entries = vec![RecordEntry(0); self.0.len()];
        let mut count = 0;
        // Free entries lie at random, so a branch here would often be mispredicted.
        for word in self.0 {
            let entry = word.load(Relaxed);
            entries[count] = RecordEntry(entry);
            count += usize::from(entry != 0);
        }
        entries.truncate(count);
        entries
    }
}

/// A copy of an occupied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordEntry(u64);

impl RecordEntry {
    pub(super) fn new(hash: u64, address: u64) -> Self {
        Self(hash & !ADDRESS_MASK | address)
    }

    /// The top bits of the hash, which are all that a table uses.
    pub(super) fn hash(self) -> u64 {
        self.0 & !ADDRESS_MASK
    }

    pub(super) fn address(self) -> u64 {
        self.0 & ADDRESS_MASK
    }
}
