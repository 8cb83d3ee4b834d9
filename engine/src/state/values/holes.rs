//! The memory that removed records have left between the others.
//!
//! An allocator may give a freed block only to the thread that has allocated it. Then the memory of
//! the values doubles when other threads replace them. So the table keeps the blocks of removed
//! records as *spares*, and puts new records of the same size class into them.
//!
//! A *defragmentation* moves all records to new blocks and frees the spares, so that the holes go.
//! It first lists the blocks by address, and then empties one *region* of memory after the other. In
//! any other order, no page would be free before the end, and the values would be in memory twice.
//!
//! Long hashes, sets and sorted sets are not defragmented.
//!
//! Rejected alternatives:
//! - Only refuse writes by resident memory. A store that is mostly holes would refuse them until
//!   its restart.
//! - Copy only the records of sparse pages. The allocator would have to name those pages, but each
//!   program chooses its own allocator.
//! - Only defragment, without spares. The copies would lie in the arena of the copying thread. So
//!   all values would be copied whenever a quarter of them is replaced.
//! - Limit glibc to one arena. That option belongs to the program.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use super::cells::{RecordCells, RecordId};
use crate::{
    limits::{HOLE_BYTES_MIN, SPARE_BLOCKS_DIVISOR},
    value::{EpochGuard, RecordBlock, SIZE_CLASSES},
};

/// A new record tries this many spare blocks, which readers may still use.
const SPARE_BLOCK_ATTEMPTS_MAX: usize = 4;
/// One step of a defragmentation moves or frees this many blocks.
const DEFRAGMENTED_VALUES_PER_STEP: u32 = 256;
/// Before a defragmentation moves blocks, each step notes the addresses of this many blocks.
const LISTED_BLOCKS_PER_STEP: usize = 2_048;
/// A defragmentation empties the memory in regions of this size.
const DEFRAGMENTED_REGION_BYTES: usize = 256 * 1024;
/// A defragmentation gives memory back to the system at most this often.
const MEMORY_RELEASES_MAX: u64 = 32;

pub(super) struct MemoryHoles {
    /// By size class, oldest first. Readers may still use a spare.
    spares: Vec<VecDeque<RecordBlock>>,
    spare_bytes: u64,
    /// The blocks that went back to the allocator, because there were too many spares.
    freed_bytes: u64,
}

impl Default for MemoryHoles {
    fn default() -> Self {
        Self { spares: vec![VecDeque::new(); SIZE_CLASSES], spare_bytes: 0, freed_bytes: 0 }
    }
}

impl MemoryHoles {
    /// `value_bytes` is the memory of the records that remain.
    pub(super) fn add(&mut self, removed: &RecordBlock, value_bytes: u64) {
        let Some(class) = removed.size_class() else { return };
        let spares = &mut self.spares[class];
        let len = removed.allocated_len() as u64;
        if self.spare_bytes < HOLE_BYTES_MIN + value_bytes / SPARE_BLOCKS_DIVISOR {
            spares.push_back(removed.clone());
            self.spare_bytes += len;
            return;
        }
        self.freed_bytes += len;
        // The spares shrink with the values, also if the owner of the shard never defragments it.
        if spares.pop_front().is_some() {
            self.spare_bytes -= len;
            self.freed_bytes += len;
        }
    }

    /// Returns a copy of `block` in a spare, or `block` itself if no spare is free.
    pub(super) fn fill(&mut self, block: RecordBlock) -> RecordBlock {
        let Some(class) = block.size_class() else { return block };
        let spares = &mut self.spares[class];
        for _ in 0..spares.len().min(SPARE_BLOCK_ATTEMPTS_MAX) {
            let Some(mut spare) = spares.pop_front() else { break };
            if spare.try_overwrite(&block) {
                self.spare_bytes -= spare.allocated_len() as u64;
                return spare;
            }
            spares.push_back(spare);
        }
        block
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.spare_bytes + self.freed_bytes
    }

    fn into_spares(self) -> impl Iterator<Item = RecordBlock> + Send {
        self.spares.into_iter().flatten()
    }
}

/// What is left after a step of a defragmentation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefragmentationProgress {
    Running,
    /// So much was freed that the allocator should give it back before the next step.
    ReleaseDue,
    Finished,
}

#[derive(Default)]
struct MemoryRegion {
    spares: Vec<RecordBlock>,
    ids: Vec<RecordId>,
}

pub(super) struct Defragmentation {
    unlisted_ids: Range<RecordId>,
    unlisted_spares: Box<dyn Iterator<Item = RecordBlock> + Send>,
    regions: BTreeMap<usize, MemoryRegion>,
    /// Freed since the last release.
    freed_bytes: u64,
    bytes_per_release: u64,
}

impl Defragmentation {
    pub(super) fn new(ids: Range<RecordId>, holes: MemoryHoles, value_bytes: u64) -> Self {
        let total_bytes = value_bytes + holes.total_bytes();
        Self {
            unlisted_ids: ids,
            unlisted_spares: Box::new(holes.into_spares()),
            regions: BTreeMap::new(),
            freed_bytes: 0,
            bytes_per_release: HOLE_BYTES_MIN.max(total_bytes / MEMORY_RELEASES_MAX),
        }
    }

    /// The caller is the only writer of `cells`.
    pub(super) fn step(&mut self, cells: &RecordCells) -> DefragmentationProgress {
        if !self.list_blocks(cells) {
            return DefragmentationProgress::Running;
        }
        for _ in 0..DEFRAGMENTED_VALUES_PER_STEP {
            let Some(mut lowest) = self.regions.first_entry() else {
                return DefragmentationProgress::Finished;
            };
            if let Some(spare) = lowest.get_mut().spares.pop() {
                self.freed_bytes += spare.allocated_len() as u64;
            } else if let Some(id) = lowest.get_mut().ids.pop() {
                self.freed_bytes += move_record(cells, id) as u64;
            } else {
                lowest.remove();
            }
        }
        if self.freed_bytes < self.bytes_per_release {
            return DefragmentationProgress::Running;
        }
        self.freed_bytes = 0;
        DefragmentationProgress::ReleaseDue
    }

    /// Returns true once all blocks are listed.
    fn list_blocks(&mut self, cells: &RecordCells) -> bool {
        let guard = &EpochGuard::pin();
        for _ in 0..LISTED_BLOCKS_PER_STEP {
            if let Some(id) = self.unlisted_ids.next_back() {
                let Some(block) = cells.load(id, guard) else { continue };
                self.region_of(&block).ids.push(id);
            } else if let Some(spare) = self.unlisted_spares.next() {
                self.region_of(&spare).spares.push(spare);
            } else {
                return true;
            }
        }
        false
    }

    fn region_of(&mut self, block: &RecordBlock) -> &mut MemoryRegion {
        self.regions.entry(block.address() / DEFRAGMENTED_REGION_BYTES).or_default()
    }
}

/// Returns the length of the block that the record has left.
fn move_record(cells: &RecordCells, id: RecordId) -> usize {
    // Old blocks are freed in step with the number of guards.
    let guard = &EpochGuard::pin();
    let cell = cells.get_or_create(id);
    let Some(copy) = cell.load(guard).and_then(|block| block.try_copy()) else { return 0 };
    let len = copy.allocated_len();
    // The content stays, so neither snapshots nor totals have to know.
    cell.store(Some(copy), guard);
    len
}
