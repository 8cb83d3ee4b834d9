//! Converts between a [`UserRecord`] and the slots of its devices.
//!
//! A slot refers to a gateway number and to an entry of a side table. While a user is taken out,
//! these references stay reserved, so that storing the user again can reuse them.

use smallvec::SmallVec;

use super::LockedBucket;
use crate::{
    PRIMARY_DEVICE, SessionRecord,
    state::messaging::{
        user_map::{
            side_table::PackedDetails,
            slot::{DeviceSlot, LAST_SEEN_MS_MAX, SlotKey, SlotSession, USER_SLOTS_MAX},
        },
        users::{DeviceRecord, UserRecord},
    },
};

/// The slots of one user, in the order of the device records.
pub(super) type UserSlots = SmallVec<[DeviceSlot; 2]>;

fn fits_slot(device: &DeviceRecord) -> bool {
    // A slot has a single timestamp, so `connected_at_ms` and `last_seen_ms` must be equal.
    device.session.is_none_or(|session| session.connected_at_ms == device.last_seen_ms)
        && device.last_seen_ms <= LAST_SEEN_MS_MAX
}

fn gateway_number_at(slots: &[DeviceSlot], rank: usize) -> Option<u32> {
    Some(slots.get(rank)?.session?.gateway_number)
}

impl LockedBucket<'_> {
    pub(super) fn details_of(&self, slot: &DeviceSlot) -> Option<&PackedDetails> {
        self.contents.details.get(slot.details_index()?)
    }

    fn mailbox_index(&self, slot: &DeviceSlot) -> Option<usize> {
        self.details_of(slot).map_or(slot.side_index, PackedDetails::mailbox_index)
    }

    /// Builds a `UserRecord`, and moves its mailboxes out of the side table.
    pub(in crate::state::messaging::user_map) fn take_user(
        &mut self,
        slots: &[DeviceSlot],
    ) -> UserRecord {
        let mut user = UserRecord::default();
        self.take_user_into(slots, &mut user);
        user
    }

    /// Like [`Self::take_user`], without moving the record. `user` must be empty.
    pub(super) fn take_user_into(&mut self, slots: &[DeviceSlot], user: &mut UserRecord) {
        user.reserve_devices(slots.len());
        for slot in slots {
            let mailbox = self.mailbox_index(slot).map(|index| self.contents.mailboxes.take(index));
            user.push_device(DeviceRecord {
                session: self.index.session_in(slot),
                last_seen_ms: slot.last_seen_ms,
                mailbox: mailbox.unwrap_or_default(),
                ..DeviceRecord::new(slot.device)
            });
        }
        if let Some(details) = slots.first().and_then(|first| self.details_of(first)) {
            details.add_to(user);
        }
    }

    /// Reverts [`take_user`](Self::take_user) for a user who has not changed.
    pub(super) fn put_mailboxes_back(&mut self, slots: &[DeviceSlot], user: &mut UserRecord) {
        for (slot, device) in slots.iter().zip(user.devices_mut()) {
            let index = self.mailbox_index(slot);
            let stored = self.contents.mailboxes.store(index, std::mem::take(&mut device.mailbox));
            debug_assert_eq!(stored, index, "user has changed");
        }
    }

    /// Builds the slots of a user, still without side indexes. Keeps the gateway numbers of the
    /// `old` slots where it can, and acquires the others. `None` if the user does not fit.
    pub(super) fn build_slots(
        &self,
        key: &SlotKey,
        old: &[DeviceSlot],
        user: &UserRecord,
    ) -> Option<UserSlots> {
        let devices = user.devices();
        if devices.len() > USER_SLOTS_MAX || !devices.iter().all(fits_slot) {
            return None;
        }
        let mut slots = UserSlots::new();
        for (rank, device) in devices.iter().enumerate() {
            let old_number = gateway_number_at(old, rank);
            let session = device.session.and_then(|it| self.build_session(old_number, &it));
            if session.is_none() && device.session.is_some() {
                self.release_gateways(&slots, old);
                return None;
            }
            slots.push(DeviceSlot {
                device: device.number,
                is_further: rank > 0,
                has_next: rank + 1 < devices.len(),
                implies_primary: rank == 0
                    && device.number != PRIMARY_DEVICE
                    && user.has_device(PRIMARY_DEVICE),
                ..DeviceSlot::new(&key.at_rank(rank), session, device.last_seen_ms)
            });
        }
        Some(slots)
    }

    fn build_session(
        &self,
        old_number: Option<u32>,
        record: &SessionRecord,
    ) -> Option<SlotSession> {
        let (gateways, incarnation) =
            (&self.index.gateways, (record.gateway_id, record.incarnation));
        let kept = old_number.filter(|number| gateways.get(*number) == Some(incarnation));
        let gateway_number = kept.or_else(|| gateways.acquire(incarnation))?;
        Some(SlotSession {
            gateway_number,
            epoch: record.epoch,
            connection_id: record.connection_id,
        })
    }

    /// Releases the gateway numbers of `slots`, except those that `kept` has at the same rank.
    pub(in crate::state::messaging::user_map) fn release_gateways(
        &self,
        slots: &[DeviceSlot],
        kept: &[DeviceSlot],
    ) {
        for rank in 0..slots.len() {
            if let Some(number) = gateway_number_at(slots, rank)
                && gateway_number_at(kept, rank) != Some(number)
            {
                self.index.gateways.release(number);
            }
        }
    }

    /// Moves mailboxes and details into the side tables, and points the `new` slots to them. Reuses
    /// or frees the entries of the `old` slots.
    pub(super) fn store_side_entries(
        &mut self,
        name: &[u8],
        old: &[DeviceSlot],
        new: &mut [DeviceSlot],
        user: &mut UserRecord,
    ) {
        self.free_side_entries(old.get(new.len()..).unwrap_or_default());
        for (rank, (slot, device)) in new.iter_mut().zip(user.devices_mut()).enumerate() {
            let index = old.get(rank).and_then(|old| self.mailbox_index(old));
            slot.side_index =
                self.contents.mailboxes.store(index, std::mem::take(&mut device.mailbox));
        }
        let Some(first) = new.first_mut() else { return };
        let details = &mut self.contents.details;
        let old_index = old.first().and_then(DeviceSlot::details_index);
        if first.has_long_name() || user.has_details() {
            let index = old_index.unwrap_or_else(|| details.insert(PackedDetails::default()));
            let long_name = if first.has_long_name() { name } else { &[] };
            details.get_mut(index).set(first.side_index, long_name, user);
            (first.side_index, first.has_details) = (Some(index), true);
        } else if let Some(index) = old_index {
            details.remove(index);
        }
    }

    pub(super) fn free_side_entries(&mut self, slots: &[DeviceSlot]) {
        for slot in slots {
            if let Some(index) = self.mailbox_index(slot) {
                self.contents.mailboxes.remove(index);
            }
            if let Some(index) = slot.details_index() {
                self.contents.details.remove(index);
            }
        }
    }
}
