//! Message ids in the order in which they were recorded, in blocks that snapshots share.
//!
//! The *ordinal* of an id is the number of ids recorded before it on this replica. Checkpoints use
//! ordinals to record which ids they cover. Ordinals differ between replicas and are never compared
//! between them.

use std::{collections::VecDeque, sync::Arc};

use super::MessageIdHash;
use crate::limits::DEDUP_BLOCK_IDS;

/// The hash of a message id, and the seq of its message.
pub(crate) type DedupEntry = (MessageIdHash, u64);

/// A queue of ids. Ids are added one by one, and removed in blocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct IdQueue {
    /// Ordinal of the first id.
    first_ordinal: u64,
    /// Full blocks. They never change, so a clone of the queue shares them.
    blocks: VecDeque<Arc<[DedupEntry]>>,
    /// The newest ids, fewer than a block.
    newest: Vec<DedupEntry>,
}

impl IdQueue {
    /// An empty queue whose first id will have the ordinal `first_ordinal`.
    pub(crate) fn starting_at(first_ordinal: u64) -> Self {
        Self { first_ordinal, ..Self::default() }
    }

    /// The ordinal of the next id to be added.
    pub(crate) fn next_ordinal(&self) -> u64 {
        self.first_ordinal + (self.blocks.len() * DEDUP_BLOCK_IDS + self.newest.len()) as u64
    }

    /// The seq of the newest id; 0 if the queue is empty.
    pub(crate) fn last_seq(&self) -> u64 {
        let last_in_blocks = || self.blocks.back().and_then(|block| block.last());
        self.newest.last().or_else(last_in_blocks).map_or(0, |(_, seq)| *seq)
    }

    pub(crate) fn push(&mut self, entry: DedupEntry) {
        self.newest.push(entry);
        if self.newest.len() == DEDUP_BLOCK_IDS {
            self.blocks.push_back(self.newest.as_slice().into());
            self.newest.clear();
        }
    }

    pub(crate) fn get(&self, ordinal: u64) -> Option<&DedupEntry> {
        let index = usize::try_from(ordinal.checked_sub(self.first_ordinal)?).ok()?;
        let block = index / DEDUP_BLOCK_IDS;
        let index = index % DEDUP_BLOCK_IDS;
        match self.blocks.get(block) {
            Some(block) => block.get(index),
            None if block == self.blocks.len() => self.newest.get(index),
            None => None,
        }
    }

    /// The ids whose ordinal is `ordinal` or higher.
    pub(crate) fn iter_from(&self, ordinal: u64) -> impl Iterator<Item = &DedupEntry> {
        let skip =
            usize::try_from(ordinal.saturating_sub(self.first_ordinal)).unwrap_or(usize::MAX);
        // Whole blocks are skipped without visiting their ids.
        let skipped_blocks = (skip / DEDUP_BLOCK_IDS).min(self.blocks.len());
        let blocks = self.blocks.iter().skip(skipped_blocks);
        let ids = blocks.flat_map(|block| block.iter()).chain(&self.newest);
        ids.skip(skip - DEDUP_BLOCK_IDS * skipped_blocks)
    }

    /// Frees the blocks that contain only ids below `ordinal`.
    pub(crate) fn drop_below(&mut self, ordinal: u64) {
        while self.first_ordinal + DEDUP_BLOCK_IDS as u64 <= ordinal
            && self.blocks.pop_front().is_some()
        {
            self.first_ordinal += DEDUP_BLOCK_IDS as u64;
        }
        if self.blocks.is_empty() && self.next_ordinal() == ordinal {
            // No id is left. This also frees the memory of `newest`.
            *self = Self::starting_at(ordinal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_keep_their_ordinals_when_blocks_are_dropped() {
        let mut ids = IdQueue::starting_at(7);
        let count = DEDUP_BLOCK_IDS as u64 * 3 + 5;
        for number in 7..7 + count {
            assert_eq!(ids.next_ordinal(), number);
            ids.push((MessageIdHash(number, 0), number));
        }
        for drop in [0, 7, 8, 7 + DEDUP_BLOCK_IDS as u64, 6 + count] {
            ids.drop_below(drop);
            for from in [drop.max(7), 6 + count, 7 + count] {
                let found: Vec<u64> = ids.iter_from(from).map(|(_, seq)| *seq).collect();
                assert_eq!(found, (from..7 + count).collect::<Vec<_>>(), "from {from}");
            }
            assert_eq!(ids.get(drop.max(7)).map(|(_, seq)| *seq), Some(drop.max(7)));
        }
        assert!(ids.blocks.is_empty() && ids.get(7).is_none());
        ids.drop_below(7 + count);
        assert_eq!((ids.next_ordinal(), ids.get(6 + count)), (7 + count, None));
    }
}
