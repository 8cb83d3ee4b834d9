//! What readers share with the writer of the values: the cells, and the two ways to find an id.
//!
//! Flush marks hide the records of flushed namespaces until they are freed.

use std::{
    hint::black_box,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use crossbeam_utils::Backoff;
use parking_lot::RwLock;
use smallvec::SmallVec;

use super::{
    cells::{RecordCells, RecordId},
    expiry_rules::ExpiryRules,
    name_hashes::NameHashes,
    name_order::{NameOrder, ScanDirection},
};
use crate::{
    limits::PREFETCH_COMMANDS,
    state::seqlock,
    value::{BlockRef, EpochGuard, NameRange, RecordBlock, ValueKey, ValueRecord, bucket_of_name},
};

#[derive(Default)]
pub(crate) struct ValueIndex {
    pub(super) cells: RecordCells,
    pub(super) hashes: NameHashes,
    pub(super) order: NameOrder,
    pub(super) flushes: SharedFlushMarks,
    pub(crate) rules: ExpiryRules,
    /// The number of records that are deadlines of messages. An ack reads it without a lock.
    pub(super) deadlines: AtomicU64,
    /// Odd while the records of one command are replaced one after another.
    batch_version: AtomicU64,
}

/// Loads the start of each block into the cache. The waits for memory overlap here, whereas each
/// change of a count of references waits for its own.
fn prefetch_blocks<'a>(blocks: impl Iterator<Item = &'a RecordBlock>) {
    black_box(blocks.fold(0, |sum, block| sum ^ block.version()));
}

impl ValueIndex {
    #[inline]
    pub(super) fn find<'a>(
        &'a self,
        name: &[u8],
        guard: &'a EpochGuard,
    ) -> Option<(RecordId, BlockRef<'a>)> {
        self.hashes.find(self.hashes.hash(name), |id| {
            Some((id, self.cells.load(id, guard).filter(|block| block.name() == name)?))
        })
    }

    #[inline]
    pub(super) fn get(&self, key: &ValueKey) -> Option<ValueRecord> {
        self.find(key.name(), &EpochGuard::pin()).map(|(_, block)| ValueRecord::read(&block))
    }

    /// Loads into the cache what writes to these keys will need.
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a ValueKey>) {
        type PerKey<T> = SmallVec<[T; PREFETCH_COMMANDS]>;
        let guard = &EpochGuard::pin();
        let hashes: PerKey<_> = keys.map(|key| self.hashes.hash(key.name())).collect();
        let mut ids = PerKey::new();
        self.hashes.find_first_ids(&hashes, &mut ids);
        let blocks: PerKey<_> = ids.iter().filter_map(|id| self.cells.load(*id, guard)).collect();
        prefetch_blocks(blocks.iter().map(|block| &**block));
    }

    /// Makes several changes that readers see together.
    pub(super) fn write_batch(&self, change: impl FnOnce()) {
        seqlock::write(&self.batch_version, change);
    }

    pub(crate) fn batch_version(&self) -> u64 {
        self.batch_version.load(Ordering::Acquire)
    }

    /// Returns `None` if a batch was written during `read`.
    #[inline]
    pub(super) fn try_read_between_batches<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        self.wait_for_batch();
        seqlock::try_read(&self.batch_version, read)
    }

    #[inline]
    fn wait_for_batch(&self) {
        let version = self.batch_version.load(Ordering::Acquire);
        let backoff = Backoff::new();
        while version % 2 == 1 && self.batch_version.load(Ordering::Acquire) == version {
            backoff.snooze();
        }
    }

    /// Calls `take` for the first `max` records of a range.
    pub(super) fn visit(
        &self,
        range: &NameRange,
        direction: ScanDirection,
        mut max: usize,
        mut take: impl FnMut(RecordId, &RecordBlock),
    ) {
        let guard = &EpochGuard::pin();
        self.order.visit(range, direction, (&self.cells, guard), |leaf| {
            let count = leaf.len().min(max);
            let first = if direction == ScanDirection::Forward { 0 } else { leaf.len() - count };
            let wanted = leaf[first..][..count].iter();
            prefetch_blocks(wanted.clone().map(|(_, block)| &**block));
            match direction {
                ScanDirection::Forward => wanted.for_each(|(id, block)| take(*id, block)),
                ScanDirection::Backward => wanted.rev().for_each(|(id, block)| take(*id, block)),
            }
            max -= count;
            max > 0
        });
    }

    pub(super) fn list(
        &self,
        range: &NameRange,
        to: ScanDirection,
        max: usize,
    ) -> Vec<ValueRecord> {
        let mut records = Vec::new();
        self.visit(range, to, max, |_, block| records.push(ValueRecord::read(block)));
        records
    }

    /// The first `max` records of a range that are in one bucket. It reads the whole bucket.
    pub(crate) fn list_bucket(
        &self,
        bucket: usize,
        range: &NameRange,
        max: usize,
    ) -> Vec<ValueRecord> {
        let guard = &EpochGuard::pin();
        let ids = self.hashes.list_bucket(bucket);
        let mut blocks: Vec<_> = ids.filter_map(|id| self.cells.load(id, guard)).collect();
        prefetch_blocks(blocks.iter().map(|block| &**block));
        // Since the ids were listed, other names may have got some of them.
        blocks.retain(|it| range.contains(it.name()) && bucket_of_name(it.name()) == bucket);
        blocks.sort_unstable_by(|one, other| one.name().cmp(other.name()));
        blocks.dedup_by(|one, other| one.name() == other.name());
        blocks.iter().take(max).map(|block| ValueRecord::read(block)).collect()
    }

    /// Visits each leaf of the range, but only the records at its ends.
    pub(crate) fn count(&self, range: &NameRange) -> u64 {
        let guard = &EpochGuard::pin();
        let mut count = 0;
        self.order.visit(range, ScanDirection::Forward, (&self.cells, guard), |leaf| {
            count += leaf.len() as u64;
            true
        });
        count
    }
}

/// The scope and the version of each mark, in the order of the scopes.
#[derive(Clone, Default)]
pub(super) struct FlushMarks(Option<Arc<[(ValueKey, u64)]>>);

impl FlushMarks {
    pub(super) fn new(mut marks: Vec<(ValueKey, u64)>) -> Self {
        marks.sort();
        Self((!marks.is_empty()).then(|| marks.into()))
    }

    pub(super) fn list(&self) -> &[(ValueKey, u64)] {
        self.0.as_deref().unwrap_or_default()
    }

    #[inline]
    pub(super) fn hide(&self, block: &RecordBlock) -> bool {
        let is_below = |(scope, version): &(ValueKey, u64)| {
            block.version() < *version && block.name().starts_with(scope.name())
        };
        self.0.as_ref().is_some_and(|marks| marks.iter().any(is_below))
    }
}

/// The readers' copy of the marks. They take the lock only while there are any.
#[derive(Default)]
pub(super) struct SharedFlushMarks {
    has_marks: AtomicBool,
    marks: RwLock<FlushMarks>,
}

impl SharedFlushMarks {
    pub(super) fn store(&self, marks: &FlushMarks) {
        *self.marks.write() = marks.clone();
        self.has_marks.store(marks.0.is_some(), Ordering::Release);
    }

    /// Call it before a record is read: afterwards, the mark that hid the record may be gone.
    #[inline]
    pub(super) fn load(&self) -> FlushMarks {
        if self.has_marks.load(Ordering::Acquire) {
            self.marks.read().clone()
        } else {
            FlushMarks::default()
        }
    }
}
