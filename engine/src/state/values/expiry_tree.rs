//! Finds the record that expires first, with one byte of memory for each record.
//!
//! A node of the lowest level has the earliest expiry of 16 neighbouring ids, and a higher node the
//! earliest of 16 nodes. One change in 16 replaces such an expiry, and reads the other records again.

use super::cells::RecordId;
use crate::value::{NEVER, RecordBlock, ValueKey};

const FANOUT: usize = 16;
const LEVELS: usize = (RecordId::BITS / FANOUT.ilog2()) as usize;

/// The order in which expired records are freed, which is the same on all replicas. Only the values of
/// one batch can be equal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ExpiryRank {
    pub(super) at_ms: u64,
    write: u64,
}

impl ExpiryRank {
    pub(super) const NONE: Self = Self { at_ms: NEVER, write: 0 };

    pub(super) fn version(self) -> u64 {
        self.write >> 1
    }

    pub(super) fn of(block: &RecordBlock) -> Self {
        match block.current_expiry_ms() {
            NEVER => Self::NONE,
            at_ms => Self {
                at_ms,
                write: block.version() << 1 | u64::from(ValueKey::is_reserved(block.name())),
            },
        }
    }
}

/// Each method gets `rank_of`, which reads the present rank of an id.
#[derive(Default)]
pub(super) struct ExpiryTree([Vec<ExpiryRank>; LEVELS]);

impl ExpiryTree {
    /// The ids or the nodes below a node, with their ranks.
    fn children(
        &self,
        level: usize,
        node: usize,
        rank_of: impl Fn(RecordId) -> ExpiryRank,
    ) -> impl Iterator<Item = (usize, ExpiryRank)> {
        (node * FANOUT..=node * FANOUT + (FANOUT - 1)).map(move |child| {
            match level.checked_sub(1) {
                None => (child, rank_of(child as RecordId)),
                Some(below) => {
                    (child, self.0[below].get(child).copied().unwrap_or(ExpiryRank::NONE))
                }
            }
        })
    }

    /// Called after the rank of `id` has changed.
    pub(super) fn update(
        &mut self,
        id: RecordId,
        (mut old, mut new): (ExpiryRank, ExpiryRank),
        rank_of: impl Fn(RecordId) -> ExpiryRank + Copy,
    ) {
        let mut node = id as usize;
        for level in 0..LEVELS {
            if old == new {
                return;
            }
            node /= FANOUT;
            if self.0[level].len() <= node {
                self.0[level].resize(node + 1, ExpiryRank::NONE);
            }
            let earliest = self.0[level][node];
            if old == earliest && new > old {
                new = self.children(level, node, rank_of).fold(new, |min, it| min.min(it.1));
            }
            if old != earliest {
                new = new.min(earliest);
            }
            old = earliest;
            self.0[level][node] = new;
        }
    }

    pub(super) fn earliest(&self) -> ExpiryRank {
        self.0[LEVELS - 1].first().copied().unwrap_or(ExpiryRank::NONE)
    }

    /// An id with the earliest rank.
    pub(super) fn find_earliest(
        &self,
        rank_of: impl Fn(RecordId) -> ExpiryRank + Copy,
    ) -> Option<RecordId> {
        let earliest = self.earliest();
        if earliest == ExpiryRank::NONE {
            return None;
        }
        let descend =
            |node, level| Some(self.children(level, node, rank_of).find(|it| it.1 == earliest)?.0);
        (0..LEVELS).rev().try_fold(0, descend).map(|id| id as RecordId)
    }

    /// The records that have expired by `now_ms`. `None` if they are more than `count`.
    pub(super) fn list_due(
        &self,
        count: usize,
        now_ms: u64,
        rank_of: impl Fn(RecordId) -> ExpiryRank + Copy,
    ) -> Option<impl Iterator<Item = RecordId>> {
        let mut due = vec![0];
        for level in (0..LEVELS).rev() {
            let children = due.iter().flat_map(|node| self.children(level, *node, rank_of));
            let is_due = |rank: ExpiryRank| rank != ExpiryRank::NONE && rank.at_ms <= now_ms;
            due = children.filter(|it| is_due(it.1)).map(|it| it.0).take(count + 1).collect();
            if due.len() > count {
                return None;
            }
        }
        Some(due.into_iter().map(|id| id as RecordId))
    }
}
