//! Session look-ups without a lock.
//!
//! ```text
//!   heads, one for each bucket ──▶ index entry ──▶ hot record ──▶ gateway table
//! ```
//! Writers change all of these while they are read. A reader detects that and tries again (see
//! `seqlock`).
//!
//! A reader may hold the index for a short time after the map has been dropped. The memory
//! therefore stays mapped until the last reference to the index is dropped.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use smallvec::SmallVec;

use super::{
    arena::{Arena, ArenaBlock},
    gateway_table::GatewayTable,
    hashed_name::{HashSecret, HashedName, UserHashes},
    hot_record::HotRecord,
    record_index::{RecordEntry, RecordIndex, entries_for},
    revoked_sessions::RevokedSessionTable,
};
use crate::{
    command::PRIMARY_DEVICE,
    limits::USER_BUCKETS,
    os::prefetch::prefetch_bytes,
    state::{SessionRecord, seqlock},
};

/// Number of lock-free attempts before a reader falls back to the bucket lock.
const ATTEMPTS_MAX: usize = 64;
/// Number of users whose memory a batch prefetches together. Larger groups are slower.
const PREFETCH_USERS: usize = 16;
/// A prefetch covers a record with this many devices.
const PREFETCH_DEVICES: usize = 2;
const ORDER_BITS: u32 = 6;

/// The numbers of a user's devices, ascending, each with its session if it is connected. Ended tabs are
/// left out.
pub type DeviceSessions = SmallVec<[(u16, Option<SessionRecord>); 2]>;

/// Writes kept interrupting the reader. It must take the lock of the user's bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NeedsLock;

#[derive(Debug, Default)]
#[repr(align(16))]
struct BucketHead {
    /// Guards the bucket's table and its hot records.
    version: AtomicU64,
    /// The address and the order of the table's block; 0 before the first user.
    table: AtomicU64,
}

/// A look-up of a batch, between its steps.
#[derive(Clone, Copy, Debug, Default)]
struct PendingSearch<'a> {
    hashes: UserHashes,
    /// The version of the bucket before its table was read. `None` during a write.
    version: Option<u64>,
    /// What the next step reads: first the table, then the record that is probably the user's.
    words: &'a [AtomicU64],
}

/// The memory that readers access without a lock.
#[derive(Debug)]
pub(crate) struct SessionIndex {
    heads: [BucketHead; USER_BUCKETS],
    secret: [AtomicU64; 3],
    /// Every look-up reads a table. Apart from the records, the tables lie on few pages.
    pub(super) tables: Arena,
    /// Holds the hot records.
    pub(super) arena: Arena,
    pub(super) gateways: GatewayTable,
    /// Look-ups do not read it.
    pub(super) revoked: RevokedSessionTable,
}

impl SessionIndex {
    pub(super) fn new() -> Self {
        Self {
            heads: std::array::from_fn(|_| BucketHead::default()),
            secret: Default::default(),
            tables: Arena::default(),
            arena: Arena::default(),
            gateways: GatewayTable::default(),
            revoked: RevokedSessionTable::default(),
        }
    }

    /// Sets the key of the keyed hash. The map must be empty.
    pub(super) fn set_secret(&self, secret: HashSecret) {
        for (word, value) in self.secret.iter().zip(secret) {
            word.store(value, Relaxed);
        }
    }

    #[inline(always)]
    pub(crate) fn key<'a>(&self, name: &'a [u8]) -> HashedName<'a> {
        let [first, second, third] = &self.secret;
        let secret = [first.load(Relaxed), second.load(Relaxed), third.load(Relaxed)];
        HashedName { name, hashes: UserHashes::new(name, secret) }
    }

    #[inline(always)]
    pub(super) fn version(&self, bucket: usize) -> &AtomicU64 {
        &self.heads[bucket].version
    }

    #[inline(always)]
    fn table_block(&self, bucket: usize) -> ArenaBlock {
        let word = self.heads[bucket].table.load(Relaxed);
        ArenaBlock { address: word >> ORDER_BITS, order: word as u32 % (1 << ORDER_BITS) }
    }

    #[inline(always)]
    fn table_in(&self, block: ArenaBlock) -> RecordIndex<'_> {
        let words = self.tables.words_from(block.address);
        RecordIndex(words.get(..1 << block.order).unwrap_or_default())
    }

    #[inline(always)]
    pub(super) fn table(&self, bucket: usize) -> RecordIndex<'_> {
        self.table_in(self.table_block(bucket))
    }

    /// Makes room for `users` in the table of a locked bucket.
    #[inline]
    pub(super) fn reserve(&self, bucket: usize, users: usize) {
        let table = self.table(bucket);
        if entries_for(users) > table.0.len() {
            self.replace_table(bucket, users, &table.entries());
        }
    }

    /// Gives a locked bucket a new table with room for `users`. Readers use the old table meanwhile.
    pub(super) fn replace_table(&self, bucket: usize, users: usize, entries: &[RecordEntry]) {
        let block = self.tables.take(entries_for(users));
        let table = self.table_in(block);
        table.0.iter().for_each(|word| word.store(0, Relaxed));
        for entry in entries {
            table.insert(entry.hash(), entry.address());
        }
        let old = self.table_block(bucket);
        let word = block.address << ORDER_BITS | u64::from(block.order);
        seqlock::write(self.version(bucket), || self.heads[bucket].table.store(word, Relaxed));
        if old.address != 0 {
            self.tables.free(old);
        }
    }

    #[inline(always)]
    pub(super) fn record_at(&self, address: u64) -> HotRecord<'_> {
        HotRecord::at(self.arena.words_from(address)).unwrap_or(HotRecord::absent())
    }

    /// The address and the record of a user. An absent user has address 0.
    #[inline(always)]
    pub(super) fn find(&self, key: HashedName<'_>) -> (u64, HotRecord<'_>) {
        for address in self.table(key.hashes.bucket()).candidates(key.hashes.keyed) {
            let words = self.prefetch_at(address, key.name.len());
            if let Some(record) = HotRecord::named(words, key.name) {
                return (address, record);
            }
        }
        (0, HotRecord::absent())
    }

    /// Prefetches a record, and returns the words from its start on.
    #[inline(always)]
    pub(super) fn prefetch_at(&self, address: u64, name_bytes: usize) -> &[AtomicU64] {
        let words = self.arena.words_from(address);
        let len = HotRecord::words_for(name_bytes, PREFETCH_DEVICES);
        prefetch_bytes(words.as_ptr(), len * size_of::<u64>());
        words
    }

    /// The first step of a prefetch.
    #[inline(always)]
    pub(super) fn prefetch_entry(&self, key: HashedName<'_>) {
        self.table(key.hashes.bucket()).prefetch(key.hashes.keyed);
    }

    /// The second step of a prefetch. Returns the words that probably begin with the user's record.
    #[inline(always)]
    pub(super) fn prefetch_record(&self, key: HashedName<'_>) -> &[AtomicU64] {
        match self.table(key.hashes.bucket()).candidates(key.hashes.keyed).next() {
            Some(address) => self.prefetch_at(address, key.name.len()),
            None => &[],
        }
    }

    /// Finds the session of a device. Any thread may call this at any time. It writes no shared
    /// memory.
    #[inline(always)]
    pub(crate) fn session(
        &self,
        key: HashedName<'_>,
        device: u16,
    ) -> Result<Option<SessionRecord>, NeedsLock> {
        self.read(key, |record| record.device_at(record.rank_of(device)?).session(&self.gateways))
    }

    /// Like [`Self::session`], for all devices of a user. Replaces the content of `out`.
    #[inline(never)]
    pub(crate) fn devices(
        &self,
        key: HashedName<'_>,
        out: &mut DeviceSessions,
    ) -> Result<(), NeedsLock> {
        self.read(key, |record| self.list_devices(record, out))
    }

    #[inline(always)]
    pub(super) fn list_devices(&self, record: HotRecord<'_>, out: &mut DeviceSessions) {
        out.clear();
        if record.implies_primary() {
            out.push((PRIMARY_DEVICE, None));
        }
        for device in record.devices() {
            let session = device.session(&self.gateways);
            if session.is_some() || device.tab_expiry_ms().is_none() {
                out.push((device.number(), session));
            }
        }
    }

    /// Repeats `read` until no write has overlapped with it.
    #[inline(always)]
    fn read<R>(
        &self,
        key: HashedName<'_>,
        mut read: impl FnMut(HotRecord<'_>) -> R,
    ) -> Result<R, NeedsLock> {
        let version = self.version(key.hashes.bucket());
        for _ in 0..ATTEMPTS_MAX {
            if let Some(before) = seqlock::begin_read(version) {
                let (_, record) = self.find(key);
                let result = read(record);
                if seqlock::is_unchanged(version, before) {
                    return Ok(result);
                }
            }
            std::hint::spin_loop();
        }
        Err(NeedsLock)
    }

    /// Like [`Self::devices`] for each name, in order. `found` gets the name and the result. Prefetches
    /// the memory of several users at a time, so that their cache misses overlap.
    #[inline]
    pub(crate) fn devices_of_each(
        &self,
        names: &[&[u8]],
        mut found: impl FnMut(&[u8], Result<&mut DeviceSessions, NeedsLock>),
    ) {
        let mut searches = [PendingSearch::default(); PREFETCH_USERS];
        let mut devices = DeviceSessions::new();
        for names in names.chunks(PREFETCH_USERS) {
            for (name, search) in names.iter().zip(&mut searches) {
                self.begin_search(name, search);
            }
            for (name, search) in names.iter().zip(&mut searches) {
                self.continue_search(name, search);
            }
            for (name, search) in names.iter().zip(&searches) {
                let result = self.finish_search(name, search, &mut devices);
                found(name, result.map(|()| &mut devices));
            }
        }
    }

    #[inline]
    fn begin_search<'a>(&'a self, name: &[u8], search: &mut PendingSearch<'a>) {
        let hashes = self.key(name).hashes;
        let version = seqlock::begin_read(self.version(hashes.bucket()));
        let table = self.table(hashes.bucket());
        table.prefetch(hashes.keyed);
        *search = PendingSearch { hashes, version, words: table.0 };
    }

    #[inline]
    fn continue_search<'a>(&'a self, name: &[u8], search: &mut PendingSearch<'a>) {
        let address = RecordIndex(search.words).candidates(search.hashes.keyed).next();
        search.words = self.prefetch_at(address.unwrap_or(0), name.len());
    }

    /// Searches again if the user is absent, shares its tag, or its bucket has changed meanwhile.
    #[inline]
    fn finish_search(
        &self,
        name: &[u8],
        search: &PendingSearch<'_>,
        out: &mut DeviceSessions,
    ) -> Result<(), NeedsLock> {
        if let Some(before) = search.version
            && let Some(record) = HotRecord::named(search.words, name)
        {
            self.list_devices(record, out);
            if seqlock::is_unchanged(self.version(search.hashes.bucket()), before) {
                return Ok(());
            }
        }
        self.devices(HashedName { name, hashes: search.hashes }, out)
    }

    /// Returns all memory to the system. Concurrent readers get wrong results, so call this only
    /// when the index is no longer needed.
    pub(super) fn discard(&self) {
        self.tables.discard();
        self.arena.discard();
        self.gateways.discard();
    }
}
