//! Copies of users that changed after a snapshot began (copy on write).
//!
//! Invariant: a writer calls [`ActiveSnapshots::copy_before_change`] under the lock of the user's
//! bucket, before it changes the user. A snapshot visits a bucket under the same lock.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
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

    #[cfg(test)]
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
}

impl Default for SnapshotCopies {
    fn default() -> Self {
        let bucket = |_| Mutex::new(Some(UserCopies::default()));
        Self { buckets: (0..USER_BUCKETS).map(bucket).collect() }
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
            copies.insert(name, &record);
        }
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        let of_bucket = |bucket: &Mutex<Option<UserCopies>>| {
            bucket.lock().as_ref().map_or(0, UserCopies::memory_bytes)
        };
        self.buckets.iter().map(of_bucket).sum::<usize>() as u64
    }

    /// Removes and returns the copies of a bucket, when the snapshot visits it. From then on, no
    /// more copies are made for this bucket.
    pub(crate) fn take_bucket(&self, bucket: usize) -> Option<UserCopies> {
        self.buckets.get(bucket)?.lock().take()
    }
}
