//! Builds a state from a checkpoint or an export, and updates the locations of moved messages.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    AccessTable, ReplicatedState, Revocations,
    messaging::{
        dedup::Dedup,
        user_map::{BulkLoader, UserView},
        users::{MessageLocation, QueuedMessage},
    },
    meta::MetaState,
};
use crate::{LogId, ValueKey, planted};

/// The values in this namespace say which cluster owns the storage of files. A restored copy must
/// not inherit them.
const STORAGE_NAMESPACE: &[u8] = b"switchboard.storage";

impl ReplicatedState {
    /// Returns a loader that adds users in the order of a checkpoint, bucket by bucket.
    pub(crate) fn bulk_load(&self) -> BulkLoader<'_> {
        self.users.bulk_load()
    }

    /// Sets everything that a checkpoint or export has besides the header and the users.
    pub(crate) fn restore_tables(
        &mut self,
        dedup: Dedup,
        revocations: Revocations,
        access: AccessTable,
        meta: MetaState,
    ) {
        *self.dedup.get_mut() = dedup;
        *self.revocations.get_mut() = Arc::new(revocations);
        *self.access.get_mut() = access;
        *self.meta.get_mut() = Arc::new(meta);
    }

    /// Gives a restored state a new generation, membership and cluster id. The new log continues
    /// after `index`, in the term of the backup.
    pub(crate) fn reset_after_restore(
        &self,
        generation: u8,
        index: u64,
        membership: Bytes,
        cluster_id: [u8; 16],
    ) {
        if let Ok(namespace) = ValueKey::new(b"", STORAGE_NAMESPACE, b"")
            && !planted::COPY_OWNS_FILES.is_planted()
        {
            self.values.table.lock().remove_all(&namespace, 0);
        }
        let mut header = self.header.write();
        header.generation = generation;
        header.applied = header.applied.map(|at| LogId::new(at.term, index));
        header.hand_over.take_if(|it| it.is_move());
        header.membership = header.applied.map(|at| (at, membership));
        let mut meta = self.meta.write();
        let mut next = Arc::unwrap_or_clone(Arc::clone(&meta));
        next.reset_after_restore(cluster_id, header.last_position());
        *meta = Arc::new(next);
    }

    /// Calls `new_location` for each message in a bucket, and updates the message's location if the
    /// result is `Some`.
    pub(crate) fn relocate_messages(
        &self,
        bucket: usize,
        new_location: impl Fn(&QueuedMessage) -> Option<MessageLocation>,
    ) {
        let has_moved = |message: &QueuedMessage| new_location(message).is_some();
        let has_moved_record = |user: UserView<'_>| {
            user.devices().any(|device| {
                device.mailbox().iter().any(has_moved)
                    || device.keys().is_some_and(|keys| has_moved(&keys.record))
            })
        };
        let relocate = |message: &mut QueuedMessage| {
            if let Some(location) = new_location(message) {
                message.set_location(location);
            }
        };
        self.users.write_bucket(bucket, has_moved_record, |_, user| {
            user.for_each_device(|device| {
                device.change_mailbox(|mailbox| mailbox.iter_mut().for_each(relocate));
                if let Some(mut keys) = device.view().keys() {
                    relocate(&mut keys.record);
                    device.set_keys(Some(&keys));
                }
            });
        });
    }
}
