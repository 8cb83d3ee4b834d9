//! The memory that readers access without a lock: a buddy allocator of atomic words.
//!
//! An *address* counts words. Chunk `n` has the addresses from 2^n to 2^(n+1), so each chunk doubles
//! the arena, and no block has address 0. A block has 2^order words, and is aligned to its size.
//!
//! The arena hands out the lowest free address. So live blocks gather at the bottom, the huge pages at
//! the top become free, and the system gets them back.
//!
//! Chunks stay mapped while the arena exists. A reader may therefore still read a block that was freed.
//! It then notices that the version of its bucket has changed (see `seqlock`).

use std::{
    collections::BTreeSet,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering, fence},
    },
};

use parking_lot::Mutex;

use super::mapped_words::{HUGE_PAGE_BYTES, MappedWords};

/// An arena holds up to 512 GiB.
pub(super) const ADDRESS_BITS: u32 = 36;
const PAGE_ORDER: u32 = (HUGE_PAGE_BYTES / size_of::<u64>()).ilog2();
/// The first chunk has ordinary pages, because a small shard would not fill a huge one.
const FIRST_HUGE_CHUNK: u32 = PAGE_ORDER + 1;

/// 2^`order` words of an arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ArenaBlock {
    pub(super) address: u64,
    pub(super) order: u32,
}

impl ArenaBlock {
    pub(super) fn end(self) -> u64 {
        self.address + (1 << self.order)
    }

    fn overlaps(self, other: Self) -> bool {
        self.address < other.end() && other.address < self.end()
    }

    fn enclosing(self, order: u32) -> Self {
        Self { address: self.address >> order << order, order }
    }

    fn buddy_address(self) -> u64 {
        self.address ^ (1 << self.order)
    }
}

#[derive(Debug)]
struct FreeBlocks {
    by_order: [BTreeSet<u64>; ADDRESS_BITS as usize],
    next_chunk: u32,
    /// The huge page that became free last. It stays resident, so that taking and freeing one block
    /// again and again makes no system calls.
    spare_page: Option<ArenaBlock>,
}

impl FreeBlocks {
    fn take_lowest(&mut self, order_min: u32) -> Option<ArenaBlock> {
        let lowest_of_each = (order_min..self.next_chunk).filter_map(|order| {
            let address = *self.by_order[order as usize].first()?;
            Some(ArenaBlock { address, order })
        });
        let block = lowest_of_each.min()?;
        self.by_order[block.order as usize].pop_first();
        Some(block)
    }
}

#[derive(Debug)]
pub(super) struct Arena {
    chunks: [OnceLock<MappedWords>; ADDRESS_BITS as usize],
    /// Needs a lock, because several threads load a checkpoint.
    free: Mutex<FreeBlocks>,
}

impl Default for Arena {
    fn default() -> Self {
        let by_order = std::array::from_fn(|_| BTreeSet::new());
        let free = FreeBlocks { by_order, next_chunk: PAGE_ORDER, spare_page: None };
        Self { chunks: std::array::from_fn(|_| OnceLock::new()), free: Mutex::new(free) }
    }
}

impl Arena {
    /// The chunk of an address, and the offset in that chunk.
    #[inline(always)]
    fn locate(&self, address: u64) -> Option<(&MappedWords, usize)> {
        let number = address.checked_ilog2()?;
        let chunk = self.chunks.get(number as usize)?.get()?;
        Some((chunk, (address ^ (1 << number)) as usize))
    }

    /// The words from `address` to the end of its chunk. Empty for an invalid address, which a reader
    /// may pass if it races with a writer.
    #[inline(always)]
    pub(super) fn words_from(&self, address: u64) -> &[AtomicU64] {
        let words = self.locate(address).and_then(|(chunk, offset)| chunk.words().get(offset..));
        words.unwrap_or_default()
    }

    /// Takes a block of at least `words`. Its content is undefined.
    ///
    /// # Panics
    /// If the system has no memory. This is treated like a failed allocation.
    pub(super) fn take(&self, words: usize) -> ArenaBlock {
        let order = words.next_power_of_two().ilog2();
        let mut free = self.free.lock();
        let mut block = loop {
            match free.take_lowest(order) {
                Some(block) => break block,
                None => self.map_next_chunk(&mut free),
            }
        };
        while block.order > order {
            block.order -= 1;
            free.by_order[block.order as usize].insert(block.buddy_address());
        }
        free.spare_page.take_if(|page| page.overlaps(block));
        // The block may have been used before: see "Reusing memory" in `seqlock`. If another thread
        // has freed it, the lock orders this fence after that thread's write.
        fence(Ordering::Release);
        block
    }

    fn map_next_chunk(&self, free: &mut FreeBlocks) {
        let number = free.next_chunk;
        assert!(number < ADDRESS_BITS, "the sessions of one shard exceed 512 GiB: split the shard");
        let words = if number < FIRST_HUGE_CHUNK {
            MappedWords::new(1 << number)
        } else {
            MappedWords::with_huge_pages(1 << number)
        };
        self.chunks[number as usize].get_or_init(|| words.expect("memory for the user map"));
        free.by_order[number as usize].insert(1 << number);
        free.next_chunk += 1;
    }

    /// Frees a block. No bucket may refer to it.
    pub(super) fn free(&self, block: ArenaBlock) {
        let mut free = self.free.lock();
        let mut merged = block;
        // The buddy of a whole chunk has address 0, so chunks never merge.
        while free.by_order[merged.order as usize].remove(&merged.buddy_address()) {
            merged = merged.enclosing(merged.order + 1);
        }
        free.by_order[merged.order as usize].insert(merged.address);
        if block.order >= PAGE_ORDER {
            self.discard_block(block);
        } else if merged.order >= PAGE_ORDER
            && let Some(older) = free.spare_page.replace(block.enclosing(PAGE_ORDER))
        {
            self.discard_block(older);
        }
    }

    fn discard_block(&self, block: ArenaBlock) {
        // Discarding changes the words, like any reuse.
        fence(Ordering::Release);
        if let Some((chunk, offset)) = self.locate(block.address) {
            chunk.discard(offset..offset + (1 << block.order));
        }
    }

    /// Returns all memory to the system. Concurrent readers read unspecified values.
    pub(super) fn discard(&self) {
        for chunk in self.chunks.iter().filter_map(OnceLock::get) {
            chunk.discard(0..chunk.words().len());
        }
    }

    /// The bytes that are not in free blocks of at least `hole_bytes`.
    #[cfg(test)]
    pub(super) fn used_bytes(&self, hole_bytes: usize) -> usize {
        let free = self.free.lock();
        let mut bytes = (8 << free.next_chunk) - HUGE_PAGE_BYTES;
        for order in (hole_bytes / 8).ilog2()..free.next_chunk {
            bytes -= free.by_order[order as usize].len() * (8 << order);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn blocks_never_overlap_keep_their_content_and_merge_when_freed(
            steps in proptest::collection::vec((any::<bool>(), 0..20_u32, any::<usize>()), 1..100),
        ) {
            let arena = Arena::default();
            let mut used = Vec::<ArenaBlock>::new();
            let first_word = |block: ArenaBlock| &arena.words_from(block.address)[0];
            for (is_take, order, choice) in steps {
                if is_take || used.is_empty() {
                    let block = arena.take(1_usize << order);
                    prop_assert!(!used.iter().any(|other| other.overlaps(block)));
                    prop_assert!(arena.words_from(block.address).len() >= 1_usize << order);
                    first_word(block).store(block.address, Ordering::Relaxed);
                    used.push(block);
                } else {
                    arena.free(used.swap_remove(choice % used.len()));
                }
            }
            for block in used {
                prop_assert_eq!(first_word(block).load(Ordering::Relaxed), block.address);
                arena.free(block);
            }
            prop_assert_eq!(arena.used_bytes(HUGE_PAGE_BYTES), 0);
        }
    }

    #[test]
    fn invalid_address_has_no_words() {
        let arena = Arena::default();
        for address in [0, 1, 1 << PAGE_ORDER, u64::MAX] {
            assert!(arena.words_from(address).is_empty());
        }
    }
}
