//! One bucket: its slots, and everything that the bucket's lock guards.
//!
//! ```text
//!   slot   name up to 16 bytes, session of the primary device   most users
//!     └──▶ side table: mailbox, or long name and mailbox        messages, or a long name
//!   overflow: whole records by name                             several devices, push token, keys,
//!                                                               or if the table is full
//! ```
//! To read or change a user, the bucket builds a [`UserRecord`] from the slot, and stores it again
//! afterwards. Readers without the lock see the slot either as it was before the change, or as it
//! is afterwards.

mod slot_conversion;

use std::{collections::HashMap, ops::Deref};

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::{
    session_index::SessionIndex,
    side_table::{LongNameRecords, MailboxTable},
    slot::{SlotKey, SlotWords, UserSlot, load_words},
    slot_table::{SlotPosition, SlotTable},
};
use crate::state::users::{UserRecord, UserTotals};

/// What a bucket stores besides its slots.
#[derive(Debug)]
pub(super) struct BucketContents {
    pub(super) occupied_slots: usize,
    pub(super) mailboxes: MailboxTable,
    long_names: LongNameRecords,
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
            long_names: LongNameRecords::default(),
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

/// The name of a user in a slot.
enum SlotName {
    Short([u8; 16], usize),
    Long(Box<[u8]>),
}

impl Deref for SlotName {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Short(bytes, length) => &bytes[..*length],
            Self::Long(name) => name,
        }
    }
}

impl LockedBucket<'_> {
    pub(crate) fn totals(&self) -> UserTotals {
        self.contents.totals
    }

    /// Calls `read` with a user, or with `None` if the user has no record.
    pub(super) fn read<R>(
        &mut self,
        name: &[u8],
        read: impl FnOnce(Option<&UserRecord>) -> R,
    ) -> R {
        let Some((_, words)) = self.find_slot(&self.index.key(name)) else {
            return read(self.contents.overflow.get(name));
        };
        let slot = UserSlot::unpack(load_words(words));
        let user = self.take_user(&slot);
        let result = read(Some(&user));
        self.put_mailbox_back(&slot, user);
        result
    }

    /// Calls `visit` with every user, in no defined order.
    pub(crate) fn for_each(&mut self, mut visit: impl FnMut(&[u8], &UserRecord)) {
        for (_, words) in self.table.occupied_slots() {
            let slot = UserSlot::unpack(load_words(words));
            let (name, user) = (self.take_name(&slot), self.take_user(&slot));
            visit(&name, &user);
            self.put_name_back(&slot, name);
            self.put_mailbox_back(&slot, user);
        }
        self.contents.overflow.iter().for_each(|(name, user)| visit(name, user));
    }

    /// Changes a user. A missing record is created first. If the record is empty after the change,
    /// it is removed. `before_change` receives the record before the change.
    pub(super) fn change<R>(
        &mut self,
        name: &[u8],
        before_change: impl FnOnce(Option<&UserRecord>),
        change: impl FnOnce(&mut UserRecord) -> R,
    ) -> R {
        let key = self.index.key(name);
        let old_slot =
            self.find_slot(&key).map(|(index, words)| (index, UserSlot::unpack(load_words(words))));
        let old_user = match &old_slot {
            Some((_, slot)) => Some(self.take_user(slot)),
            None => self.contents.overflow.remove(name),
        };
        before_change(old_user.as_ref());
        let old_totals = old_user.as_ref().map_or_else(UserTotals::default, UserRecord::totals);
        let mut user = old_user.unwrap_or_default();
        let result = change(&mut user);
        let is_empty = user.prune();
        self.update_totals(old_totals, &user);
        match old_slot {
            Some((index, slot)) if is_empty => self.remove_slot(index, &slot),
            Some((index, slot)) => self.replace_slot(index, &slot, name, &key, user),
            None if is_empty => {}
            None => self.insert(name, &key, user),
        }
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
        let mut names = Vec::new();
        self.for_each(|name, user| {
            if is_affected(user) {
                names.push(Bytes::copy_from_slice(name));
            }
        });
        for name in names {
            let before_change = |user: Option<&UserRecord>| {
                user.into_iter().for_each(|user| before_change(&name, user));
            };
            self.change(&name, before_change, |user| change(&name, user));
        }
        let mut next_expiry_ms = u64::MAX;
        self.for_each(|_, user| next_expiry_ms = next_expiry_ms.min(user.next_expiry_ms()));
        self.contents.next_expiry_ms = next_expiry_ms;
    }

    fn find_slot(&self, key: &SlotKey) -> Option<(usize, &SlotWords)> {
        let SlotPosition::Occupied(index) = self.table.find(key) else { return None };
        Some((index, self.table.slot(index)?))
    }

    fn remove_slot(&mut self, index: usize, slot: &UserSlot) {
        self.contents.occupied_slots -= 1;
        self.table.remove(index, self.contents.occupied_slots);
        self.free_references(slot);
    }

    /// Writes a user back to their slot, or moves the user to `overflow` if the record no longer
    /// fits.
    fn replace_slot(
        &mut self,
        index: usize,
        old: &UserSlot,
        name: &[u8],
        key: &SlotKey,
        user: UserRecord,
    ) {
        match self.pack_user(Some(old), name, key, user) {
            Ok(slot) => self.table.replace(index, slot.pack()),
            Err(user) => {
                // This sets the overflow flag before the slot is freed. A lock-free reader that
                // misses the slot then sees the flag, and retries under the lock.
                self.insert_overflow(name, user);
                self.remove_slot(index, old);
            }
        }
    }

    /// Stores a user who does not have a slot yet.
    fn insert(&mut self, name: &[u8], key: &SlotKey, user: UserRecord) {
        let slot = match self.pack_user(None, name, key, user) {
            Ok(slot) => slot,
            Err(user) => return self.insert_overflow(name, user),
        };
        if self.table.insert(key, slot.pack(), self.contents.occupied_slots).is_ok() {
            self.contents.occupied_slots += 1;
            return;
        }
        let user = self.take_user(&slot);
        self.free_references(&slot);
        self.insert_overflow(name, user);
    }

    fn insert_overflow(&mut self, name: &[u8], user: UserRecord) {
        self.contents.overflow.insert(Bytes::copy_from_slice(name), user);
        self.table.set_has_overflow(true);
    }
}
