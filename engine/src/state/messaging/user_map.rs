//! All users of a shard, in 1,024 buckets. Few writers, any number of readers.
//!
//! ```text
//!   name ──hash──▶ bucket ──▶ session index: slots of 48 bytes     sessions; read without a lock
//!                     └─────▶ lock ──▶ bucket contents             mailboxes, push tokens, keys
//! ```
//! - [`SessionIndex::devices`] finds the sessions of a user without a lock. It writes no shared
//!   memory, so readers on different cores do not slow each other down.
//! - All other access locks the user's bucket.
//!
//! The hash that selects the bucket is fixed. Expiry and sweeps visit the buckets in order, so a
//! user must be in the same bucket on all replicas. A bucket is a contiguous range of hashes. The
//! order of users *within* a bucket may differ between replicas, so no replicated result may depend
//! on it.
//!
//! | module | content |
//! |---|---|
//! | `session_index` | the look-up without a lock |
//! | `slot`, `slot_table` | a device in 48 bytes; the hash table of a bucket |
//! | `arena`, `mapped_words` | memory that readers may access at any time |
//! | `gateway_table` | short numbers for gateway incarnations |
//! | `bucket`, `side_table`, `slab` | what the lock of a bucket guards |
//! | `bulk_load` | adds the users of a checkpoint |
//! | `prefetch` | loads the memory of users before they are changed |
//! | `active_snapshots` | copies users before they change |
//!
//! Limits:
//! - A user gets no slots with more than 32 devices, or if the table is full. A shard's tables hold
//!   56 million devices.
//! - The lock of a bucket is exclusive, also for reading mailboxes. A look-up of an absent user
//!   takes the lock if the bucket has users without a slot.
//! - The signed list of devices is about half of a user's memory. Moving it to disk would need a
//!   new format of checkpoints.
//! - Small shards need more memory for each session: 238 bytes with 100,000 sessions.

mod active_snapshots;
mod arena;
mod bucket;
mod bulk_load;
mod gateway_table;
mod mapped_words;
mod prefetch;
mod session_index;
mod side_table;
mod slab;
mod slot;
mod slot_table;

use std::collections::BTreeSet;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::{active_snapshots::ActiveSnapshots, bucket::BucketContents};
use super::users::{MailboxUsage, UserRecord, UserTotals};
use crate::limits::USER_BUCKETS;

pub(crate) use active_snapshots::SnapshotCopies;
pub(crate) use bucket::LockedBucket;
pub(crate) use bulk_load::BulkLoader;
pub use session_index::DeviceSessions;
pub(crate) use session_index::SessionIndex;

/// All users of a shard.
#[derive(Debug)]
pub(crate) struct UserMap {
    session_index: Arc<SessionIndex>,
    /// One lock for each bucket, so that a reader waits for at most one command. `None` if the
    /// bucket has no user.
    buckets: Box<[Mutex<Option<Box<BucketContents>>>]>,
    /// For each bucket, a lower bound of the earliest expiry, or `u64::MAX` if it has no message.
    /// Written under the lock of the bucket, and read without it.
    next_expiries_ms: Box<[AtomicU64]>,
    totals: SharedTotals,
    /// Seeds the hash maps inside buckets.
    seed: u64,
    snapshots: ActiveSnapshots,
}

impl UserMap {
    /// Creates an empty map. `key` seeds the hashes inside the buckets, so that clients cannot
    /// choose names that collide.
    ///
    /// # Panics
    /// If the process has no address space left. This is treated like a failed allocation.
    pub(crate) fn new(key: &[u8; 16]) -> Self {
        #[allow(clippy::expect_used)]
        let session_index = SessionIndex::new().expect("address space for the session index");
        let map = Self {
            session_index: Arc::new(session_index),
            buckets: (0..USER_BUCKETS).map(|_| Mutex::new(None)).collect(),
            next_expiries_ms: (0..USER_BUCKETS).map(|_| AtomicU64::new(u64::MAX)).collect(),
            totals: SharedTotals::default(),
            seed: xxh3_64_with_seed(key, 1),
            snapshots: ActiveSnapshots::default(),
        };
        map.set_key(key);
        map
    }

    /// Changes the key that long names are hashed with. The map must be empty.
    pub(crate) fn set_key(&self, key: &[u8; 16]) {
        self.session_index.set_secret([xxh3_64_with_seed(key, 2), xxh3_64_with_seed(key, 3)]);
    }

    pub(crate) fn session_index(&self) -> &Arc<SessionIndex> {
        &self.session_index
    }

    pub(crate) fn snapshots(&self) -> &ActiveSnapshots {
        &self.snapshots
    }

    /// Locks bucket `index` for writing and calls `access` with it. Allocates the `BucketContents`
    /// if the bucket is empty.
    fn with_bucket<R>(&self, index: usize, access: impl FnOnce(&mut LockedBucket<'_>) -> R) -> R {
        let mut guard = self.buckets[index].lock();
        let contents = guard.get_or_insert_with(|| Box::new(BucketContents::new(self.seed)));
        let table = self.session_index.table(index);
        let totals_before = contents.totals;
        let result = access(&mut LockedBucket { index: &self.session_index, table, contents });
        self.totals.replace(totals_before, contents.totals);
        let next_expiry_ms = if contents.is_empty() {
            *guard = None;
            u64::MAX
        } else {
            contents.next_expiry_ms
        };
        self.next_expiries_ms[index].store(next_expiry_ms, Ordering::Relaxed);
        result
    }

    /// Totals of all users.
    pub(crate) fn totals(&self) -> UserTotals {
        self.totals.load()
    }

    /// For each bucket, a time before which no message expires; `u64::MAX` if the bucket has no
    /// message. Takes no lock, because leaders read all buckets every second.
    pub(crate) fn next_expiries_ms(&self) -> impl Iterator<Item = u64> {
        self.next_expiries_ms.iter().map(|at_ms| at_ms.load(Ordering::Relaxed))
    }

    /// Whether a message in a bucket may have expired.
    pub(crate) fn may_have_expired(&self, index: usize, now_ms: u64) -> bool {
        self.next_expiries_ms[index].load(Ordering::Relaxed) <= now_ms
    }

    /// Calls `read` with a user, or with `None` if the user has no record. `read` runs under the
    /// lock of the user's bucket and can delay the writer, so it should be short.
    pub(crate) fn read<R>(&self, user: &[u8], read: impl FnOnce(Option<&UserRecord>) -> R) -> R {
        let key = self.session_index.key(user);
        self.read_bucket(key.bucket, |bucket| match bucket {
            Some(bucket) => bucket.read(user, &key, read),
            None => read(None),
        })
    }

    /// Changes a user. A missing record is created first. If the record is empty after the change,
    /// it is removed.
    pub(crate) fn write<R>(&self, user: &[u8], change: impl FnOnce(&mut UserRecord) -> R) -> R {
        let key = self.session_index.key(user);
        let index = key.bucket;
        let before_change =
            |record: Option<&UserRecord>| self.snapshots.copy_before_change(index, user, record);
        self.with_bucket(index, |bucket| bucket.change(user, &key, before_change, change))
    }

    /// Changes the users of one bucket for which `is_affected` returns true.
    pub(crate) fn write_bucket(
        &self,
        index: usize,
        is_affected: impl Fn(&UserRecord) -> bool,
        change: impl FnMut(&[u8], &mut UserRecord),
    ) {
        if self.buckets[index].lock().is_none() {
            return;
        }
        let before_change = |name: &[u8], user: &UserRecord| {
            self.snapshots.copy_before_change(index, name, Some(user));
        };
        self.with_bucket(index, |bucket| {
            bucket.change_affected_users(is_affected, before_change, change);
        });
    }

    /// Locks a bucket and calls `read` with it, or with `None` if the bucket has no user.
    pub(crate) fn read_bucket<R>(
        &self,
        index: usize,
        read: impl FnOnce(Option<&mut LockedBucket<'_>>) -> R,
    ) -> R {
        let mut guard = self.buckets[index].lock();
        let mut bucket = guard.as_deref_mut().map(|contents| LockedBucket {
            index: &self.session_index,
            table: self.session_index.table(index),
            contents,
        });
        read(bucket.as_mut())
    }

    /// The gateway id and the incarnation of all sessions. Only users who fit no slot are visited.
    pub(crate) fn session_gateways(&self) -> BTreeSet<(u32, u64)> {
        let mut gateways = BTreeSet::from_iter(self.session_index.gateways.list());
        for bucket in self.buckets.iter() {
            let bucket = bucket.lock();
            let users = bucket.iter().flat_map(|contents| contents.overflow.values());
            let sessions = users.flat_map(UserRecord::devices).filter_map(|device| device.session);
            gateways.extend(sessions.map(|session| (session.gateway_id, session.incarnation)));
        }
        gateways
    }

    /// Adds a user. Returns false, and changes nothing, if the user exists.
    pub(crate) fn insert(&self, name: &[u8], user: UserRecord) -> bool {
        self.write(name, |record| {
            let is_new = record.devices().is_empty();
            if is_new {
                *record = user;
            }
            is_new
        })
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
}

impl SharedTotals {
    /// Adjusts the totals after one bucket's totals have changed from `old` to `new`.
    fn replace(&self, old: UserTotals, new: UserTotals) {
        let replace = |total: &AtomicU64, old: u64, new: u64| {
            if old != new {
                // A negative difference wraps around. The addition wraps around as well, so the
                // total is correct.
                total.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
            }
        };
        replace(&self.users, old.users, new.users);
        replace(&self.sessions, old.sessions, new.sessions);
        replace(&self.messages, old.mailboxes.messages, new.mailboxes.messages);
        replace(&self.bytes, old.mailboxes.bytes, new.mailboxes.bytes);
    }

    fn load(&self) -> UserTotals {
        let load = |total: &AtomicU64| total.load(Ordering::Relaxed);
        let mailboxes = MailboxUsage { messages: load(&self.messages), bytes: load(&self.bytes) };
        UserTotals { users: load(&self.users), sessions: load(&self.sessions), mailboxes }
    }
}

#[cfg(test)]
mod tests;
