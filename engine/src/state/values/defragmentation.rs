//! Moves all records to new blocks and frees the spares, so that the holes between them go.
//!
//! It first lists the blocks by address, and then empties one *region* of memory after the other. In
//! any other order, no page would be free before the end, and the values would be in memory twice.

use std::{collections::BTreeMap, ops::Range};

use super::{
    cells::{RecordCells, RecordId},
    holes::MemoryHoles,
};
use crate::{
    limits::{
        DEFRAGMENTED_REGION_BYTES, DEFRAGMENTED_VALUES_PER_STEP, HOLE_BYTES_MIN,
        LISTED_BLOCKS_PER_STEP, MEMORY_RELEASES_MAX,
    },
    value::{EpochGuard, RecordBlock},
};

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
