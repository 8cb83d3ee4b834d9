//! Loads the memory of several users before they are changed, so that the cache misses overlap.
//!
//! A change follows a chain of pointers, and each link is usually a cache miss:
//!
//! ```text
//!   slot ─▶ contents of the bucket ─▶ list of chunks ─▶ chunk ─▶ queue ─▶ its last message
//! ```
//! The processor overlaps the misses of different users only if few instructions lie between them.
//! So each step has a short loop of its own over all users.

use std::hint::black_box;

use smallvec::SmallVec;

use super::{
    UserMap,
    slot::{DeviceSlot, load_words},
};
use crate::limits::PREFETCH_COMMANDS;

type PerUser<T> = SmallVec<[T; PREFETCH_COMMANDS]>;

impl UserMap {
    /// Loads the memory that [`Self::write`] accesses for these users. Changes nothing.
    pub(crate) fn prefetch<'a>(&self, users: impl Iterator<Item = &'a [u8]>) {
        let index = &self.session_index;
        let keys: PerUser<_> = users.map(|user| index.key(user)).collect();
        // Without `black_box`, the compiler would remove the loads.
        black_box(keys.iter().fold(0, |sum, key| sum ^ index.table(key.bucket).prefetch(key)));
        // Taking a lock waits for all earlier loads, so the locks are taken before the next loads.
        // A bucket that is locked already is skipped, which rules out a deadlock.
        let locked = keys.iter().filter_map(|key| {
            let slot = DeviceSlot::unpack(load_words(
                index.table(key.bucket).find_for_reader(key).first()?,
            ));
            let side_index = slot.side_index?;
            Some((self.buckets[key.bucket].try_lock()?, side_index, slot.has_details))
        });
        let locked: PerUser<_> = locked.collect();
        let loaded = locked.iter().filter_map(|(contents, side_index, has_details)| {
            let contents = contents.as_ref()?;
            if *has_details {
                Some(contents.details.get(*side_index)?.prefetch())
            } else {
                contents.mailboxes.newest_seq(*side_index)
            }
        });
        black_box(loaded.fold(0, |sum, word| sum ^ word));
    }
}
