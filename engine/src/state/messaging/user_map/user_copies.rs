//! The users of one bucket as they were when a snapshot began.
//!
//! The copies are encoded as in an export. A `UserRecord` would take five times the memory of a small user.

use std::hash::BuildHasher as _;

use bytes::BytesMut;
use foldhash::fast::FixedState;
use hashbrown::HashTable;

use crate::{
    codec::put_bytes_with_u8_len,
    state::messaging::users::{
        DeviceRecord, PackedLocation, QueuedMessage, UserDecodeContext, UserRecord, decode_users,
        encode_user,
    },
};

/// Records that each begin with a name and its length.
#[derive(Debug, Default)]
struct NamedRecords {
    bytes: BytesMut,
    offsets: HashTable<usize>,
}

impl NamedRecords {
    fn contains(&self, name: &[u8]) -> bool {
        let has_name = |offset: &usize| name_at(&self.bytes, *offset) == name;
        !self.offsets.is_empty() && self.offsets.find(hash_name(name), has_name).is_some()
    }

    fn push(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let offset = self.bytes.len();
        encode(&mut self.bytes);
        let hash_at = |offset: &usize| hash_name(name_at(&self.bytes, *offset));
        self.offsets.insert_unique(hash_at(&offset), offset, hash_at);
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.offsets.allocation_size()
    }
}

fn name_at(records: &[u8], offset: usize) -> &[u8] {
    &records[offset + 1..][..usize::from(records[offset])]
}

fn hash_name(name: &[u8]) -> u64 {
    FixedState::default().hash_one(name)
}

#[derive(Debug, Default)]
pub(crate) struct UserCopies {
    users: NamedRecords,
    /// The locations of all stored records of `users`, in their order.
    locations: Vec<PackedLocation>,
    /// The names of the users who did not exist when the snapshot began.
    absent: NamedRecords,
}

impl UserCopies {
    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.users.contains(name) || self.absent.contains(name)
    }

    /// The name must have no copy. A user without devices has no record.
    pub(super) fn insert(&mut self, name: &[u8], user: &UserRecord<'_>) {
        if user.devices.is_empty() {
            return self.absent.push(|out| put_bytes_with_u8_len(out, name));
        }
        self.users.push(|out| encode_user(out, name, user, None));
        let records = user.devices.iter().flat_map(DeviceRecord::stored_records);
        self.locations.extend(records.map(QueuedMessage::packed_location));
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let location_bytes = self.locations.capacity() * size_of::<PackedLocation>();
        self.users.memory_bytes() + self.absent.memory_bytes() + location_bytes
    }

    /// Calls `visit` with each user who had a record.
    pub(crate) fn for_each(self, mut visit: impl FnMut(&[u8], &UserRecord<'_>)) {
        let mut locations = self.locations.into_iter();
        let context = UserDecodeContext { has_locations: false, last_position: u64::MAX };
        let decoded = decode_users(&self.users.bytes.freeze(), context, |name, user| {
            let mut user = user.into_record();
            let records = user.devices.iter_mut().flat_map(DeviceRecord::stored_records_mut);
            for (record, location) in records.zip(&mut locations) {
                record.set_packed_location(location);
            }
            visit(name, &user);
        });
        decoded.expect("a copy has not left the memory since it was encoded");
    }
}
