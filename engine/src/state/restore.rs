//! Builds a state from a checkpoint or an export, and updates the locations of moved messages.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    AccessTable, ReplicatedState, Revocations,
    dedup::Dedup,
    meta::MetaState,
    user_map::BulkLoader,
    users::{DeviceRecord, MessageLocation, QueuedMessage, UserRecord},
};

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

    /// Gives a restored state a new generation, membership and cluster id. The last applied log id
    /// stays, so the new log continues after it.
    pub(crate) fn reset_after_restore(
        &self,
        generation: u8,
        membership: Bytes,
        cluster_id: [u8; 16],
    ) {
        let mut header = self.header.write();
        header.generation = generation;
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
        let has_moved_record = |user: &UserRecord| {
            let mut records = user.devices().iter().flat_map(DeviceRecord::stored_records);
            records.any(|message| new_location(message).is_some())
        };
        self.users.write_bucket(bucket, has_moved_record, |_, user| {
            let devices = user.devices_mut().iter_mut();
            for message in devices.flat_map(DeviceRecord::stored_records_mut) {
                if let Some(location) = new_location(message) {
                    message.set_location(location);
                }
            }
        });
    }
}
