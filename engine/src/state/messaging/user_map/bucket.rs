//! One bucket: its slots, and everything that the bucket's lock guards.
//!
//! ```text
//!   a slot for each device   name up to 16 bytes, device number, session
//!     └──▶ side tables       mailboxes; details: push tokens, keys, device list, a long name
//!   overflow                 whole records by name, if the table is full or a value fits no slot
//! ```
//! To read or change a user, the bucket builds a [`UserRecord`] from the slots, and stores it again
//! afterwards. Readers without the lock see all slots of the user either as they were before the
//! change, or as they are afterwards.

mod slot_conversion;

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::FixedState;

use self::slot_conversion::UserSlots;
use super::{
    session_index::SessionIndex,
    side_table::{DetailsTable, MailboxTable, PackedDetails},
    slot::{DeviceSlot, SlotKey, load_words},
    slot_table::{SlotPosition, SlotTable},
};
use crate::state::{
    messaging::users::{UserRecord, UserTotals},
    seqlock,
};

/// What a bucket stores besides its slots.
#[derive(Debug)]
pub(super) struct BucketContents {
    pub(super) occupied_slots: usize,
    pub(super) mailboxes: MailboxTable,
    pub(super) details: DetailsTable,
    /// Users who do not fit a slot.
    pub(super) overflow: HashMap<Bytes, UserRecord, FixedState>,
    pub(super) totals: UserTotals,
    /// A lower bound of the earliest expiry in the bucket.
    pub(super) next_expiry_ms: u64,
}

impl BucketContents {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            occupied_slots: 0,
            mailboxes: MailboxTable::default(),
            details: DetailsTable::default(),
            overflow: HashMap::with_hasher(FixedState::with_seed(seed)),
            totals: UserTotals::default(),
            next_expiry_ms: u64::MAX,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.occupied_slots == 0 && self.overflow.is_empty()
    }
}

/// Access to a bucket whose lock is held.
#[derive(Debug)]
pub(crate) struct LockedBucket<'a> {
    pub(super) index: &'a SessionIndex,
    pub(super) table: SlotTable<'a>,
    pub(super) contents: &'a mut BucketContents,
}

impl LockedBucket<'_> {
    pub(crate) fn totals(&self) -> UserTotals {
        self.contents.totals
    }

    /// Calls `read` with a user, or with `None` if the user has no record.
    pub(super) fn read<R>(
        &mut self,
        name: &[u8],
        key: &SlotKey,
        read: impl FnOnce(Option<&UserRecord>) -> R,
    ) -> R {
        let slots = self.find_slots(key);
        if slots.is_empty() {
            return read(self.contents.overflow.get(name));
        }
        let mut user = UserRecord::default();
        self.take_user_into(&slots, &mut user);
        let result = read(Some(&user));
        self.put_mailboxes_back(&slots, &mut user);
        result
    }

    /// Calls `visit` with every user, in no defined order.
    pub(crate) fn for_each(&mut self, mut visit: impl FnMut(&[u8], &UserRecord)) {
        for (_, words) in self.table.occupied_slots() {
            let first = DeviceSlot::unpack(load_words(words));
            if first.is_further {
                continue;
            }
            let DeviceSlot { hash_and_length, name, .. } = first;
            let key = SlotKey { hash_and_length, name, ..SlotKey::NONE };
            let slots: &[_] = if first.has_next { &self.find_slots(&key) } else { &[first] };
            let mut user = self.take_user(slots);
            match first.short_name() {
                Some((name, length)) => visit(&name[..length], &user),
                None => visit(self.details_of(&first).map_or(&[], PackedDetails::long_name), &user),
            }
            self.put_mailboxes_back(slots, &mut user);
        }
        self.contents.overflow.iter().for_each(|(name, user)| visit(name, user));
    }

    /// Changes a user. A missing record is created first. If the record is empty after the change,
    /// it is removed. `before_change` receives the record before the change.
    pub(super) fn change<R>(
        &mut self,
        name: &[u8],
        key: &SlotKey,
        before_change: impl FnOnce(Option<&UserRecord>),
        change: impl FnOnce(&mut UserRecord) -> R,
    ) -> R {
        let old = self.find_slots(key);
        let mut user = UserRecord::default();
        if old.is_empty() {
            user = self.contents.overflow.remove(name).unwrap_or_default();
        } else {
            self.take_user_into(&old, &mut user);
        }
        before_change(Some(&user).filter(|user| !user.devices().is_empty()));
        let old_totals = user.totals();
        let result = change(&mut user);
        user.prune();
        self.update_totals(old_totals, &user);
        self.store(name, key, &old, &mut user);
        self.table.set_has_overflow(!self.contents.overflow.is_empty());
        result
    }

    fn update_totals(&mut self, old: UserTotals, user: &UserRecord) {
        self.contents.totals = self.contents.totals.minus(old).plus(user.totals());
        self.contents.next_expiry_ms = self.contents.next_expiry_ms.min(user.next_expiry_ms());
    }

    /// Changes the users for which `is_affected` returns true. `before_change` receives the record
    /// of each of these users before the change.
    pub(super) fn change_affected_users(
        &mut self,
        is_affected: impl Fn(&UserRecord) -> bool,
        mut before_change: impl FnMut(&[u8], &UserRecord),
        mut change: impl FnMut(&[u8], &mut UserRecord),
    ) {
        let (mut names, mut next_expiry_ms) = (Vec::new(), u64::MAX);
        self.for_each(|name, user| {
            if is_affected(user) {
                names.push(Bytes::copy_from_slice(name));
            } else {
                next_expiry_ms = next_expiry_ms.min(user.next_expiry_ms());
            }
        });
        // Each change lowers this to the next expiry of its user.
        self.contents.next_expiry_ms = next_expiry_ms;
        for name in names {
            let before_change = |user: Option<&UserRecord>| {
                user.into_iter().for_each(|user| before_change(&name, user));
            };
            let key = self.index.key(&name);
            self.change(&name, &key, before_change, |user| change(&name, user));
        }
    }

    #[inline]
    fn find_slots(&self, key: &SlotKey) -> UserSlots {
        let mut slots = UserSlots::new();
        self.table.slots_of(key).for_each(|slot| slots.push(slot));
        slots
    }

    /// Stores a user who was taken out of the `old` slots.
    fn store(&mut self, name: &[u8], key: &SlotKey, old: &[DeviceSlot], user: &mut UserRecord) {
        let Some(mut new) = self.build_slots(key, old, user) else {
            return self.move_to_overflow(name, key, old, std::mem::take(user));
        };
        self.store_side_entries(name, old, &mut new, user);
        if *new == *old {
            return;
        }
        if new.len() > old.len() {
            // Growing takes long, so it happens while readers can go on.
            let occupied = self.contents.occupied_slots + new.len() - old.len();
            self.table.reserve(occupied, self.contents.totals.users as usize);
        }
        seqlock::write(self.table.version(), || {
            if !self.write_slots(key, old.len(), &new) {
                let user = self.take_user(&new);
                self.move_to_overflow(name, key, &new, user);
            }
        });
        self.release_gateways(old, &new);
    }

    /// Returns false if the table had no room for one of the slots.
    fn write_slots(&mut self, key: &SlotKey, old_count: usize, new: &[DeviceSlot]) -> bool {
        (new.len()..old_count).for_each(|rank| self.remove_slot(&key.at_rank(rank)));
        for (rank, slot) in new.iter().enumerate() {
            let (key, words) = (key.at_rank(rank), slot.pack());
            if rank < old_count {
                self.table.replace(&key, words);
            } else if self.table.insert(&key, words, self.contents.occupied_slots).is_ok() {
                self.contents.occupied_slots += 1;
            } else {
                return false;
            }
        }
        true
    }

    fn remove_slot(&mut self, key: &SlotKey) {
        if let SlotPosition::Occupied(index) = self.table.find(key) {
            self.contents.occupied_slots -= 1;
            self.table.remove(index, self.contents.occupied_slots);
        }
    }

    #[cold]
    fn move_to_overflow(
        &mut self,
        name: &[u8],
        key: &SlotKey,
        slots: &[DeviceSlot],
        user: UserRecord,
    ) {
        self.contents.overflow.insert(Bytes::copy_from_slice(name), user);
        // The flag comes first, and then rank 0. A reader that misses this slot sees the flag, and
        // takes the lock.
        self.table.set_has_overflow(true);
        (0..slots.len()).for_each(|rank| self.remove_slot(&key.at_rank(rank)));
        self.free_side_entries(slots);
        self.release_gateways(slots, &[]);
    }
}
