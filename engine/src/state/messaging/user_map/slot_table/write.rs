//! Changes of a slot table. The caller holds the bucket's lock.

use std::sync::atomic::Ordering::Relaxed;

use super::{BLOCK_NUMBERS_START, OVERFLOW_BIT, SlotPosition, SlotTable, TableLayout};
use crate::state::{
    messaging::user_map::slot::{
        SLOT_WORDS, SlotKey, SlotWords, load_words, sort_hash_of, store_words,
    },
    seqlock,
};

/// A table grows by `slots / GROWTH_DIVISOR` slots at a time.
const GROWTH_DIVISOR: usize = 12;
/// Greatest distance of a new slot from its home. It bounds every search, even if clients choose
/// names whose hashes are close together.
const DISTANCE_MAX: usize = 64;
/// Maximum number of times that a table grows to insert one user.
const GROWTHS_MAX: usize = 4;

/// The table cannot hold another user, or there is no memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state::messaging::user_map) struct TableFull;

fn with_room_to_grow(occupied: usize) -> usize {
    occupied + occupied / 5 + 1
}

impl SlotTable<'_> {
    pub(in crate::state::messaging::user_map) fn set_has_overflow(self, has_overflow: bool) {
        if has_overflow != self.has_overflow() {
            let word = self.layout().pack() | if has_overflow { OVERFLOW_BIT } else { 0 };
            seqlock::write(self.version(), || self.head[1].store(word, Relaxed));
        }
    }

    /// Overwrites the slot with this key.
    pub(in crate::state::messaging::user_map) fn replace(
        self,
        key: &SlotKey,
        values: [u64; SLOT_WORDS],
    ) {
        let Some(words) = self.find_for_reader(key).first() else { return };
        seqlock::write(self.version(), || store_words(words, values));
    }

    /// Grows the table, if it has no room for `occupied` slots of this many `users`.
    pub(in crate::state::messaging::user_map) fn reserve(self, occupied: usize, users: usize) {
        // Slots that share a home push others further from theirs, so they get extra room.
        let occupied = occupied + occupied.saturating_sub(users) / 2;
        let layout = self.layout();
        if !layout.has_room_for(occupied) {
            let grown = layout.slots() + layout.slots() / GROWTH_DIVISOR;
            // If this fails, `insert` tries again and reports it.
            let _ = self.resize(grown.max(with_room_to_grow(occupied)));
        }
    }

    /// Inserts a user who is not in the table. `occupied` is the number of occupied slots.
    pub(in crate::state::messaging::user_map) fn insert(
        self,
        key: &SlotKey,
        values: [u64; SLOT_WORDS],
        occupied: usize,
    ) -> Result<(), TableFull> {
        for _ in 0..GROWTHS_MAX {
            let layout = self.layout();
            if layout.has_room_for(occupied + 1) && self.try_insert(key, values) {
                return Ok(());
            }
            let slots = layout.slots();
            // In a half empty table the insertion fails only because hashes are close together. A
            // larger table would not help.
            if occupied * 2 < slots {
                return Err(TableFull);
            }
            self.resize(slots + (slots / GROWTH_DIVISOR).max(1))?;
        }
        Err(TableFull)
    }

    /// Inserts a user in sort order, shifting later slots up by one as far as the next free slot.
    /// Returns false if no free slot follows, or if the user would be more than `DISTANCE_MAX` from
    /// home.
    fn try_insert(self, key: &SlotKey, values: [u64; SLOT_WORDS]) -> bool {
        let layout = self.layout();
        let SlotPosition::Vacant(index) = self.find(key) else { return false };
        if index - layout.home_of(key.sort_hash()) > DISTANCE_MAX {
            return false;
        }
        let is_free = |words: &SlotWords| words[0].load(Relaxed) == 0;
        let Some(shifted) = self.slots_from(layout, index).position(is_free) else { return false };
        seqlock::write(self.version(), || {
            let mut carried = values;
            for words in self.slots_from(layout, index).take(shifted + 1) {
                store_words(words, std::mem::replace(&mut carried, load_words(words)));
            }
        });
        true
    }

    fn copy_slot(self, layout: TableLayout, from: usize, to: usize) {
        if let (Some(from), Some(to)) = (self.slot_in(layout, from), self.slot_in(layout, to)) {
            store_words(to, load_words(from));
        }
    }

    /// Frees a slot. Shifts the following users back by one, and stops at a free slot or at a user
    /// who is already in their home slot. `occupied` is the number of slots that remain occupied. A
    /// table that is less than a quarter full shrinks.
    pub(in crate::state::messaging::user_map) fn remove(self, index: usize, occupied: usize) {
        let layout = self.layout();
        let mut end = index + 1;
        while let Some(words) = self.slot_in(layout, end) {
            let first = words[0].load(Relaxed);
            if first == 0 || layout.home_of(sort_hash_of(first)) == end {
                break;
            }
            end += 1;
        }
        seqlock::write(self.version(), || {
            (index + 1..end).for_each(|from| self.copy_slot(layout, from, from - 1));
            if let Some(words) = self.slot_in(layout, end - 1) {
                store_words(words, [0; SLOT_WORDS]);
            }
        });
        if occupied == 0 || (layout.blocks > 1 && occupied * 4 < layout.slots()) {
            // If the resize fails, the table only keeps more memory than it needs.
            let _ = self.resize(occupied * 3 / 2);
        }
    }

    fn resize(self, slots: usize) -> Result<(), TableFull> {
        let layout = TableLayout::with_slots(slots).ok_or(TableFull)?;
        self.rebuild(layout, self.occupied_slots().map(|(_, words)| load_words(words)))
    }

    /// Fills an empty table with sorted slots, and leaves room to grow.
    pub(in crate::state::messaging::user_map) fn fill(
        self,
        slots: &[[u64; SLOT_WORDS]],
    ) -> Result<(), TableFull> {
        let layout = TableLayout::with_slots(with_room_to_grow(slots.len())).ok_or(TableFull)?;
        self.rebuild(layout, slots.iter().copied())
    }

    /// Replaces the blocks of the table by new blocks that contain these sorted slots.
    fn rebuild(
        self,
        layout: TableLayout,
        slots: impl Iterator<Item = [u64; SLOT_WORDS]>,
    ) -> Result<(), TableFull> {
        let old_layout = self.layout();
        let mut blocks = Vec::with_capacity(layout.blocks);
        for _ in 0..layout.blocks {
            blocks.extend(self.arena.take(layout.block_size));
        }
        if blocks.len() < layout.blocks || !self.write_blocks(layout, &blocks, slots) {
            blocks.into_iter().for_each(|block| self.arena.free_block(layout.block_size, block));
            return Err(TableFull);
        }
        let old_blocks: Vec<u32> =
            (0..old_layout.blocks).filter_map(|block| self.block_number(block)).collect();
        let overflow = self.head[1].load(Relaxed) & OVERFLOW_BIT;
        seqlock::write(self.version(), || {
            self.head[1].store(layout.pack() | overflow, Relaxed);
            for (word, pair) in self.head[BLOCK_NUMBERS_START..].iter().zip(blocks.chunks(2)) {
                let second = pair.get(1).copied().unwrap_or(0);
                word.store(u64::from(pair[0]) | u64::from(second) << 32, Relaxed);
            }
        });
        old_blocks
            .into_iter()
            .for_each(|block| self.arena.free_block(old_layout.block_size, block));
        Ok(())
    }

    /// Writes each slot into the new blocks: at its home, or at the first free place after the
    /// home. The remaining places are filled with zeros. Returns false if the slots run past the
    /// end of the table, because too many hashes are close together.
    fn write_blocks(
        self,
        layout: TableLayout,
        blocks: &[u32],
        slots: impl Iterator<Item = [u64; SLOT_WORDS]>,
    ) -> bool {
        let slots_of_block = |block: &u32| {
            let (slots, _) = self.arena.words_from(*block).unwrap_or_default().as_chunks();
            slots.iter().take(layout.block_size.slots())
        };
        let mut places = blocks.iter().flat_map(slots_of_block).enumerate();
        for values in slots {
            let home = layout.home_of(sort_hash_of(values[0]));
            loop {
                let Some((index, words)) = places.next() else { return false };
                if index >= home {
                    store_words(words, values);
                    break;
                }
                store_words(words, [0; SLOT_WORDS]);
            }
        }
        places.for_each(|(_, words)| store_words(words, [0; SLOT_WORDS]));
        true
    }
}
