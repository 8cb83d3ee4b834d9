//! Walks over the slots of one user. Their sort hashes are consecutive, so they are nearly always
//! neighbours, and only the first needs a search.

use super::{SlotTable, is_slot_of};
use crate::state::user_map::slot::{DeviceSlot, SlotKey, SlotWords, load_words};

struct SlotsOfUser<'a> {
    table: SlotTable<'a>,
    key: SlotKey,
    /// Begins with the slot of `key`. Empty after the user's last slot.
    slots: &'a [SlotWords],
}

impl SlotTable<'_> {
    /// The slots of a user, by rank. Without the lock, they are valid only if the version has not
    /// changed.
    #[inline(always)]
    pub(in crate::state::user_map) fn slots_of(
        self,
        key: &SlotKey,
    ) -> impl Iterator<Item = DeviceSlot> {
        SlotsOfUser { table: self, key: *key, slots: self.find_for_reader(key) }
    }
}

impl Iterator for SlotsOfUser<'_> {
    type Item = DeviceSlot;

    #[inline(always)]
    fn next(&mut self) -> Option<DeviceSlot> {
        let (words, following) = std::mem::take(&mut self.slots).split_first()?;
        let slot = DeviceSlot::unpack(load_words(words));
        if slot.has_next {
            let key = self.key.at_rank(1);
            let is_neighbour = following.first().is_some_and(|next| is_slot_of(next, &key));
            self.slots = if is_neighbour { following } else { self.table.find_beyond_window(key) };
            self.key = key;
        }
        Some(slot)
    }
}
