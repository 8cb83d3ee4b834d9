//! The writer of the values: keeps the indexes and the totals of a shard's records in step.

use std::{collections::BTreeMap, mem, sync::Arc};

use slab::Slab;
use smallvec::SmallVec;

use super::{
    ScanDirection,
    cells::RecordId,
    expiry_tree::{ExpiryRank, ExpiryTree},
    holes::{Defragmentation, DefragmentationProgress, MemoryHoles},
    index::{FlushMarks, ValueIndex},
    large_scopes::LargeScopes,
    notice_index::NoticeIndex,
    snapshot::{SnapshotProgress, compare_names},
    watchers::{AbsenceMarks, ValueWatchers},
};
use crate::{
    budget::count_record,
    limits::USER_VALUES_MAX,
    value::{
        EpochGuard, FileLocation, NEVER, NameRange, NamespaceStats, NoticeName, RecordBlock,
        RecordSize, ValueChange, ValueKey, ValueRecord, ValueStats,
    },
};

pub(crate) struct ValueTable {
    pub(super) index: Arc<ValueIndex>,
    /// All ids from this one on are free.
    pub(super) next_id: RecordId,
    free_ids: Vec<RecordId>,
    expiries: ExpiryTree,
    /// Flushed values are not counted.
    pub(super) counts: ValueCounts,
    pub(super) large_scopes: LargeScopes,
    pub(super) flushes: FlushMarks,
    pub(super) notices: NoticeIndex,
    /// How many records a sweep may free beyond its `max`, to finish a batch like the recent ones. It is
    /// no part of the replicated state.
    sweep_excess: usize,
    /// The log time of the entry that is being applied.
    pub(super) now_ms: u64,
    /// How many expired values this table has freed. It is no part of the replicated state.
    pub(crate) expired: u64,
    /// Like `expired`, for the notices that have outlived their lifetime.
    pub(crate) dropped_notices: u64,
    pub(crate) size: RecordSize,
    /// The holes since the last defragmentation began. They are no part of the replicated state.
    holes: MemoryHoles,
    defragmentation: Option<Defragmentation>,
    pub(super) snapshots: Slab<SnapshotProgress>,
    pub(super) replies: ReplyBlock,
    pub(crate) watchers: ValueWatchers,
    pub(crate) absences: AbsenceMarks,
    pub(super) date_offset_ms: i64,
}

fn read_ranks<'a>(
    index: &'a ValueIndex,
    guard: &'a EpochGuard,
) -> impl Fn(RecordId) -> ExpiryRank + Copy + 'a {
    |id| index.cells.load(id, guard).map_or(ExpiryRank::NONE, |block| ExpiryRank::of(&block))
}

impl ValueTable {
    pub(super) fn new(index: Arc<ValueIndex>) -> Self {
        Self {
            index,
            next_id: 0,
            free_ids: Vec::new(),
            expiries: ExpiryTree::default(),
            counts: ValueCounts::default(),
            large_scopes: LargeScopes::default(),
            flushes: FlushMarks::default(),
            notices: NoticeIndex::default(),
            sweep_excess: 0,
            now_ms: 0,
            expired: 0,
            dropped_notices: 0,
            size: RecordSize::default(),
            holes: MemoryHoles::default(),
            defragmentation: None,
            snapshots: Slab::new(),
            replies: ReplyBlock::default(),
            watchers: ValueWatchers::default(),
            absences: AbsenceMarks::default(),
            date_offset_ms: 0,
        }
    }

    pub(crate) fn stats(&self) -> ValueStats {
        ValueStats { values: self.counts.values, memory_bytes: self.size.memory }
    }

    /// Adds or replaces a record.
    pub(super) fn insert(&mut self, record: ValueRecord) {
        let id = self.index.find(record.name(), &EpochGuard::pin()).map(|(id, _)| id);
        self.insert_at(id, record);
    }

    /// Like [`Self::insert`], without a search. `id` is that of the record's name, if it has one.
    pub(super) fn insert_at(&mut self, id: Option<RecordId>, record: ValueRecord) {
        self.absences.note_write(record.name());
        let guard = &EpochGuard::pin();
        if let Some(id) = id {
            return self.set_cell(id, Some(record), guard);
        }
        let id = self.free_ids.pop().unwrap_or(self.next_id);
        self.next_id = self.next_id.max(id + 1);
        let ValueIndex { cells, hashes, order, .. } = &*self.index;
        hashes.insert(hashes.hash(record.name()), id);
        order.insert(record.name(), id, cells, guard);
        // Readers skip an empty cell, so gets and scans find the name from the same moment on.
        self.set_cell(id, Some(record), guard);
    }

    pub(super) fn remove(&mut self, name: &[u8], cause: ValueChange) {
        let guard = &EpochGuard::pin();
        if let Some((id, _)) = self.index.find(name, guard) {
            self.remove_id(id, cause, guard);
        }
    }

    pub(super) fn remove_without_notice(&mut self, name: &[u8], cause: ValueChange) {
        let guard = &EpochGuard::pin();
        if let Some((id, _)) = self.index.find(name, guard) {
            self.take_out(id, cause, guard);
        }
    }

    /// Under a rule, an expired value becomes a notice.
    pub(super) fn remove_id(&mut self, id: RecordId, cause: ValueChange, guard: &EpochGuard) {
        if let Some(removed) = self.take_out(id, cause, guard)
            && (cause == ValueChange::Expired || self.flushes.hide(&removed))
        {
            self.make_notice(&removed);
        }
    }

    /// Removes the first `max` records of a range. Returns their number.
    pub(super) fn remove_first(&mut self, range: &NameRange, max: usize) -> usize {
        let mut ids = SmallVec::<[RecordId; 4]>::new();
        self.index.visit(range, ScanDirection::Forward, max, |id, _| ids.push(id));
        for id in &ids {
            self.take_out(*id, ValueChange::Deleted, &EpochGuard::pin());
        }
        ids.len()
    }

    /// Removes a record and tells the watchers. It makes no notice.
    pub(super) fn take_out(
        &mut self,
        id: RecordId,
        cause: ValueChange,
        guard: &EpochGuard,
    ) -> Option<ValueRecord> {
        let record = self.index.cells.load(id, guard).map(|block| ValueRecord::read(&block))?;
        self.set_cell(id, None, guard);
        let ValueIndex { cells, hashes, order, .. } = &*self.index;
        order.remove(record.name(), id, cells, guard);
        hashes.remove(hashes.hash(record.name()), id);
        self.free_ids.push(id);
        let cause = if self.flushes.hide(&record) { ValueChange::Dropped } else { cause };
        if cause == ValueChange::Expired && !ValueKey::is_reserved(record.name()) {
            self.expired += 1;
        } else if cause == ValueChange::Expired && self.is_visible_notice(&record) {
            self.dropped_notices += 1;
        }
        self.watchers.notify(cause, &record, self.date_offset_ms);
        Some(record)
    }

    /// If the record has the block that is in the cell, only its expiry changes.
    fn set_cell(&mut self, id: RecordId, record: Option<ValueRecord>, guard: &EpochGuard) {
        let cell = self.index.cells.get_or_create(id);
        let old = cell.load(guard);
        let old = old.as_deref();
        for (_, snapshot) in &mut self.snapshots {
            snapshot.note_change(id, old);
        }
        let old_rank = old.map_or(ExpiryRank::NONE, ExpiryRank::of);
        let new = record.map(ValueRecord::into_block);
        let new_rank = new.as_ref().map_or(ExpiryRank::NONE, ExpiryRank::of);
        if let Some(block) = new.as_ref().or(old) {
            let count = |block: Option<&RecordBlock>, rank: ExpiryRank| {
                block.filter(|block| !self.flushes.hide(block)).map(|_| rank.at_ms)
            };
            self.counts.change(block.name(), count(old, old_rank), count(new.as_ref(), new_rank));
            if old.is_some() != new.is_some() {
                self.large_scopes.note_change(block.name(), new.is_some());
                self.count_deadline(block.name(), new.is_some());
            }
            if let Some(name) = NoticeName::parse(block.name()) {
                self.notices.note_change(id, name, old, new.as_ref(), &self.index.rules);
            }
        }
        if !old.zip(new.as_ref()).is_some_and(|(old, new)| old.is_same_allocation(new)) {
            self.size.subtract(old.map(RecordBlock::size).unwrap_or_default());
            self.size.add(new.as_ref().map(RecordBlock::size).unwrap_or_default());
            let new = new.map(|block| self.holes.fill(block));
            if let Some(old) = old {
                self.holes.add(old, self.size.memory);
            }
            cell.store(new, guard);
        }
        self.expiries.update(id, (old_rank, new_rank), read_ranks(&self.index, guard));
    }

    /// The totals of the namespace of a key that has no user.
    pub(crate) fn namespace_stats(&self, key: &ValueKey) -> NamespaceStats {
        self.counts.of_scope(key.scope())
    }

    /// Whether the user of `key` may have `added` more values in its namespace.
    pub(super) fn has_room_for_user(&mut self, key: &ValueKey, added: u64) -> bool {
        let count = || self.index.count(&NameRange::with_prefix(key.scope()));
        // All values of a user are in one bucket, so their number is rarely needed.
        !key.has_user()
            || self.index.hashes.bucket_len(key.bucket()) as u64 + added <= USER_VALUES_MAX
            || self.large_scopes.get_or_count(key.scope(), count) + added <= USER_VALUES_MAX
    }

    /// Removes the values under a prefix in one step. Returns how many of them had not expired.
    pub(crate) fn remove_all(&mut self, prefix: &ValueKey, now_ms: u64) -> i64 {
        self.remove_each(prefix, now_ms, Self::remove)
    }

    /// Like [`Self::remove_all`]. `remove` removes one name.
    pub(super) fn remove_each(
        &mut self,
        prefix: &ValueKey,
        now_ms: u64,
        remove: fn(&mut Self, &[u8], ValueChange),
    ) -> i64 {
        let index = Arc::clone(&self.index);
        let range = NameRange::with_prefix(prefix.name());
        let records = index.list(&range, ScanDirection::Forward, usize::MAX);
        let is_live = |record: &ValueRecord| record.expires_at_ms() > now_ms;
        index.write_batch(|| {
            for record in &records {
                let cause =
                    if is_live(record) { ValueChange::Deleted } else { ValueChange::Expired };
                remove(self, record.name(), cause);
            }
        });
        records.iter().filter(|it| is_live(it)).count() as i64
    }

    /// Frees the first `max` expired records, and all others that were written in a batch with the last
    /// of them, because the order within a batch differs between replicas.
    /// Returns whether all are freed.
    pub(super) fn remove_expired(&mut self, now_ms: u64, max: usize) -> bool {
        let mut removed = 0;
        let mut last = ExpiryRank::NONE;
        let mut repeated: usize = 0;
        while self.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            let rank = self.expiries.earliest();
            let guard = &EpochGuard::pin();
            let id = self.expiries.find_earliest(read_ranks(&self.index, guard));
            let Some(id) = id else { return false };
            if removed >= max && rank != last {
                self.sweep_excess = repeated.max(self.sweep_excess * 7 / 8);
                return false;
            }
            self.remove_id(id, ValueChange::Expired, guard);
            removed += 1;
            repeated = if rank == last { repeated + 1 } else { 0 };
            last = rank;
        }
        true
    }

    /// The most records that a call of [`Self::remove_expired`] frees, if batches keep their size.
    pub(crate) fn estimate_sweep(&self, max: usize) -> usize {
        max + self.sweep_excess
    }

    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        let earliest = self.expiries.earliest();
        if earliest == ExpiryRank::NONE { None } else { Some(earliest.at_ms) }
    }

    /// Of the record that the sweep frees next.
    pub(crate) fn next_expiry_and_version(&self) -> Option<(u64, u64)> {
        Some((self.next_expiry_ms()?, self.expiries.earliest().version()))
    }

    /// Whether more than `count` records have expired by `now_ms`.
    pub(crate) fn has_more_expired(&self, count: usize, now_ms: u64) -> bool {
        self.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && self
                .expiries
                .list_due(count, now_ms, read_ranks(&self.index, &EpochGuard::pin()))
                .is_none()
    }

    /// True if a value of `namespace` has expired by `now_ms`, or if more than `count` records have.
    pub(crate) fn may_have_expired_in(&self, namespace: &[u8], count: usize, now_ms: u64) -> bool {
        let guard = &EpochGuard::pin();
        let Some(due) = self.expiries.list_due(count, now_ms, read_ranks(&self.index, guard))
        else {
            return true;
        };
        due.filter_map(|id| self.index.cells.load(id, guard)).any(|block| {
            !ValueKey::is_reserved(block.name())
                && ValueKey::namespace_of(block.name()) == namespace
        })
    }

    /// Points a large value of a snapshot to the copy of its bytes, unless it is gone. It may have become
    /// a notice meanwhile.
    pub(crate) fn relocate(&mut self, copied: &ValueRecord, to: FileLocation) {
        let current = self.index.get(&copied.key()).filter(|it| it.version() == copied.version());
        if let Some(current) = current.or_else(|| self.find_notice_with_body(copied)) {
            self.insert(current.with_location(to));
        }
    }

    pub(crate) fn hole_bytes(&self) -> u64 {
        self.holes.total_bytes()
    }

    /// Takes the next step of a defragmentation. Begins one if none is running.
    pub(crate) fn defragment(&mut self) -> DefragmentationProgress {
        let defragmentation = self.defragmentation.get_or_insert_with(|| {
            Defragmentation::new(0..self.next_id, mem::take(&mut self.holes), self.size.memory)
        });
        let progress = defragmentation.step(&self.index.cells);
        if progress == DefragmentationProgress::Finished {
            self.defragmentation = None;
        }
        progress
    }

    /// Fills an empty table. Returns false if a name occurs twice.
    pub(crate) fn fill(&mut self, mut records: Vec<ValueRecord>) -> bool {
        // This sort is quick for the few ordered runs of a snapshot.
        records.sort_by(compare_names);
        self.load_marks(&records);
        self.index.hashes.fill(records.len(), |id| records[id].name());
        let mut previous = None::<ValueKey>;
        for record in records {
            count_record();
            if previous.replace(record.key()).is_some_and(|it| it.name() == record.name()) {
                return false;
            }
            self.set_cell(self.next_id, Some(record), &EpochGuard::pin());
            self.next_id += 1;
        }
        self.index.order.fill(&Vec::from_iter(0..self.next_id), &self.index.cells);
        true
    }
}

pub(super) type RequestId = [u8; 16];
/// Sequence number, outcome, version and number.
pub(super) type EncodedReply = [[u8; 8]; 4];
/// The place of an id in its block, the time at which it is forgotten, and an [`EncodedReply`].
pub(super) type BlockRow = [[u8; 8]; 6];

/// The remembered replies to neighbouring request ids, while an entry works on them. They are stored
/// as one record when the entry needs another block, or ends.
#[derive(Default)]
pub(super) struct ReplyBlock {
    pub(super) first_id: Option<RequestId>,
    /// In the order of their places.
    pub(super) rows: Vec<BlockRow>,
    /// The version and the expiry that the record gets, if it has changed.
    pub(super) change: Option<(u64, u64)>,
}

impl ReplyBlock {
    pub(super) fn find(&self, place: u8) -> Result<usize, usize> {
        self.rows.binary_search_by_key(&place, |row| row[0][0])
    }
}

/// Counts the values of a shard, and those of each namespace.
#[derive(Default)]
pub(super) struct ValueCounts {
    pub(super) values: u64,
    /// Of the values without a user, by [scope](ValueKey::scope).
    scopes: BTreeMap<ValueKey, NamespaceStats>,
}

impl ValueCounts {
    /// `old` and `new` are the expiry of a name, or `None` if it has no value that counts.
    pub(super) fn change(&mut self, name: &[u8], old: Option<u64>, new: Option<u64>) {
        if old == new || ValueKey::is_reserved(name) {
            return;
        }
        self.values = self.values + u64::from(new.is_some()) - u64::from(old.is_some());
        let Some(scope) = ValueKey::scope_without_user(name) else { return };
        let stats = match self.scopes.get_mut(scope) {
            Some(stats) => stats,
            None => self.scopes.entry(ValueKey::join(&[scope])).or_default(),
        };
        stats.values = stats.values + u64::from(new.is_some()) - u64::from(old.is_some());
        let [old, new] = [old, new].map(|at_ms| at_ms.filter(|at_ms| *at_ms != NEVER));
        stats.expiring = stats.expiring + u64::from(new.is_some()) - u64::from(old.is_some());
        stats.expiry_sum_ms += u128::from(new.unwrap_or(0));
        stats.expiry_sum_ms -= u128::from(old.unwrap_or(0));
        if stats.values == 0 {
            self.scopes.remove(scope);
        }
    }

    fn of_scope(&self, scope: &[u8]) -> NamespaceStats {
        self.scopes.get(scope).copied().unwrap_or_default()
    }

    /// Returns whether the scope had values.
    pub(super) fn remove_scope(&mut self, scope: &ValueKey) -> bool {
        self.scopes.remove(scope).inspect(|stats| self.values -= stats.values).is_some()
    }
}
