//! The layout of a slot table: the number and size of its blocks, and the home slot of each hash.

use crate::state::messaging::user_map::{
    arena::{BlockSize, LARGE_BLOCK_SLOTS, SMALL_BLOCK_SLOTS},
    slot::{SIDE_INDEX_MAX, USER_SLOTS_MAX},
};

/// Size of a table's head in words. The head holds the version, the layout and the block numbers.
pub(in crate::state::messaging::user_map) const HEAD_WORDS: usize = 64;
/// Index of the first head word that holds block numbers, packed two per word.
pub(super) const BLOCK_NUMBERS_START: usize = 2;
const BLOCKS_MAX: usize = (HEAD_WORDS - BLOCK_NUMBERS_START) * 2;
/// A table that would need more small blocks than this uses large blocks.
const SMALL_BLOCKS_MAX: usize = 32;

/// At most 7 of 8 slots are occupied.
const LOAD_FACTOR_MAX: (usize, usize) = (7, 8);

/// The bit in the layout word that selects large blocks. The bits below it are the number of
/// blocks.
const LARGE_BIT: u64 = 1 << 8;

const _: () = {
    // Side indexes never run out: a slot has one mailbox, and each of two kinds gets half of them.
    assert!(2 * (BLOCKS_MAX * LARGE_BLOCK_SLOTS + USER_SLOTS_MAX) < SIDE_INDEX_MAX);
    assert!(BLOCKS_MAX < LARGE_BIT as usize);
    assert!(SMALL_BLOCKS_MAX * SMALL_BLOCK_SLOTS < BLOCKS_MAX * LARGE_BLOCK_SLOTS);
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TableLayout {
    pub(super) blocks: usize,
    pub(super) block_size: BlockSize,
}

impl TableLayout {
    /// The smallest layout with at least `slots` slots; `None` if no table can be that large.
    pub(super) fn with_slots(slots: usize) -> Option<Self> {
        let small_blocks = slots.div_ceil(SMALL_BLOCK_SLOTS);
        let layout = if small_blocks <= SMALL_BLOCKS_MAX {
            Self { blocks: small_blocks, block_size: BlockSize::Small }
        } else {
            Self { blocks: slots.div_ceil(LARGE_BLOCK_SLOTS), block_size: BlockSize::Large }
        };
        (layout.blocks <= BLOCKS_MAX).then_some(layout)
    }

    #[inline]
    pub(super) fn unpack(word: u64) -> Self {
        let block_size = if word & LARGE_BIT == 0 { BlockSize::Small } else { BlockSize::Large };
        Self { blocks: (word & (LARGE_BIT - 1)) as usize, block_size }
    }

    pub(super) fn pack(self) -> u64 {
        self.blocks as u64 | if self.block_size == BlockSize::Large { LARGE_BIT } else { 0 }
    }

    #[inline]
    pub(super) fn slots(self) -> usize {
        self.blocks * self.block_size.slots()
    }

    /// The slot at which the search for a sort hash begins.
    ///
    /// Sort hashes are spread evenly over all but the last few slots. Probing does not wrap around,
    /// so those slots absorb collisions near the end of the table.
    #[inline]
    pub(super) fn home_of(self, sort_hash: u32) -> usize {
        let slots = self.slots();
        let homes = slots - (slots / 8).min(32);
        ((u64::from(sort_hash) * homes as u64) >> u32::BITS) as usize
    }

    pub(super) fn has_room_for(self, users: usize) -> bool {
        users * LOAD_FACTOR_MAX.1 <= self.slots() * LOAD_FACTOR_MAX.0
    }
}
