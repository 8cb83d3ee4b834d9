//! The hash table of one bucket: sorted slots with gaps, in blocks that need not be adjacent.
//!
//! ```text
//!   head      version │ layout and overflow flag │ block numbers, two in a word
//!                                                        │
//!   slots     ░ a b c ░ ░ d e │ f g ░ h ░ i j k │ …  ◀───┘   sorted by hash; ░ free
//! ```
//! The *home* of a user is the slot that the sort hash selects. The user is in that slot, or in a
//! later slot if the home is occupied by another user. There is no free slot between the home and
//! the user (linear probing). Because the slots are sorted, the search for a missing user ends at
//! the first higher hash, and growing the table is one sequential copy.
//!
//! The table grows by a twelfth at a time, so it is between four fifths and seven eighths full,
//! and less if users have several slots. To grow, it is rebuilt in new blocks. Then its *head*,
//! which lists the blocks, is changed. Until the head changes, readers use the old blocks.
//!
//! Only the holder of the bucket's lock changes the table. Readers without the lock check the
//! version (see `seqlock`).

mod layout;
mod write;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use self::layout::{BLOCK_NUMBERS_START, TableLayout};
use super::{
    arena::{Arena, BlockSize, LARGE_BLOCK_SLOTS, SMALL_BLOCK_SLOTS},
    slot::{
        DeviceSlot, HASH_AND_LENGTH_MASK, SLOT_WORDS, SlotKey, SlotWords, load_words, sort_hash_of,
    },
};

pub(super) use layout::HEAD_WORDS;

/// Number of slots that a reader compares without a branch.
const WINDOW_SLOTS: usize = 6;
const CACHE_LINE_WORDS: usize = 8;

/// The flag in the layout word that is set if some users of the bucket do not fit a slot.
const OVERFLOW_BIT: u64 = 1 << 9;

/// The result of a search for a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotPosition {
    /// The user is in this slot.
    Occupied(usize),
    /// The user is missing, and would have to be inserted at this slot.
    Vacant(usize),
}

/// Access to the table of one bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotTable<'a> {
    pub(super) head: &'a [AtomicU64; HEAD_WORDS],
    pub(super) arena: &'a Arena,
}

impl<'a> SlotTable<'a> {
    #[inline]
    pub(super) fn version(self) -> &'a AtomicU64 {
        &self.head[0]
    }

    #[inline]
    fn layout(self) -> TableLayout {
        TableLayout::unpack(self.head[1].load(Relaxed))
    }

    /// Whether some users of the bucket do not fit a slot.
    #[inline]
    pub(super) fn has_overflow(self) -> bool {
        self.head[1].load(Relaxed) & OVERFLOW_BIT != 0
    }

    /// Translates the index of a block in this table to its block number in the arena.
    #[inline]
    fn block_number(self, block: usize) -> Option<u32> {
        let word = self.head.get(BLOCK_NUMBERS_START + block / 2)?.load(Relaxed);
        Some((word >> (32 * (block % 2))) as u32)
    }

    /// The words from the beginning of a slot to the end of its block.
    #[inline]
    fn words_from(self, layout: TableLayout, index: usize) -> Option<&'a [AtomicU64]> {
        // With constant divisors the compiler replaces the divisions by shifts.
        let (block, index, slots) = match layout.block_size {
            BlockSize::Small => {
                (index / SMALL_BLOCK_SLOTS, index % SMALL_BLOCK_SLOTS, SMALL_BLOCK_SLOTS)
            }
            BlockSize::Large => {
                (index / LARGE_BLOCK_SLOTS, index % LARGE_BLOCK_SLOTS, LARGE_BLOCK_SLOTS)
            }
        };
        let words = self.arena.words_from(self.block_number(block)?)?;
        words.get(index * SLOT_WORDS..slots * SLOT_WORDS)
    }

    #[inline]
    fn slot_in(self, layout: TableLayout, index: usize) -> Option<&'a SlotWords> {
        if index >= layout.slots() {
            return None;
        }
        self.words_from(layout, index)?.first_chunk()
    }

    #[cfg(test)]
    fn slot(self, index: usize) -> Option<&'a SlotWords> {
        self.slot_in(self.layout(), index)
    }

    /// The slots from `index` to the end of the table. Looks up each block only once.
    fn slots_from(self, layout: TableLayout, index: usize) -> impl Iterator<Item = &'a SlotWords> {
        let mut next = index;
        let rest_of_block = move || {
            let words = self.words_from(layout, next).filter(|_| next < layout.slots())?;
            let (slots, _) = words.as_chunks::<SLOT_WORDS>();
            next += slots.len();
            Some(slots)
        };
        std::iter::from_fn(rest_of_block).flatten()
    }

    /// All occupied slots with their indexes, in order.
    pub(super) fn occupied_slots(self) -> impl Iterator<Item = (usize, &'a SlotWords)> {
        let slots = self.slots_from(self.layout(), 0).enumerate();
        slots.filter(|(_, words)| words[0].load(Relaxed) != 0)
    }

    /// Prefetches the memory that a search for this key accesses first. The returned value has no
    /// meaning.
    #[inline]
    pub(super) fn prefetch(self, key: &SlotKey) -> u64 {
        let layout = self.layout();
        let words = self.words_from(layout, layout.home_of(key.sort_hash())).unwrap_or_default();
        let window = words.iter().take(WINDOW_SLOTS * SLOT_WORDS).step_by(CACHE_LINE_WORDS);
        window.fold(0, |sum, word| sum ^ word.load(Relaxed))
    }

    /// Returns the slot with this key and the rest of its block, or nothing. Without the bucket's
    /// lock, the result is valid only if the version has not changed.
    ///
    /// Nearly every user is within a few slots after its home. So these slots are compared first,
    /// without a branch. With no branch to mispredict, the processor can begin a batch's next
    /// look-up while the current one still waits for memory.
    #[inline(always)]
    pub(super) fn find_for_reader(self, key: &SlotKey) -> &'a [SlotWords] {
        let layout = self.layout();
        let home = layout.home_of(key.sort_hash());
        if let Some(words) = self.words_from(layout, home)
            && let Some(window) = words.first_chunk::<{ WINDOW_SLOTS * SLOT_WORDS }>()
        {
            // Counts the slots with a lower sort hash. Subtracting 1 turns the word of a free slot,
            // 0, into the highest value, so that it is not counted.
            let lowest = u64::from(key.sort_hash()) << u32::BITS;
            let mut lower = 0;
            for index in 0..WINDOW_SLOTS {
                let first = window[index * SLOT_WORDS].load(Relaxed);
                lower += usize::from(first.wrapping_sub(1) < lowest);
            }
            let (slots, _) = words[lower * SLOT_WORDS..].as_chunks();
            if slots.first().is_some_and(|slot| is_slot_of(slot, key)) {
                return slots;
            }
        }
        self.find_beyond_window(*key)
    }

    /// Handles the rare cases: the user is beyond the first `WINDOW_SLOTS` slots, in the next
    /// block, or missing.
    #[inline(never)]
    fn find_beyond_window(self, key: SlotKey) -> &'a [SlotWords] {
        let SlotPosition::Occupied(index) = self.find(&key) else { return &[] };
        self.words_from(self.layout(), index).unwrap_or_default().as_chunks().0
    }

    pub(super) fn find(self, key: &SlotKey) -> SlotPosition {
        let layout = self.layout();
        let mut index = layout.home_of(key.sort_hash());
        while let Some(words) = self.slot_in(layout, index) {
            let first = words[0].load(Relaxed);
            if first == 0 || sort_hash_of(first) > key.sort_hash() {
                break;
            }
            if is_slot_of(words, key) {
                return SlotPosition::Occupied(index);
            }
            index += 1;
        }
        SlotPosition::Vacant(index)
    }

    /// Whether the slots are sorted, without a free slot between a user and its home.
    #[cfg(test)]
    pub(super) fn is_consistent(self) -> bool {
        let layout = self.layout();
        let is_occupied = |index| self.slot(index).is_some_and(|words| words[0].load(Relaxed) != 0);
        let users: Vec<(usize, u32)> = self
            .occupied_slots()
            .map(|(index, words)| (index, sort_hash_of(words[0].load(Relaxed))))
            .collect();
        users.is_sorted_by_key(|(_, sort_hash)| *sort_hash)
            && users.iter().all(|(index, sort_hash)| {
                let home = layout.home_of(*sort_hash);
                home <= *index && (home..=*index).all(is_occupied)
            })
    }
}

#[inline]
fn is_slot_of(words: &SlotWords, key: &SlotKey) -> bool {
    (words[0].load(Relaxed) ^ key.hash_and_length) & HASH_AND_LENGTH_MASK == 0
        && (words[1].load(Relaxed) ^ key.name[0]) | (words[2].load(Relaxed) ^ key.name[1]) == 0
}

/// Walks over the slots of one user. Their sort hashes are consecutive, so they are nearly always
/// neighbours, and only the first needs a search.
struct SlotsOfUser<'a> {
    table: SlotTable<'a>,
    key: SlotKey,
    /// Begins with the slot of `key`. Empty after the user's last slot.
    slots: &'a [SlotWords],
}

impl SlotTable<'_> {
    /// The slots of a user, by rank. Without the lock, they are valid only if the version has not
    /// changed.
    #[inline(always)]
    pub(in crate::state::messaging::user_map) fn slots_of(
        self,
        key: &SlotKey,
    ) -> impl Iterator<Item = DeviceSlot> {
        SlotsOfUser { table: self, key: *key, slots: self.find_for_reader(key) }
    }
}

impl Iterator for SlotsOfUser<'_> {
    type Item = DeviceSlot;

    #[inline(always)]
    fn next(&mut self) -> Option<DeviceSlot> {
        let (words, following) = std::mem::take(&mut self.slots).split_first()?;
        let slot = DeviceSlot::unpack(load_words(words));
        if slot.has_next {
            let key = self.key.at_rank(1);
            let is_neighbour = following.first().is_some_and(|next| is_slot_of(next, &key));
            self.slots = if is_neighbour { following } else { self.table.find_beyond_window(key) };
            self.key = key;
        }
        Some(slot)
    }
}
