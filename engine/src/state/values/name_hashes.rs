//! Finds the id of a name. Each bucket has a table of its own, so a table is quick to rebuild.
//!
//! An entry is one word: 31 bits of the name's hash, and the id. A search is linear, and ends at an
//! empty entry. Entries never move within a table, so a reader misses no name that stays. The seed of
//! the hash is random, so callers sort whatever they list.

use std::{
    hash::BuildHasher,
    hint::black_box,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use arc_swap::ArcSwap;
use foldhash::quality::RandomState;
use smallvec::SmallVec;

use super::cells::RecordId;
use crate::{
    budget::{count_record, pause_if_due},
    limits::VALUE_BUCKETS,
    value::{bucket_of_name, parallel::map_parts},
};

const EMPTY: u64 = 0;
const REMOVED: u64 = 1;

/// Where a name is looked for.
#[derive(Clone, Copy)]
pub(super) struct NameHash {
    bucket: usize,
    /// Its lowest bit is set, so that no entry equals `EMPTY` or `REMOVED`.
    hash: u32,
}

impl NameHash {
    fn entry(self, id: RecordId) -> u64 {
        u64::from(self.hash) << 32 | u64::from(id)
    }
}

#[derive(Default)]
struct HashTable {
    entries: Box<[AtomicU64]>,
    names: AtomicUsize,
    /// The entries that are not empty. At most four fifths of all.
    used: AtomicUsize,
}

impl HashTable {
    /// Fills the table to two thirds. That takes 10 to 12 bytes a name until the next rebuild.
    fn build(entries: &[u64]) -> Arc<Self> {
        let len = entries.len() * 3 / 2 + 8;
        let table = Self { entries: (0..len).map(|_| EMPTY.into()).collect(), ..Self::default() };
        for entry in entries {
            table.add(*entry);
        }
        Arc::new(table)
    }

    #[inline]
    fn probe(&self, hash: u32) -> impl Iterator<Item = &AtomicU64> {
        let start = (u64::from(hash) * self.entries.len() as u64) >> 32;
        let (before, after) = self.entries.split_at(start as usize);
        after.iter().chain(before)
    }

    #[inline]
    fn find<T>(&self, hash: u32, check: impl Fn(RecordId) -> Option<T>) -> Option<T> {
        let entries = self.probe(hash).map(|it| it.load(Ordering::Acquire));
        let mut candidates = entries.take_while(|it| *it != EMPTY);
        candidates.find_map(|it| if it >> 32 == u64::from(hash) { check(it as u32) } else { None })
    }

    fn add(&self, entry: u64) {
        let is_free = |it: &&AtomicU64| it.load(Ordering::Relaxed) <= REMOVED;
        let free = self.probe((entry >> 32) as u32).find(is_free).expect("no table is full");
        // Only one thread writes, and plain stores are quicker than atomic additions.
        let used = self.used.load(Ordering::Relaxed);
        self.used
            .store(used + usize::from(free.load(Ordering::Relaxed) == EMPTY), Ordering::Relaxed);
        self.names.store(self.names.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        free.store(entry, Ordering::Release);
    }

    fn list(&self) -> Vec<u64> {
        self.entries
            .iter()
            .map(|it| it.load(Ordering::Acquire))
            .filter(|it| *it > REMOVED)
            .collect()
    }
}

/// Any thread may read. One thread at a time writes.
pub(super) struct NameHashes {
    tables: Box<[ArcSwap<HashTable>]>,
    hasher: RandomState,
}

impl Default for NameHashes {
    fn default() -> Self {
        let empty = Arc::<HashTable>::default();
        let tables = (0..VALUE_BUCKETS).map(|_| Arc::clone(&empty).into()).collect();
        Self { tables, hasher: RandomState::default() }
    }
}

impl NameHashes {
    #[inline]
    pub(super) fn hash(&self, name: &[u8]) -> NameHash {
        NameHash {
            bucket: bucket_of_name(name),
            hash: (self.hasher.hash_one(name) >> 32) as u32 | 1,
        }
    }

    /// Calls `check` for each id with this hash, until it accepts one.
    #[inline]
    pub(super) fn find<T>(&self, at: NameHash, check: impl Fn(RecordId) -> Option<T>) -> Option<T> {
        self.tables[at.bucket].load().find(at.hash, check)
    }

    /// The first id for each of these hashes. Their waits for memory overlap, because no guard is
    /// taken or dropped between them.
    pub(super) fn find_first_ids(&self, hashes: &[NameHash], ids: &mut impl Extend<RecordId>) {
        // A thread gets this many guards of an `ArcSwap` cheaply, if it holds two others.
        const GUARDS: usize = 6;
        for hashes in hashes.chunks(GUARDS) {
            let tables: SmallVec<[_; GUARDS]> =
                hashes.iter().map(|at| self.tables[at.bucket].load()).collect();
            let searches = || tables.iter().zip(hashes);
            let starts = searches().filter_map(|(table, at)| table.probe(at.hash).next());
            black_box(starts.fold(0, |sum, entry| sum ^ entry.load(Ordering::Relaxed)));
            ids.extend(searches().filter_map(|(table, at)| table.find(at.hash, Some)));
        }
    }

    pub(super) fn insert(&self, at: NameHash, id: RecordId) {
        let table = self.tables[at.bucket].load();
        if (table.used.load(Ordering::Relaxed) + 1) * 5 <= table.entries.len() * 4 {
            return table.add(at.entry(id));
        }
        let mut entries = table.list();
        entries.push(at.entry(id));
        self.tables[at.bucket].store(HashTable::build(&entries));
    }

    pub(super) fn remove(&self, at: NameHash, id: RecordId) {
        let table = self.tables[at.bucket].load();
        let is_own = |it: &&AtomicU64| it.load(Ordering::Relaxed) == at.entry(id);
        let Some(entry) = table.probe(at.hash).find(is_own) else { return };
        entry.store(REMOVED, Ordering::Release);
        if table.names.fetch_sub(1, Ordering::Relaxed) * 8 < table.entries.len() {
            self.tables[at.bucket].store(HashTable::build(&table.list()));
        }
    }

    pub(super) fn bucket_len(&self, bucket: usize) -> usize {
        self.tables[bucket].load().names.load(Ordering::Relaxed)
    }

    pub(super) fn list_bucket(&self, bucket: usize) -> impl Iterator<Item = RecordId> + use<> {
        let entries = self.tables.get(bucket).map(|table| table.load().list());
        entries.into_iter().flatten().map(|entry| entry as RecordId)
    }

    /// Fills the empty tables on all cores. The id of a name is its position.
    pub(super) fn fill<'a>(&self, count: usize, name_at: impl Fn(usize) -> &'a [u8] + Sync) {
        let parts = map_parts(count, 1, |ids| {
            let mut buckets = vec![Vec::new(); VALUE_BUCKETS];
            for id in ids {
                count_record();
                let at = self.hash(name_at(id));
                buckets[at.bucket].push(at.entry(id as RecordId));
            }
            buckets
        });
        map_parts(VALUE_BUCKETS, count / VALUE_BUCKETS, |buckets| {
            for bucket in buckets {
                pause_if_due();
                let entries: Vec<_> = parts.iter().flat_map(|it| &it[bucket]).copied().collect();
                if !entries.is_empty() {
                    self.tables[bucket].store(HashTable::build(&entries));
                }
            }
        });
    }
}
