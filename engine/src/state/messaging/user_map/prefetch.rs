//! Prefetches the users of several commands, so that their cache misses overlap.
//!
//! ```text
//!   index entry ─▶ hot record ─▶ mailbox ─▶ its messages
//!                           └──▶ cold record
//! ```
//! Each link is usually a cache miss, and its address is known only after the link before it. So each
//! step has a loop of its own over all users.

use smallvec::SmallVec;

use super::{
    UserMap,
    hashed_name::HashedName,
    hot_record::{HotDevice, HotRecord},
};
use crate::{limits::PREFETCH_COMMANDS, prefetch::prefetch};

type PerUser<T> = SmallVec<[T; PREFETCH_COMMANDS]>;

impl UserMap {
    /// Hashes a name, and prefetches its index entry.
    #[inline]
    pub(crate) fn begin_prefetch<'a>(&self, name: &'a [u8]) -> HashedName<'a> {
        let key = self.key(name);
        self.session_index.prefetch_entry(key);
        key
    }

    /// Prefetches these users, some at a time.
    pub(crate) fn prefetch_names(&self, names: &[&[u8]]) {
        for names in names.chunks(PREFETCH_COMMANDS) {
            self.prefetch(&PerUser::from_iter(names.iter().map(|name| self.key(name))));
        }
    }

    /// Prefetches what [`Self::write`] accesses for these users. Changes nothing.
    pub(crate) fn prefetch(&self, keys: &[HashedName<'_>]) {
        for key in keys {
            self.session_index.prefetch_entry(*key);
            prefetch(&self.buckets[key.hashes.bucket()]);
        }
        let mut records = PerUser::new();
        for key in keys {
            records.push(self.session_index.prefetch_record(*key));
        }
        let mut with_mail = PerUser::new();
        for (key, words) in keys.iter().zip(&records) {
            // A wrong record only wastes a prefetch.
            let Some(record) = HotRecord::at(words) else { continue };
            let has_mail = record.devices().any(|device| device.get(HotDevice::MAILBOX) != 0);
            if !has_mail && record.get(HotRecord::COLD) == 0 {
                continue;
            }
            // A bucket that is locked already is skipped, which rules out a deadlock.
            let Some(guard) = self.buckets[key.hashes.bucket()].try_lock() else { continue };
            let Some(contents) = guard.as_deref() else { continue };
            contents.prefetch_parts(record);
            if has_mail {
                with_mail.push((guard, record));
            }
        }
        for (guard, record) in &with_mail {
            let Some(contents) = guard.as_deref() else { continue };
            for device in record.devices() {
                contents.mailboxes.get(device.get(HotDevice::MAILBOX)).prefetch();
            }
        }
    }
}
