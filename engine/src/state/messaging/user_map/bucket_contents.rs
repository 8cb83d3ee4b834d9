//! What the lock of a bucket guards, and the compaction that bounds its holes.
//!
//! A compaction handles one bucket, a 1,024th of the shard. It runs only after a fixed part of a space
//! was freed, so its cost for each freed byte is constant. Look-ups continue meanwhile.

use super::{
    cold_space::ColdSpace,
    hot_record::{HotDevice, HotRecord, copy_words},
    hot_space::HotSpace,
    mailbox_table::MailboxTable,
    record_index::RecordEntry,
    session_index::SessionIndex,
};
use crate::state::messaging::users::UserTotals;

/// A compaction visits every user. So it must free this much for each user, and for the bucket.
const FREED_BYTES_PER_USER: usize = 8;
const FREED_BYTES_PER_BUCKET: usize = 1_024;
/// A scan prefetches the record that is this many users ahead.
pub(super) const SCAN_LOOKAHEAD: usize = 16;
const USUAL_NAME_BYTES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct BucketContents {
    pub(super) hot: HotSpace,
    pub(super) cold: ColdSpace,
    pub(super) mailboxes: MailboxTable,
    pub(super) totals: UserTotals,
    /// A lower bound of the earliest expiry in the bucket.
    pub(super) next_expiry_ms: u64,
}

/// Calls `visit` with each entry and its record.
#[inline]
pub(super) fn scan_records<'a>(
    index: &'a SessionIndex,
    entries: &mut [RecordEntry],
    mut visit: impl FnMut(&mut RecordEntry, HotRecord<'a>),
) {
    for position in 0..entries.len() {
        if let Some(ahead) = entries.get(position + SCAN_LOOKAHEAD) {
            index.prefetch_at(ahead.address(), USUAL_NAME_BYTES);
        }
        let entry = &mut entries[position];
        visit(entry, index.record_at(entry.address()));
    }
}

impl BucketContents {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self { next_expiry_ms: u64::MAX, ..Self::default() })
    }

    /// Prefetches the mailboxes and the cold record of a user.
    #[inline]
    pub(super) fn prefetch_parts(&self, record: HotRecord<'_>) {
        self.cold.prefetch(record.get(HotRecord::COLD));
        for device in record.devices() {
            self.mailboxes.prefetch(device.get(HotDevice::MAILBOX));
        }
    }

    /// Compacts the spaces that have too many holes.
    #[inline]
    pub(super) fn compact(&mut self, index: &SessionIndex, bucket: usize) {
        let bytes_min = FREED_BYTES_PER_BUCKET + FREED_BYTES_PER_USER * self.totals.users as usize;
        if self.hot.is_sparse() {
            self.compact_hot_records(index, bucket);
        }
        if self.cold.is_sparse(bytes_min, bucket) {
            self.compact_cold_records(index, bucket);
        }
        if self.mailboxes.is_sparse(bytes_min) {
            self.compact_mailboxes(index, bucket);
        }
    }

    /// Also shrinks the table. Readers use the old records until the table is replaced.
    #[inline(never)]
    fn compact_hot_records(&mut self, index: &SessionIndex, bucket: usize) {
        let arena = &index.arena;
        let old = std::mem::take(&mut self.hot);
        let mut entries = index.table(bucket).entries();
        scan_records(index, &mut entries, |entry, record| {
            let words = &arena.words_from(entry.address())[..record.word_count()];
            let address = self.hot.allocate(arena, words.len());
            copy_words(words, arena.words_from(address));
            *entry = RecordEntry::new(entry.hash(), address);
        });
        index.replace_table(bucket, entries.len(), &entries);
        old.release(arena);
    }

    #[inline(never)]
    fn compact_cold_records(&mut self, index: &SessionIndex, bucket: usize) {
        let old = std::mem::take(&mut self.cold);
        scan_records(index, &mut index.table(bucket).entries(), |_, record| {
            let cold = old.get(record.get(HotRecord::COLD));
            if !cold.is_empty() {
                record.set(HotRecord::COLD, self.cold.insert(cold));
            }
        });
    }

    #[inline(never)]
    fn compact_mailboxes(&mut self, index: &SessionIndex, bucket: usize) {
        let mut old = std::mem::take(&mut self.mailboxes);
        scan_records(index, &mut index.table(bucket).entries(), |_, record| {
            for device in record.devices() {
                if let Some(mailbox) = old.get_mut(device.get(HotDevice::MAILBOX)) {
                    device.set(HotDevice::MAILBOX, self.mailboxes.insert(std::mem::take(mailbox)));
                }
            }
        });
    }
}
