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

use crate::state::messaging::users::{
    DeviceKeys, StoredDeviceList, UserRecord, put_bytes, put_field, put_number, take_bytes,
    take_number,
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
        devices.iter().for_each(|number| put_number(out, *number));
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
