//! The part of a user that look-ups do not need: a sequence of fields, each after its length.
//!
//! ```text
//!   version of the list, listed devices
//!   one-time keys left, history │ push token │ keys        for each device, by rank
//!   signed list
//! ```
//! A field that the user lacks is empty. If all fields are empty, the user has no cold record. These
//! bytes never leave memory, so they have no version, and unpacking trusts them.

use std::ops::Range;

use crate::{
    codec::varint_len,
    os::prefetch::prefetch_bytes,
    state::messaging::users::{
        DeviceKeys, StoredDeviceList, UserRecord, put_bytes, put_field, put_number, take_bytes,
        take_number,
    },
};

pub(super) const LIST_FIELD: usize = 0;
pub(super) const FIELDS_PER_DEVICE: usize = 3;

/// The first field of a device.
pub(super) fn status_field(rank: usize) -> usize {
    1 + rank * FIELDS_PER_DEVICE
}

pub(super) fn token_field(rank: usize) -> usize {
    status_field(rank) + 1
}

pub(super) fn keys_field(rank: usize) -> usize {
    status_field(rank) + 2
}

/// The last field of a user with this many devices.
pub(super) fn signed_field(devices: usize) -> usize {
    status_field(devices)
}

#[inline]
fn skip_fields(mut record: &[u8], count: usize) -> &[u8] {
    for _ in 0..count {
        take_bytes(&mut record);
    }
    record
}

/// The content of a field. All fields of an empty record are empty.
#[inline]
pub(super) fn read_field(record: &[u8], field: usize) -> &[u8] {
    take_bytes(&mut skip_fields(record, field))
}

pub(super) fn field_mut(record: &mut [u8], field: usize) -> &mut [u8] {
    let mut rest = skip_fields(record, field);
    let len = take_bytes(&mut rest).len();
    let end = record.len() - rest.len();
    &mut record[end - len..end]
}

/// The bytes that consecutive fields take, with their lengths.
pub(super) fn locate_fields(record: &[u8], fields: Range<usize>) -> Range<usize> {
    let from_first = skip_fields(record, fields.start);
    let after_last = skip_fields(from_first, fields.len());
    record.len() - from_first.len()..record.len() - after_last.len()
}

pub(super) fn has_only_empty_fields(record: &[u8]) -> bool {
    record.iter().all(|length| *length == 0)
}

/// Appends the content of [`LIST_FIELD`].
pub(super) fn pack_list(out: &mut Vec<u8>, list: &StoredDeviceList<'_>) {
    put_number(out, list.version);
    if let Some(devices) = &list.devices {
        put_number(out, devices.len() as u64);
        for number in devices.iter() {
            put_number(out, *number);
        }
    }
}

pub(super) fn unpack_list<'a>(mut field: &[u8], signed: &'a [u8]) -> StoredDeviceList<'a> {
    let version = take_number(&mut field);
    let mut list = StoredDeviceList { version, signed: signed.into(), devices: None };
    if !field.is_empty() {
        let count = take_number(&mut field);
        list.devices = Some((0..count).map(|_| take_number(&mut field) as u16).collect());
    }
    list
}

/// Appends the three fields of a device.
pub(super) fn pack_device(out: &mut Vec<u8>, token: Option<&[u8]>, keys: Option<&DeviceKeys>) {
    put_field(out, keys, |out, keys| keys.status().pack(out));
    put_bytes(out, token.unwrap_or_default());
    put_field(out, keys, |out, keys| keys.pack(out));
}

/// Appends all fields of a user.
pub(super) fn pack_user(out: &mut Vec<u8>, user: &UserRecord<'_>) {
    put_field(out, user.device_list.as_ref(), pack_list);
    for device in &user.devices {
        pack_device(out, device.push_token.as_deref(), device.keys.as_ref());
    }
    put_bytes(out, user.device_list.as_ref().map_or(&[], |list| &list.signed));
}

/// An address has the number of a block, from 1 on, and the offset in it. 0 stands for no record.
pub(super) const COLD_ADDRESS_BITS: u32 = 37;
/// A longer record has a block of its own.
const BLOCK_BYTES: usize = 16 * 1024;
/// The newest block doubles until it is full. It begins with at least this part of the space.
const GROWTH_DIVISOR: usize = 48;
/// Holes may add at most this part to the records.
const HOLES_DIVISOR: usize = 8;
/// Buckets get their holes at the same pace. So they have this many different limits, from half of
/// that part on, and their compactions do not come all at once.
const HOLE_LIMITS: usize = 64;
/// The fields that frequent commands read usually end within these bytes.
const PREFETCHED_BYTES: usize = 128;

/// The memory for the cold records of one bucket. The bucket's lock guards it.
///
/// Records are appended to blocks of 16 KiB, each after its length. So no record is rounded up to a size
/// class of the allocator, and a freed block serves any other data. A record that changes its length
/// leaves a hole. If too many holes remain, the bucket moves its records to a new space.
#[derive(Debug, Default)]
pub(super) struct ColdSpace {
    blocks: Vec<Vec<u8>>,
    live_bytes: usize,
    hole_bytes: usize,
}

fn block_of(address: u64) -> usize {
    ((address / BLOCK_BYTES as u64) as usize).wrapping_sub(1)
}

fn offset_of(address: u64) -> usize {
    address as usize % BLOCK_BYTES
}

impl ColdSpace {
    /// The record at `address`; empty for address 0.
    #[inline]
    pub(super) fn get(&self, address: u64) -> &[u8] {
        let Some(block) = self.blocks.get(block_of(address)) else { return &[] };
        take_bytes(&mut &block[offset_of(address)..])
    }

    #[inline]
    pub(super) fn prefetch(&self, address: u64) {
        if let Some(block) = self.blocks.get(block_of(address)) {
            prefetch_bytes(block.as_ptr().wrapping_add(offset_of(address)), PREFETCHED_BYTES);
        }
    }

    /// Where a record lies in its block, without its length.
    fn range_of(&self, address: u64) -> Range<usize> {
        let block = &self.blocks[block_of(address)];
        let mut rest = &block[offset_of(address)..];
        let len = take_bytes(&mut rest).len();
        let end = block.len() - rest.len();
        end - len..end
    }

    pub(super) fn get_mut(&mut self, address: u64) -> &mut [u8] {
        let range = self.range_of(address);
        &mut self.blocks[block_of(address)][range]
    }

    /// Stores a record, and returns its address.
    pub(super) fn insert(&mut self, record: &[u8]) -> u64 {
        let bytes = varint_len(record.len() as u64) + record.len();
        if self.blocks.last().is_none_or(|block| block.len() + bytes > BLOCK_BYTES) {
            self.blocks.push(Vec::new());
        }
        let number = self.blocks.len();
        let block = &mut self.blocks[number - 1];
        let offset = block.len();
        if offset + bytes > block.capacity() {
            let wanted = (offset + bytes).max(self.live_bytes / GROWTH_DIVISOR).next_power_of_two();
            block.reserve_exact(wanted.min(BLOCK_BYTES).max(bytes) - offset);
        }
        put_bytes(block, record);
        self.live_bytes += bytes;
        let address = number as u64 * BLOCK_BYTES as u64 + offset as u64;
        assert!(address >> COLD_ADDRESS_BITS == 0, "the keys of one bucket exceed 128 GiB");
        address
    }

    /// Frees a record. Ignores address 0.
    pub(super) fn remove(&mut self, address: u64) {
        if address == 0 {
            return;
        }
        let end = self.range_of(address).end;
        let bytes = end - offset_of(address);
        self.live_bytes -= bytes;
        let is_newest_block = block_of(address) + 1 == self.blocks.len();
        let block = &mut self.blocks[block_of(address)];
        if self.live_bytes == 0 {
            *self = Self::default();
        } else if is_newest_block && end == block.len() && bytes <= BLOCK_BYTES {
            // A user who signs up changes the newest record several times.
            block.truncate(offset_of(address));
        } else {
            self.hole_bytes += bytes;
        }
    }

    pub(super) fn live_bytes(&self) -> usize {
        self.live_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.live_bytes == 0
    }

    /// True if a compaction would free enough, and at least `bytes_min`.
    #[inline]
    pub(super) fn is_sparse(&self, bytes_min: usize, bucket: usize) -> bool {
        let highest_limit = self.live_bytes / HOLES_DIVISOR;
        let reduction = highest_limit / (2 * HOLE_LIMITS) * (bucket % HOLE_LIMITS);
        self.hole_bytes > bytes_min.max(highest_limit - reduction)
    }

    #[cfg(test)]
    pub(super) fn allocated_bytes(&self) -> usize {
        self.blocks.iter().map(Vec::capacity).sum()
    }
}
