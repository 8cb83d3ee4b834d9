//! All users of a shard, in 1,024 buckets. Few writers, any number of readers.
//!
//! ```text
//!   name ─▶ bucket ─▶ index entry ─▶ hot record: name, sessions      read without a lock
//!                                     ├─▶ mailboxes                  ┐ under the lock
//!                                     └─▶ cold record: keys, tokens  ┘ of the bucket
//! ```
//! - [`SessionIndex::devices`] finds the sessions of a user without a lock. It writes no shared
//!   memory, so readers on different cores do not slow each other down.
//! - All other access locks the user's bucket.
//!
//! The hash that selects the bucket is fixed. Expiry and sweeps visit the buckets in order, so a
//! user must be in the same bucket on all replicas. A bucket is a contiguous range of hashes. The
//! addresses of records differ between replicas, so no replicated result may depend on them.
//!
//! | module | content |
//! |---|---|
//! | `session_index` | the look-up without a lock |
//! | `user_view`, `user_writer` | reads and changes under the lock |
//! | `mailbox_writer` | changes a mailbox, and counts the bodies that devices share |
//! | `hashed_name`, `record_index` | the hashes of a name; the hash table of a bucket |
//! | `hot_record`, `cold_record` | the layout of a user |
//! | `gateway_table` | short numbers for gateway incarnations |
//! | `revoked_sessions` | the sessions whose connections must still be closed |
//! | `bucket_contents` | the memory of a bucket |
//! | `arena`, `mapped_words` | memory that readers may access at any time |
//! | `active_snapshots` | copies users before they change |
//!
//! Limits:
//! - The lock of a bucket is exclusive, also for reading mailboxes.
//! - The signed list of devices is about half of a user's memory. Moving it to disk would need a
//!   new format of checkpoints.
//!
//! Rejected alternatives:
//! - Look-ups under the bucket's lock. Each would need two atomic instructions.
//! - The epochs of crossbeam. Pinning an epoch is a memory fence, so the CPU cannot overlap
//!   look-ups.
//! - Sessions stored directly in the hash table. Long names and additional devices would need extra
//!   tables, and resizing would copy every session.
//! - An allocation for each user's keys and push tokens. The allocator's size classes waste up to a
//!   quarter of the memory, and a freed block can be reused only in its own class.

mod active_snapshots;
mod arena;
mod bucket_contents;
mod cold_record;
mod gateway_table;
mod hashed_name;
mod hot_record;
mod mailbox_writer;
mod mapped_words;
mod record_index;
mod revoked_sessions;
mod session_index;
#[cfg(test)]
mod tests;
mod user_copies;
mod user_view;
mod user_writer;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::{
    active_snapshots::ActiveSnapshots,
    bucket_contents::{BucketContents, RecordBytes, scan_records},
    gateway_table::{OriginUse, OriginUses, SessionOrigin},
    hot_record::{HotDevice, HotRecord, RecordName},
    user_view::BucketView,
};
use super::users::{MailboxUsage, UserRecord, UserTotals};
use crate::{
    command::{PRIMARY_DEVICE, Session},
    limits::{PREFETCH_COMMANDS, USER_BUCKETS},
    os::prefetch::prefetch,
    state::{SessionRecord, StateMemory},
};

pub(crate) use active_snapshots::SnapshotCopies;
pub(crate) use hashed_name::{HashedName, UserHashes, bucket_of_fixed_hash};
pub(crate) use mailbox_writer::MailboxWriter;
pub use session_index::DeviceSessions;
pub(crate) use session_index::SessionIndex;
pub(crate) use user_view::{DeviceView, UserView};
pub(crate) use user_writer::{DeviceWriter, UserWriter};

/// What a user takes in the table of its bucket, which is between two and four fifths full.
const INDEX_BYTES_PER_USER: u64 = 16;
/// A checkpoint needs 16 bytes for each body that it copies. The room beyond the limit covers only half.
const CHECKPOINT_BYTES_PER_MESSAGE: u64 = 8;
/// The unused ends of blocks and tables add this part to the records.
const UNUSED_SPACE_DIVISOR: u64 = 16;

/// All users of a shard.
#[derive(Debug)]
pub(crate) struct UserMap {
    session_index: Arc<SessionIndex>,
    /// One lock for each bucket, so that a reader waits for at most one command. `None` if the
    /// bucket has never had a user.
    buckets: Box<[Mutex<Option<Box<BucketContents>>>]>,
    /// For each bucket, a lower bound of the earliest expiry, or `u64::MAX` if nothing expires.
    /// Written under the lock of the bucket, and read without it.
    next_expiries_ms: Box<[AtomicU64]>,
    totals: SharedTotals,
    snapshots: ActiveSnapshots,
}

impl UserMap {
    /// Creates an empty map. `key` seeds the hashes inside the buckets, so that clients cannot
    /// choose names that collide.
    pub(crate) fn new(key: &[u8; 16]) -> Self {
        let map = Self {
            session_index: Arc::new(SessionIndex::new()),
            buckets: (0..USER_BUCKETS).map(|_| Mutex::new(None)).collect(),
            next_expiries_ms: (0..USER_BUCKETS).map(|_| AtomicU64::new(u64::MAX)).collect(),
            totals: SharedTotals::default(),
            snapshots: ActiveSnapshots::default(),
        };
        map.set_key(key);
        map
    }

    /// Changes the key that names are hashed with. The map must be empty.
    pub(crate) fn set_key(&self, key: &[u8; 16]) {
        self.session_index.set_secret([1, 2, 3].map(|seed| xxh3_64_with_seed(key, seed)));
    }

    pub(crate) fn session_index(&self) -> &Arc<SessionIndex> {
        &self.session_index
    }

    pub(crate) fn snapshots(&self) -> &ActiveSnapshots {
        &self.snapshots
    }

    #[inline]
    pub(crate) fn key<'a>(&self, name: &'a [u8]) -> HashedName<'a> {
        self.session_index.key(name)
    }

    #[inline]
    fn lock_bucket(&self, number: usize) -> LockedBucket<'_> {
        let contents = MutexGuard::map(self.buckets[number].lock(), |contents| {
            &mut **contents.get_or_insert_with(BucketContents::new)
        });
        let bytes_before = contents.record_bytes();
        LockedBucket { map: self, number, totals_before: contents.totals, bytes_before, contents }
    }

    /// Totals of all users.
    pub(crate) fn totals(&self) -> UserTotals {
        self.totals.load()
    }

    /// The memory of users, keys and messages.
    pub(crate) fn memory(&self) -> StateMemory {
        let with_unused_space = |records: &AtomicU64| {
            let bytes = records.load(Ordering::Relaxed);
            bytes + bytes / UNUSED_SPACE_DIVISOR
        };
        let index_bytes = self.totals.users.load(Ordering::Relaxed) * INDEX_BYTES_PER_USER;
        let messages = self.totals.messages.load(Ordering::Relaxed);
        StateMemory {
            users: with_unused_space(&self.totals.hot_bytes) + index_bytes,
            keys: with_unused_space(&self.totals.cold_bytes),
            messages: with_unused_space(&self.totals.mailbox_bytes)
                + messages * CHECKPOINT_BYTES_PER_MESSAGE,
            ..StateMemory::default()
        }
    }

    /// For each bucket, a time before which no message and no tab expires; `u64::MAX` if the bucket has
    /// neither. Takes no lock, because leaders read all buckets every second.
    pub(crate) fn next_expiries_ms(&self) -> impl Iterator<Item = u64> {
        self.next_expiries_ms.iter().map(|at_ms| at_ms.load(Ordering::Relaxed))
    }

    /// Whether a message or a tab in a bucket may have expired.
    pub(crate) fn may_have_expired(&self, index: usize, now_ms: u64) -> bool {
        self.next_expiries_ms[index].load(Ordering::Relaxed) <= now_ms
    }

    /// Calls `read` with a user. `read` runs under the lock of the user's bucket and can delay the
    /// writer, so it should be short.
    pub(crate) fn read<R>(&self, name: &[u8], read: impl FnOnce(UserView<'_>) -> R) -> R {
        let (guard, record) = self.lock_user(name);
        read(UserView { index: &self.session_index, contents: guard.as_deref(), record })
    }

    fn lock_user(
        &self,
        name: &[u8],
    ) -> (MutexGuard<'_, Option<Box<BucketContents>>>, HotRecord<'_>) {
        let key = self.key(name);
        self.session_index.prefetch_entry(key);
        let guard = self.buckets[key.hashes.bucket()].lock();
        let (_, record) = self.session_index.find(key);
        (guard, record)
    }

    /// Changes a user. If nothing is left of the user afterwards, the record is removed.
    pub(crate) fn write<R>(&self, name: &[u8], change: impl FnOnce(&mut UserWriter<'_>) -> R) -> R {
        self.write_hashed(name, None, change)
    }

    /// Like [`Self::write`], with the hashes of `name` if the caller has them.
    #[inline]
    pub(crate) fn write_hashed<R>(
        &self,
        name: &[u8],
        hashes: Option<UserHashes>,
        change: impl FnOnce(&mut UserWriter<'_>) -> R,
    ) -> R {
        let key = hashes.map_or_else(|| self.key(name), |hashes| HashedName { name, hashes });
        debug_assert_eq!(key, self.key(name));
        self.lock_bucket(key.hashes.bucket()).write(key, change)
    }

    /// Changes the users of one bucket for which `is_affected` returns true, in no defined order.
    pub(crate) fn write_bucket(
        &self,
        number: usize,
        is_affected: impl Fn(UserView<'_>) -> bool,
        mut change: impl FnMut(&[u8], &mut UserWriter<'_>),
    ) {
        if self.buckets[number].lock().is_none() {
            return;
        }
        let index = &*self.session_index;
        let mut bucket = self.lock_bucket(number);
        let mut buffer = RecordName::default();
        let mut next_tab_expiry_ms = u64::MAX;
        // The entries stay valid, because a change moves no other user until the bucket is unlocked.
        scan_records(index, &mut index.table(number).entries(), |_, record| {
            let user = UserView { index, contents: Some(&bucket.contents), record };
            let tab_expiry_ms = if is_affected(user) {
                let name = record.name(&mut buffer);
                bucket.write(self.key(name), |user| {
                    change(name, user);
                    user.view().next_tab_expiry_ms()
                })
            } else {
                user.next_tab_expiry_ms()
            };
            next_tab_expiry_ms = next_tab_expiry_ms.min(tab_expiry_ms);
        });
        bucket.contents.next_expiry_ms =
            bucket.contents.mailboxes.next_expiry_ms().min(next_tab_expiry_ms);
    }

    /// Locks a bucket and calls `read` with it, or with `None` if the bucket has no user.
    pub(crate) fn read_bucket<R>(
        &self,
        number: usize,
        read: impl FnOnce(Option<BucketView<'_>>) -> R,
    ) -> R {
        let guard = self.buckets[number].lock();
        let contents = guard.as_deref().filter(|contents| contents.totals.users > 0);
        read(contents.map(|contents| BucketView { index: &self.session_index, number, contents }))
    }

    /// The gateway id and the incarnation of all sessions. No user is visited.
    pub(crate) fn session_gateways(&self) -> BTreeSet<(u32, u64)> {
        self.session_index.gateways.list()
    }

    /// The sessions that are marked as revoked. No user is visited.
    pub(crate) fn revoked_sessions(&self) -> Vec<Session> {
        self.session_index.revoked.list()
    }
}

/// Write access to a bucket. Dropping it compacts the bucket if needed, and publishes its totals.
#[derive(Debug)]
struct LockedBucket<'a> {
    map: &'a UserMap,
    number: usize,
    totals_before: UserTotals,
    bytes_before: RecordBytes,
    contents: MappedMutexGuard<'a, BucketContents>,
}

impl LockedBucket<'_> {
    #[inline]
    fn write<R>(
        &mut self,
        key: HashedName<'_>,
        change: impl FnOnce(&mut UserWriter<'_>) -> R,
    ) -> R {
        let mut user = UserWriter::new(&self.map.session_index, &mut self.contents, key);
        self.map.snapshots.copy_before_change(self.number, key.name, user.view());
        let result = change(&mut user);
        user.finish();
        result
    }
}

impl Drop for LockedBucket<'_> {
    fn drop(&mut self) {
        let contents = &mut *self.contents;
        contents.compact(&self.map.session_index, self.number);
        self.map.totals.replace(self.totals_before, contents.totals);
        self.map.totals.replace_bytes(self.bytes_before, contents.record_bytes());
        if contents.totals.users == 0 {
            contents.next_expiry_ms = u64::MAX;
        }
        self.map.next_expiries_ms[self.number].store(contents.next_expiry_ms, Ordering::Relaxed);
    }
}

impl Drop for UserMap {
    fn drop(&mut self) {
        // Free the index's memory now, even if readers still hold the index. Such readers
        // discard their results: see `CurrentSessionIndex`.
        self.session_index.discard();
    }
}

/// Totals of all users of a shard, updated by each change. With many shards, adding up all buckets
/// instead would take milliseconds, because of cache misses.
///
/// Several writers update the totals concurrently. A reader may see the new value of one total and
/// the old value of another.
#[derive(Debug, Default)]
struct SharedTotals {
    users: AtomicU64,
    sessions: AtomicU64,
    messages: AtomicU64,
    bytes: AtomicU64,
    repeated_messages: AtomicU64,
    repeated_bytes: AtomicU64,
    key_bytes: AtomicU64,
    hot_bytes: AtomicU64,
    cold_bytes: AtomicU64,
    mailbox_bytes: AtomicU64,
}

#[inline]
fn replace_part(total: &AtomicU64, old: u64, new: u64) {
    if old != new {
        // A negative difference wraps around. The addition wraps around as well, so the total is
        // correct.
        total.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
    }
}

impl SharedTotals {
    /// Adjusts the totals after one bucket's totals have changed from `old` to `new`.
    fn replace(&self, old: UserTotals, new: UserTotals) {
        replace_part(&self.users, old.users, new.users);
        replace_part(&self.sessions, old.sessions, new.sessions);
        replace_part(&self.messages, old.mailboxes.messages, new.mailboxes.messages);
        replace_part(&self.bytes, old.mailboxes.bytes, new.mailboxes.bytes);
        replace_part(&self.repeated_messages, old.repeated.messages, new.repeated.messages);
        replace_part(&self.repeated_bytes, old.repeated.bytes, new.repeated.bytes);
        replace_part(&self.key_bytes, old.key_bytes, new.key_bytes);
    }

    fn replace_bytes(&self, old: RecordBytes, new: RecordBytes) {
        replace_part(&self.hot_bytes, old.hot, new.hot);
        replace_part(&self.cold_bytes, old.cold, new.cold);
        replace_part(&self.mailbox_bytes, old.mailboxes, new.mailboxes);
    }

    fn load(&self) -> UserTotals {
        let load = |total: &AtomicU64| total.load(Ordering::Relaxed);
        let mailboxes = MailboxUsage { messages: load(&self.messages), bytes: load(&self.bytes) };
        UserTotals {
            users: load(&self.users),
            sessions: load(&self.sessions),
            repeated: MailboxUsage {
                messages: load(&self.repeated_messages),
                bytes: load(&self.repeated_bytes),
            },
            key_bytes: load(&self.key_bytes),
            mailboxes,
        }
    }
}

type PerUser<T> = SmallVec<[T; PREFETCH_COMMANDS]>;

/// Prefetches the users of several commands, so that their cache misses overlap.
///
/// ```text
///   index entry ─▶ hot record ─▶ mailbox ─▶ its messages
///                           └──▶ cold record
/// ```
/// Each link is usually a cache miss, and its address is known only after the link before it. So each
/// step has a loop of its own over all users.
impl UserMap {
    /// Prefetches these users, some at a time.
    pub(crate) fn prefetch_names(&self, names: &[&[u8]]) {
        for names in names.chunks(PREFETCH_COMMANDS) {
            self.prefetch(&PerUser::from_iter(names.iter().map(|name| self.key(name))));
        }
    }

    /// Prefetches what [`Self::write`] accesses for these users. Changes nothing.
    pub(crate) fn prefetch(&self, keys: &[HashedName<'_>]) {
        for key in keys {
            self.session_index.prefetch_entry(*key);
            prefetch(&self.buckets[key.hashes.bucket()]);
        }
        let mut records = PerUser::new();
        for key in keys {
            records.push(self.session_index.prefetch_record(*key));
        }
        let mut with_mail = PerUser::new();
        for (key, words) in keys.iter().zip(&records) {
            // A wrong record only wastes a prefetch.
            let Some(record) = HotRecord::at(words) else { continue };
            let has_mail = record.devices().any(|device| device.get(HotDevice::MAILBOX) != 0);
            if !has_mail && record.get(HotRecord::COLD) == 0 {
                continue;
            }
            // A bucket that is locked already is skipped, which rules out a deadlock.
            let Some(guard) = self.buckets[key.hashes.bucket()].try_lock() else { continue };
            let Some(contents) = guard.as_deref() else { continue };
            contents.prefetch_parts(record);
            if has_mail {
                with_mail.push((guard, record));
            }
        }
        for (guard, record) in &with_mail {
            let Some(contents) = guard.as_deref() else { continue };
            for device in record.devices() {
                contents.mailboxes.get(device.get(HotDevice::MAILBOX)).prefetch();
            }
        }
    }
}

/// Adds users to a map. Several threads may load the same map, each with a loader of its own. Nothing
/// else may use the map before all loaders have finished.
///
/// The loader keeps a bucket locked until it meets a user of another one, and counts sessions by itself.
/// So several loaders hardly write to shared memory.
#[derive(Debug)]
pub(crate) struct BulkLoader<'a> {
    map: &'a UserMap,
    bucket: Option<LockedBucket<'a>>,
    /// The sessions that the gateway table has not counted yet.
    origins: OriginUses,
    has_duplicate: bool,
}

impl UserMap {
    pub(crate) fn bulk_load(&self) -> BulkLoader<'_> {
        BulkLoader { map: self, bucket: None, origins: OriginUses::default(), has_duplicate: false }
    }
}

/// Returns bucket `number`, and keeps it locked in `current`.
#[inline(always)]
fn enter_bucket<'b, 'a>(
    map: &'a UserMap,
    current: &'b mut Option<LockedBucket<'a>>,
    number: usize,
) -> &'b mut LockedBucket<'a> {
    // The previous bucket is unlocked first, which rules out a deadlock between loaders.
    let previous = current.take_if(|bucket| bucket.number != number);
    let previous_users = previous.map_or(0, |bucket| bucket.contents.totals.users as usize);
    current.get_or_insert_with(|| {
        let mut bucket = map.lock_bucket(number);
        // Buckets have nearly the same size, so this saves most steps of their growth.
        map.session_index.reserve(number, previous_users - previous_users / 16);
        bucket.contents.hot.expect_words(previous_users * HotRecord::words_for(1, 1));
        bucket
    })
}

/// Counts a session in `origins`, and returns its gateway number.
#[inline(always)]
fn count_session(map: &UserMap, origins: &mut OriginUses, origin: SessionOrigin) -> u64 {
    if let Some(used) = origins.get_mut(&origin) {
        used.sessions += 1;
        return used.number;
    }
    let number = map.session_index.gateways.acquire(origin, 1);
    origins.insert(origin, OriginUse { number, sessions: 0 });
    number
}

impl BulkLoader<'_> {
    /// Adds a user whose only data is a session on the primary device.
    pub(crate) fn add_session(&mut self, name: &[u8], session: &SessionRecord) {
        let index = &*self.map.session_index;
        let key = index.key(name);
        let number = key.hashes.bucket();
        let contents = &mut *enter_bucket(self.map, &mut self.bucket, number).contents;
        index.reserve(number, contents.totals.users as usize + 1);
        let has_name = |address| HotRecord::named(index.arena.words_from(address), name).is_some();
        let is_new = index.table(number).insert_if_absent(key.hashes.keyed, has_name, || {
            let address = contents.hot.allocate(&index.arena, HotRecord::words_for(name.len(), 1));
            let words = index.arena.words_from(address);
            let device = HotRecord::absent().write_resized(words, name, 1).device_at(0);
            let origin = SessionOrigin::of(session, session.connected_at_ms);
            device.reset(PRIMARY_DEVICE);
            device.set_online(session, count_session(self.map, &mut self.origins, origin));
            contents.totals.users += 1;
            contents.totals.sessions += 1;
            address
        });
        self.has_duplicate |= !is_new;
    }

    /// Adds a user, and takes its mailboxes.
    pub(crate) fn add_user(&mut self, name: &[u8], user: &mut UserRecord<'_>) {
        let key = self.map.key(name);
        let bucket = enter_bucket(self.map, &mut self.bucket, key.hashes.bucket());
        let acquire = |origin| count_session(self.map, &mut self.origins, origin);
        self.has_duplicate |= !bucket.write(key, |writer| writer.create(user, acquire));
    }

    /// Returns false if any user was added twice.
    pub(crate) fn finish(self) -> bool {
        for (origin, used) in self.origins {
            self.map.session_index.gateways.acquire(origin, used.sessions);
        }
        !self.has_duplicate
    }
}
