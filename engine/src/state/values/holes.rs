//! The memory that removed records have left between the others.
//!
//! An allocator may give a freed block only to the thread that has allocated it. Then the memory of
//! the values doubles when other threads replace them. So the table keeps the blocks of removed
//! records as *spares*, and puts new records of the same size class into them.

use std::collections::VecDeque;

use crate::{
    limits::{HOLE_BYTES_MIN, SPARE_BLOCK_ATTEMPTS_MAX, SPARE_BLOCKS_DIVISOR},
    value::{RecordBlock, SIZE_CLASSES},
};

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

    pub(super) fn into_spares(self) -> impl Iterator<Item = RecordBlock> + Send {
        self.spares.into_iter().flatten()
    }
}
