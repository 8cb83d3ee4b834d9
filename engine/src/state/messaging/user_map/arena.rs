//! The memory of the slot tables, divided into blocks of slots.
//!
//! ```text
//!   chunk, 24 MiB ──▶ 1,024 large blocks of 512 slots ──▶ each can split into 8 small blocks of 64
//! ```
//! Blocks are small or large. Small blocks are numbered, and a large block has the number of the
//! first small block in it. A freed block may be reused by any table.
//!
//! The memory stays mapped while the arena exists. So a reader may still use a block after another
//! table has reused it. The reader then notices that the version of its own table has changed (see
//! `seqlock`).
//!
//! When all small blocks of a large block are free, they are merged again. Without merging, their
//! memory would be wasted once all tables have outgrown small blocks.

use std::{
    collections::BTreeMap,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering, fence},
    },
};

use parking_lot::Mutex;

use super::{mapped_words::MappedWords, slot::SLOT_WORDS};
use crate::limits::USER_CHUNKS_MAX;

pub(super) const SMALL_BLOCK_SLOTS: usize = 64;
/// Small blocks in a large block.
const SMALL_BLOCKS_PER_LARGE: u32 = 8;
pub(super) const LARGE_BLOCK_SLOTS: usize = SMALL_BLOCK_SLOTS * SMALL_BLOCKS_PER_LARGE as usize;
/// Small blocks in a chunk.
const SMALL_BLOCKS_PER_CHUNK: u32 = 8_192;
const SMALL_BLOCK_WORDS: usize = SMALL_BLOCK_SLOTS * SLOT_WORDS;
const CHUNK_WORDS: usize = SMALL_BLOCKS_PER_CHUNK as usize * SMALL_BLOCK_WORDS;
/// The free bitmap of a split block in which every small block is free.
const ALL_FREE: u8 = u8::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockSize {
    Small,
    Large,
}

impl BlockSize {
    #[inline]
    pub(super) fn slots(self) -> usize {
        match self {
            Self::Small => SMALL_BLOCK_SLOTS,
            Self::Large => LARGE_BLOCK_SLOTS,
        }
    }
}

#[derive(Debug, Default)]
struct FreeBlocks {
    /// This block and all after it have never been used.
    first_unused: u32,
    large: Vec<u32>,
    /// Large blocks that are split and have free small blocks, with a bit for each free small
    /// block.
    split: BTreeMap<u32, u8>,
}

/// The blocks of all slot tables of a shard.
#[derive(Debug)]
pub(super) struct Arena {
    /// Chunks are mapped one after another and stay mapped.
    chunks: Box<[OnceLock<MappedWords>]>,
    /// Needs a lock, because a checkpoint may write to one bucket while `apply` writes to another.
    free: Mutex<FreeBlocks>,
}

impl Arena {
    pub(super) fn new() -> Self {
        let chunks = (0..USER_CHUNKS_MAX).map(|_| OnceLock::new()).collect();
        Self { chunks, free: Mutex::default() }
    }

    /// The words from the beginning of a block to the end of its chunk. Returns `None` if `block`
    /// does not exist, because a lock-free reader that races with a writer may pass a garbage
    /// number.
    #[inline]
    pub(super) fn words_from(&self, block: u32) -> Option<&[AtomicU64]> {
        let chunk = self.chunks.get((block / SMALL_BLOCKS_PER_CHUNK) as usize)?.get()?;
        chunk.words().get((block % SMALL_BLOCKS_PER_CHUNK) as usize * SMALL_BLOCK_WORDS..)
    }

    /// Takes a free block, whose content is undefined. `None` if there is no memory.
    pub(super) fn take(&self, size: BlockSize) -> Option<u32> {
        let mut free = self.free.lock();
        let block = match size {
            BlockSize::Large => self.take_large_block(&mut free),
            BlockSize::Small => self.take_small_block(&mut free),
        };
        // The block may have been used before, which requires this fence: see "Reusing memory" in
        // `seqlock`. If another thread detached the block from its old table, the `free` lock
        // orders the fence after that thread's write.
        fence(Ordering::Release);
        block
    }

    fn take_large_block(&self, free: &mut FreeBlocks) -> Option<u32> {
        if let Some(block) = free.large.pop() {
            return Some(block);
        }
        let index = (free.first_unused / SMALL_BLOCKS_PER_CHUNK) as usize;
        let chunk = self.chunks.get(index)?;
        if chunk.get().is_none() {
            // Most shards of a small cluster need only part of the first chunk. Huge pages would
            // take more memory than these shards use.
            let map = if index == 0 { MappedWords::new } else { MappedWords::with_huge_pages };
            let words = map(CHUNK_WORDS).ok()?;
            chunk.get_or_init(|| words);
        }
        let block = free.first_unused;
        free.first_unused += SMALL_BLOCKS_PER_LARGE;
        Some(block)
    }

    fn take_small_block(&self, free: &mut FreeBlocks) -> Option<u32> {
        // Allocate from the lowest split block, so that higher ones can drain and be merged.
        let (large, free_bits) = match free.split.pop_first() {
            Some(split) => split,
            None => (self.take_large_block(free)?, ALL_FREE),
        };
        let lowest = free_bits.trailing_zeros();
        let remaining = free_bits & (free_bits - 1);
        if remaining != 0 {
            free.split.insert(large, remaining);
        }
        Some(large + lowest)
    }

    /// Frees a block. No table may refer to it.
    pub(super) fn free_block(&self, size: BlockSize, block: u32) {
        let mut free = self.free.lock();
        if size == BlockSize::Large {
            free.large.push(block);
            return;
        }
        let large = block - block % SMALL_BLOCKS_PER_LARGE;
        let free_bits = free.split.entry(large).or_default();
        *free_bits |= 1 << (block % SMALL_BLOCKS_PER_LARGE);
        if *free_bits == ALL_FREE {
            free.split.remove(&large);
            free.large.push(large);
        }
    }

    /// Returns all memory to the system. Concurrent readers read unspecified values.
    pub(super) fn discard(&self) {
        self.chunks.iter().filter_map(OnceLock::get).for_each(MappedWords::discard);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn blocks_never_overlap_and_freed_small_blocks_merge(
            steps in proptest::collection::vec((any::<bool>(), any::<bool>(), any::<u16>()), 1..300),
        ) {
            let arena = Arena::new();
            let (mut used, mut small) = (Vec::new(), BTreeSet::new());
            let parts = |size, block: u32| match size {
                BlockSize::Small => block..block + 1,
                BlockSize::Large => block..block + SMALL_BLOCKS_PER_LARGE,
            };
            for (is_take, is_large, choice) in steps {
                if is_take || used.is_empty() {
                    let size = if is_large { BlockSize::Large } else { BlockSize::Small };
                    let block = arena.take(size).expect("a block");
                    prop_assert!(parts(size, block).all(|part| small.insert(part)));
                    prop_assert!(arena.words_from(block).is_some());
                    used.push((size, block));
                } else {
                    let (size, block) = used.swap_remove(usize::from(choice) % used.len());
                    small.retain(|part| !parts(size, block).contains(part));
                    arena.free_block(size, block);
                }
            }
            used.into_iter().for_each(|(size, block)| arena.free_block(size, block));
            let free = arena.free.lock();
            prop_assert!(free.split.is_empty());
            let large_blocks = (free.first_unused / SMALL_BLOCKS_PER_LARGE) as usize;
            prop_assert_eq!(free.large.len(), large_blocks);
        }
    }

    #[test]
    fn unknown_block_has_no_words() {
        let arena = Arena::new();
        assert!(arena.words_from(0).is_none() && arena.words_from(u32::MAX).is_none());
    }
}
