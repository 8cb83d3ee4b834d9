//! Copies of users that changed after a snapshot began (copy on write).
//!
//! Invariant: a writer calls [`ActiveSnapshots::copy_before_change`] under the lock of the user's
//! bucket, before it changes the user. A snapshot visits a bucket under the same lock.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use parking_lot::Mutex;

use super::{user_copies::UserCopies, user_view::UserView};
use crate::{limits::USER_BUCKETS, state::messaging::users::UserRecord};

/// The snapshots that have begun and not ended.
#[derive(Debug, Default)]
pub(crate) struct ActiveSnapshots {
    /// Length of `snapshots`. Lets the writer skip the lock when there is no snapshot.
    count: AtomicUsize,
    snapshots: Mutex<Vec<Arc<SnapshotCopies>>>,
}

impl ActiveSnapshots {
    /// Copies a user for each snapshot that has not visited the user's bucket yet.
    #[inline]
    pub(super) fn copy_before_change(&self, bucket: usize, name: &[u8], user: UserView<'_>) {
        // No snapshot begins while an entry is applied, so the writer sees every snapshot that
        // needs this copy.
        if self.count.load(Ordering::Acquire) == 0 {
            return;
        }
        for snapshot in self.snapshots.lock().iter() {
            snapshot.copy_user(bucket, name, user);
        }
    }

    pub(crate) fn begin(&self) -> Arc<SnapshotCopies> {
        let snapshot = Arc::new(SnapshotCopies::default());
        let mut snapshots = self.snapshots.lock();
        snapshots.push(Arc::clone(&snapshot));
        self.count.store(snapshots.len(), Ordering::Release);
        snapshot
    }

    pub(crate) fn end(&self, snapshot: &Arc<SnapshotCopies>) {
        let mut snapshots = self.snapshots.lock();
        snapshots.retain(|other| !Arc::ptr_eq(other, snapshot));
        self.count.store(snapshots.len(), Ordering::Release);
    }

    /// True if writers should wait for a snapshot's copies of users.
    pub(crate) fn is_any_outrun(&self) -> bool {
        self.snapshots.lock().iter().any(|snapshot| snapshot.is_outrun())
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

/// The copied users of one snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotCopies {
    /// The copies in each bucket; `None` once the snapshot has visited the bucket. Lock order: the
    /// bucket's lock in `UserMap` first, then this one.
    buckets: Box<[Mutex<Option<UserCopies>>]>,
    /// The memory of all copies in `buckets`. It is changed under the lock of the bucket concerned.
    bytes: AtomicU64,
    /// Writers wait while `bytes` is above this.
    bytes_max: AtomicU64,
}

impl Default for SnapshotCopies {
    fn default() -> Self {
        let bucket = |_| Mutex::new(Some(UserCopies::default()));
        let buckets = (0..USER_BUCKETS).map(bucket).collect();
        Self { buckets, bytes: AtomicU64::new(0), bytes_max: AtomicU64::new(u64::MAX) }
    }
}

impl SnapshotCopies {
    fn copy_user(&self, bucket: usize, name: &[u8], user: UserView<'_>) {
        let Some(bucket) = self.buckets.get(bucket) else { return };
        if let Some(copies) = bucket.lock().as_mut()
            && !copies.contains(name)
        {
            let mut record = UserRecord::default();
            user.read_into(&mut record);
            let bytes_before = copies.memory_bytes();
            copies.insert(name, &record);
            self.bytes.fetch_add((copies.memory_bytes() - bytes_before) as u64, Ordering::Relaxed);
        }
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn slow_writers_beyond(&self, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    pub(crate) fn is_outrun(&self) -> bool {
        self.memory_bytes() > self.bytes_max.load(Ordering::Relaxed)
    }

    /// Removes and returns the copies of a bucket, when the snapshot visits it. From then on, no
    /// more copies are made for this bucket.
    pub(crate) fn take_bucket(&self, bucket: usize) -> Option<UserCopies> {
        let copies = self.buckets.get(bucket)?.lock().take()?;
        self.bytes.fetch_sub(copies.memory_bytes() as u64, Ordering::Relaxed);
        Some(copies)
    }
}
