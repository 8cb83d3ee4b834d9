//! Converts users between [`UserRecord`] and [`UserSlot`].
//!
//! A slot refers to a gateway number and to an entry of the side table. While a user is taken out
//! of its slot, both references stay reserved, so that storing the user again needs no allocation.

use super::{LockedBucket, SlotName};
use crate::{
    PRIMARY_DEVICE, SessionRecord,
    state::{
        user_map::{
            side_table::LongNameRecord,
            slot::{LAST_SEEN_MS_MAX, SIDE_INDEX_MAX, SlotKey, SlotSession, UserSlot},
        },
        users::{DeviceRecord, UserRecord},
    },
};

/// Whether all of `user` fits into a slot plus its side table entry (mailbox and long name).
fn fits_slot(user: &UserRecord) -> bool {
    let [device] = user.devices() else { return false };
    // A slot has a single timestamp, so `connected_at_ms` and `last_seen_ms` must be equal.
    let is_seen_at_claim =
        device.session.is_none_or(|session| session.connected_at_ms == device.last_seen_ms);
    device.number == PRIMARY_DEVICE
        && device.push_token.is_none()
        && device.keys.is_none()
        && is_seen_at_claim
        && device.last_seen_ms <= LAST_SEEN_MS_MAX
}

impl LockedBucket<'_> {
    /// Builds a `UserRecord` from `slot`, moving the mailbox out of the side table.
    pub(in crate::state::user_map) fn take_user(&mut self, slot: &UserSlot) -> UserRecord {
        let mut device = DeviceRecord::new(PRIMARY_DEVICE);
        device.last_seen_ms = slot.last_seen_ms;
        device.session = slot.session.and_then(|session| {
            let (gateway_id, incarnation) = self.index.gateways.get(session.gateway_number)?;
            Some(SessionRecord {
                gateway_id,
                incarnation,
                connection_id: session.connection_id,
                epoch: session.epoch,
                connected_at_ms: slot.last_seen_ms,
            })
        });
        if let Some(side_index) = slot.side_index {
            device.mailbox = if slot.has_long_name() {
                std::mem::take(&mut self.contents.long_names.get_mut(side_index).mailbox)
            } else {
                self.contents.mailboxes.take(side_index)
            };
        }
        UserRecord::from_device(device)
    }

    /// Reverts [`take_user`](Self::take_user) for a user who has not changed.
    pub(super) fn put_mailbox_back(&mut self, slot: &UserSlot, user: UserRecord) {
        let (Some(side_index), Some(device)) = (slot.side_index, user.into_only_device()) else {
            return;
        };
        if slot.has_long_name() {
            self.contents.long_names.get_mut(side_index).mailbox = device.mailbox;
        } else {
            let result = self.contents.mailboxes.put_back(side_index, device.mailbox);
            debug_assert!(result.is_ok_and(|index| index == Some(side_index)), "user has changed");
        }
    }

    /// Takes a long name out of the side table.
    pub(super) fn take_name(&mut self, slot: &UserSlot) -> SlotName {
        if let Some((bytes, length)) = slot.short_name() {
            return SlotName::Short(bytes, length);
        }
        let name = slot.side_index.map_or_else(Box::default, |side_index| {
            std::mem::take(&mut self.contents.long_names.get_mut(side_index).name)
        });
        SlotName::Long(name)
    }

    /// Reverts [`take_name`](Self::take_name).
    pub(super) fn put_name_back(&mut self, slot: &UserSlot, name: SlotName) {
        if let (SlotName::Long(name), Some(side_index)) = (name, slot.side_index) {
            self.contents.long_names.get_mut(side_index).name = name;
        }
    }

    /// Frees the gateway number and the side table entry of a slot that is no longer used.
    pub(in crate::state::user_map) fn free_references(&mut self, slot: &UserSlot) {
        if let Some(session) = slot.session {
            self.index.gateways.release(session.gateway_number);
        }
        match slot.side_index {
            Some(side_index) if slot.has_long_name() => {
                drop(self.contents.long_names.remove(side_index));
            }
            Some(side_index) => self.contents.mailboxes.remove(side_index),
            None => {}
        }
    }

    /// Converts a user into a slot. Reuses or frees the gateway number and the side table entry of
    /// the user's `old` slot. If the user does not fit a slot, returns the record as the error and
    /// frees nothing.
    #[allow(clippy::result_large_err)] // The caller has the record on its stack already.
    pub(super) fn pack_user(
        &mut self,
        old: Option<&UserSlot>,
        name: &[u8],
        key: &SlotKey,
        user: UserRecord,
    ) -> Result<UserSlot, UserRecord> {
        if !fits_slot(&user) {
            return Err(user);
        }
        let Some(device) = user.devices().first() else { return Err(user) };
        let last_seen_ms = device.last_seen_ms;
        let old_number = old.and_then(|slot| slot.session).map(|session| session.gateway_number);
        let session = match device.session {
            Some(record) => match self.acquire_gateway_number(old_number, &record) {
                Some(gateway_number) => Some(SlotSession {
                    gateway_number,
                    epoch: record.epoch,
                    connection_id: record.connection_id,
                }),
                None => return Err(user),
            },
            None => None,
        };
        let number = session.map(|session| session.gateway_number);
        let old_side_index = old.and_then(|slot| slot.side_index);
        let side_index = match self.store_side_entry(old_side_index, name, key, user) {
            Ok(side_index) => side_index,
            Err(user) => {
                if old_number != number {
                    number.into_iter().for_each(|number| self.index.gateways.release(number));
                }
                return Err(user);
            }
        };
        if old_number != number {
            old_number.into_iter().for_each(|number| self.index.gateways.release(number));
        }
        Ok(UserSlot {
            hash_and_length: key.hash_and_length,
            name: key.name,
            session,
            last_seen_ms,
            side_index,
        })
    }

    /// Returns the gateway number for a session: `old_number` if it already refers to the session's
    /// incarnation, or else a newly acquired number.
    fn acquire_gateway_number(
        &self,
        old_number: Option<u32>,
        record: &SessionRecord,
    ) -> Option<u32> {
        let incarnation = (record.gateway_id, record.incarnation);
        let is_current = |number: &u32| self.index.gateways.get(*number) == Some(incarnation);
        old_number.filter(is_current).or_else(|| self.index.gateways.acquire(incarnation))
    }

    /// Stores the mailbox, and the name if it is long, in the side table. Returns the side index,
    /// or `Err(user)` if the side table is full.
    #[allow(clippy::result_large_err)] // The caller has the record on its stack already.
    fn store_side_entry(
        &mut self,
        old_side_index: Option<usize>,
        name: &[u8],
        key: &SlotKey,
        user: UserRecord,
    ) -> Result<Option<usize>, UserRecord> {
        let Some(mut device) = user.into_only_device() else { return Ok(None) };
        let mailbox = std::mem::take(&mut device.mailbox);
        let result = if key.has_long_name() {
            match old_side_index {
                Some(side_index) => {
                    self.contents.long_names.get_mut(side_index).mailbox = mailbox;
                    Ok(old_side_index)
                }
                None => {
                    let record = LongNameRecord { name: name.into(), mailbox };
                    let inserted = self.contents.long_names.insert(record, SIDE_INDEX_MAX);
                    inserted.map(Some).map_err(|record| record.mailbox)
                }
            }
        } else {
            match old_side_index {
                Some(side_index) => self.contents.mailboxes.put_back(side_index, mailbox),
                None if mailbox.is_empty() => Ok(None),
                None => self.contents.mailboxes.insert(mailbox).map(Some),
            }
        };
        result.map_err(|mailbox| UserRecord::from_device(DeviceRecord { mailbox, ..device }))
    }
}
