//! What the lock of a bucket guards, and the compaction that bounds its holes.
//!
//! A compaction handles one bucket, a 1,024th of the shard. It runs only after a fixed part of a space
//! was freed, so its cost for each freed byte is constant. Look-ups continue meanwhile.

use std::{
    ops::Range,
    sync::atomic::{Ordering, fence},
};

use smallvec::SmallVec;

use super::{
    arena::{Arena, ArenaBlock},
    cold_record::ColdSpace,
    hot_record::{HotDevice, HotRecord, copy_words},
    record_index::RecordEntry,
    session_index::SessionIndex,
};
use crate::{
    os::prefetch::prefetch_bytes,
    state::messaging::users::{Mailbox, UserTotals},
};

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
    /// The sum of [`Mailbox::memory_bytes`].
    pub(super) mailbox_bytes: usize,
    pub(super) totals: UserTotals,
    /// A lower bound of the earliest expiry in the bucket.
    pub(super) next_expiry_ms: u64,
}

/// The bytes of the live records in the three spaces of a bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordBytes {
    pub(super) hot: u64,
    pub(super) cold: u64,
    pub(super) mailboxes: u64,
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

    #[inline]
    pub(super) fn record_bytes(&self) -> RecordBytes {
        RecordBytes {
            hot: (self.hot.live_words * size_of::<u64>()) as u64,
            cold: self.cold.live_bytes() as u64,
            mailboxes: self.mailbox_bytes as u64,
        }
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

/// A new block adds this part of the space, within the two limits below.
const SPACE_GROWTH_DIVISOR: usize = 16;
const BLOCK_WORDS_MAX: usize = 2_048;
const BLOCK_RECORDS_MIN: usize = 6;
/// Holes of this total size are never worth a compaction.
const IGNORED_HOLE_WORDS: usize = 128;
/// A link leaves the low byte of its word 0. A late reader then finds an empty name, which is no user's.
const LINK_SHIFT: u32 = 8;

/// The holes of one size. The first word of each links to the next, or is 0.
#[derive(Debug)]
struct HoleList {
    words: usize,
    first: u64,
}

/// The memory for the hot records of one bucket.
///
/// Records lie side by side in blocks of the arena. A freed record leaves a hole, which the next record
/// of the same size fills. If too many holes remain, the bucket moves its records to a new space.
#[derive(Debug, Default)]
pub(super) struct HotSpace {
    blocks: Vec<ArenaBlock>,
    /// The addresses at the end of the newest block that no record has had.
    unused: Range<u64>,
    holes: SmallVec<[HoleList; 2]>,
    live_words: usize,
    hole_words: usize,
    expected_words: usize,
}

impl HotSpace {
    /// Lets the space take larger blocks from the start.
    pub(super) fn expect_words(&mut self, words: usize) {
        self.expected_words = words;
    }

    /// Returns the address of `words` with undefined content.
    #[inline]
    pub(super) fn allocate(&mut self, arena: &Arena, words: usize) -> u64 {
        // See "Reusing memory" in `seqlock`.
        fence(Ordering::Release);
        self.live_words += words;
        if let Some(list) = self.holes.iter_mut().find(|it| it.words == words && it.first != 0) {
            let next = arena.words_from(list.first)[0].load(Ordering::Relaxed) >> LINK_SHIFT;
            self.hole_words -= words;
            return std::mem::replace(&mut list.first, next);
        }
        if self.unused.start + words as u64 > self.unused.end {
            let growth = (self.live_words.max(self.expected_words) / SPACE_GROWTH_DIVISOR)
                .min(BLOCK_WORDS_MAX);
            let block = arena.take(growth.max(BLOCK_RECORDS_MIN * words));
            self.blocks.push(block);
            self.unused = block.address..block.end();
        }
        let address = self.unused.start;
        self.unused.start += words as u64;
        // The bucket's next record will lie there.
        prefetch_bytes(arena.words_from(self.unused.start).as_ptr(), words * size_of::<u64>());
        address
    }

    /// Frees a record, and overwrites its header. The bucket's version must be odd.
    pub(super) fn free(&mut self, arena: &Arena, address: u64, words: usize) {
        self.live_words -= words;
        self.hole_words += words;
        let mut next = 0;
        match self.holes.iter_mut().find(|list| list.words == words) {
            Some(list) => next = std::mem::replace(&mut list.first, address),
            None => self.holes.push(HoleList { words, first: address }),
        }
        arena.words_from(address)[0].store(next << LINK_SHIFT, Ordering::Relaxed);
    }

    /// True if a third of the space is holes. A compaction then copies two words for each freed one.
    #[inline]
    pub(super) fn is_sparse(&self) -> bool {
        self.hole_words > self.live_words / 2 + IGNORED_HOLE_WORDS
    }

    /// Gives all blocks back. No index may refer to them.
    pub(super) fn release(self, arena: &Arena) {
        for block in self.blocks {
            arena.free(block);
        }
    }
}

/// A full table grows by this part.
const TABLE_GROWTH_DIVISOR: usize = 8;
const TABLE_GROWTH_MIN: usize = 4;

/// Number 0 stands for an empty mailbox.
///
/// The mailboxes of one bucket that have messages. A device refers to its mailbox by a number.
#[derive(Debug, Default)]
pub(super) struct MailboxTable {
    mailboxes: Vec<Mailbox>,
    free_numbers: Vec<u32>,
}

fn position_of(number: u64) -> usize {
    (number as usize).wrapping_sub(1)
}

/// All mailboxes of a table except one.
#[derive(Clone, Copy, Debug)]
pub(super) struct OtherMailboxes<'a> {
    before: &'a [Mailbox],
    after: &'a [Mailbox],
}

impl<'a> OtherMailboxes<'a> {
    #[inline]
    pub(super) fn get(self, number: u64) -> Option<&'a Mailbox> {
        let position = position_of(number);
        match position.checked_sub(self.before.len() + 1) {
            Some(position) => self.after.get(position),
            None => self.before.get(position),
        }
    }
}

impl MailboxTable {
    #[inline]
    pub(super) fn get(&self, number: u64) -> &Mailbox {
        self.mailboxes.get(position_of(number)).unwrap_or(&Mailbox::Empty)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Mailbox> {
        self.mailboxes.get_mut(position_of(number))
    }

    /// Like [`Self::get_mut`], and the other mailboxes stay readable.
    #[inline]
    pub(super) fn split_at(&mut self, number: u64) -> (Option<&mut Mailbox>, OtherMailboxes<'_>) {
        let position = position_of(number).min(self.mailboxes.len());
        let (before, mut after) = self.mailboxes.split_at_mut(position);
        let mailbox = after.split_off_first_mut();
        (mailbox, OtherMailboxes { before, after })
    }

    #[inline]
    pub(super) fn prefetch(&self, number: u64) {
        prefetch_bytes(self.get(number), size_of::<Mailbox>());
    }

    /// Stores a mailbox unless it is empty, and returns its number.
    #[inline]
    pub(super) fn insert(&mut self, mailbox: Mailbox) -> u32 {
        if mailbox.is_empty() {
            return 0;
        }
        if let Some(number) = self.free_numbers.pop() {
            self.mailboxes[position_of(number.into())] = mailbox;
            return number;
        }
        if self.mailboxes.len() == self.mailboxes.capacity() {
            self.mailboxes
                .reserve_exact((self.mailboxes.len() / TABLE_GROWTH_DIVISOR).max(TABLE_GROWTH_MIN));
        }
        self.mailboxes.push(mailbox);
        u32::try_from(self.mailboxes.len()).expect("a bucket has fewer than 2^32 mailboxes")
    }

    /// Takes a mailbox out, and frees its number.
    #[inline]
    pub(super) fn remove(&mut self, number: u64) -> Mailbox {
        let Some(mailbox) = self.get_mut(number).map(std::mem::take) else { return Mailbox::Empty };
        self.free_numbers.push(number as u32);
        if self.is_empty() && self.mailboxes.len() > TABLE_GROWTH_MIN {
            *self = Self::default();
        }
        mailbox
    }

    /// No message expires before this time. Visits every mailbox.
    pub(super) fn next_expiry_ms(&self) -> u64 {
        self.mailboxes.iter().map(Mailbox::next_expiry_ms).min().unwrap_or(u64::MAX)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free_numbers.len() == self.mailboxes.len()
    }

    /// True if three quarters of the table are free, and at least `bytes_min`.
    #[inline]
    pub(super) fn is_sparse(&self, bytes_min: usize) -> bool {
        let free = self.free_numbers.len();
        free * 4 > self.mailboxes.len() * 3 && free * size_of::<Mailbox>() > bytes_min
    }

    #[cfg(test)]
    pub(super) fn allocated_bytes(&self) -> usize {
        self.mailboxes.capacity() * size_of::<Mailbox>()
    }
}
