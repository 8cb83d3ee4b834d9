//! The memory for the hot records of one bucket.
//!
//! Records lie side by side in blocks of the arena. A freed record leaves a hole, which the next record
//! of the same size fills. If too many holes remain, the bucket moves its records to a new space.

use std::{
    ops::Range,
    sync::atomic::{Ordering, fence},
};

use smallvec::SmallVec;

use super::arena::{Arena, ArenaBlock};
use crate::prefetch::prefetch_bytes;

/// A new block adds this part of the space, within the two limits below.
const GROWTH_DIVISOR: usize = 16;
const BLOCK_WORDS_MAX: usize = 2_048;
const BLOCK_RECORDS_MIN: usize = 6;
/// Holes of this total size are never worth a compaction.
const IGNORED_HOLE_WORDS: usize = 128;
/// A link leaves the low byte of its word 0. A late reader then finds an empty name, which is no user's.
const LINK_SHIFT: u32 = 8;

/// The holes of one size. The first word of each links to the next, or is 0.
#[derive(Debug)]
struct HoleList {
    words: usize,
    first: u64,
}

#[derive(Debug, Default)]
pub(super) struct HotSpace {
    blocks: Vec<ArenaBlock>,
    /// The addresses at the end of the newest block that no record has had.
    unused: Range<u64>,
    holes: SmallVec<[HoleList; 2]>,
    live_words: usize,
    hole_words: usize,
    expected_words: usize,
}

impl HotSpace {
    /// Lets the space take larger blocks from the start.
    pub(super) fn expect_words(&mut self, words: usize) {
        self.expected_words = words;
    }

    /// Returns the address of `words` with undefined content.
    #[inline]
    pub(super) fn allocate(&mut self, arena: &Arena, words: usize) -> u64 {
        // See "Reusing memory" in `seqlock`.
        fence(Ordering::Release);
        self.live_words += words;
        if let Some(list) = self.holes.iter_mut().find(|it| it.words == words && it.first != 0) {
            let next = arena.words_from(list.first)[0].load(Ordering::Relaxed) >> LINK_SHIFT;
            self.hole_words -= words;
            return std::mem::replace(&mut list.first, next);
        }
        if self.unused.start + words as u64 > self.unused.end {
            let growth =
                (self.live_words.max(self.expected_words) / GROWTH_DIVISOR).min(BLOCK_WORDS_MAX);
            let block = arena.take(growth.max(BLOCK_RECORDS_MIN * words));
            self.blocks.push(block);
            self.unused = block.address..block.end();
        }
        let address = self.unused.start;
        self.unused.start += words as u64;
        // The bucket's next record will lie there.
        prefetch_bytes(arena.words_from(self.unused.start).as_ptr(), words * size_of::<u64>());
        address
    }

    /// Frees a record, and overwrites its header. The bucket's version must be odd.
    pub(super) fn free(&mut self, arena: &Arena, address: u64, words: usize) {
        self.live_words -= words;
        self.hole_words += words;
        let mut next = 0;
        match self.holes.iter_mut().find(|list| list.words == words) {
            Some(list) => next = std::mem::replace(&mut list.first, address),
            None => self.holes.push(HoleList { words, first: address }),
        }
        arena.words_from(address)[0].store(next << LINK_SHIFT, Ordering::Relaxed);
    }

    /// True if a third of the space is holes. A compaction then copies two words for each freed one.
    #[inline]
    pub(super) fn is_sparse(&self) -> bool {
        self.hole_words > self.live_words / 2 + IGNORED_HOLE_WORDS
    }

    /// Gives all blocks back. No index may refer to them.
    pub(super) fn release(self, arena: &Arena) {
        self.blocks.into_iter().for_each(|block| arena.free(block));
    }
}
