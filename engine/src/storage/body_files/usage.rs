//! How much of each body file is still in use. All bytes are counted without compression.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use foldhash::fast::FixedState;

use super::format::{HEADER_BYTES, plain_bytes};
use crate::{
    state::{MessageLocation, QueuedMessage, UserRecord},
    value::FileLocation,
};

/// The sizes of body files, by file number.
pub(crate) type BodyFileSizes = BTreeMap<u32, u64>;

/// The records in use, by file number. Files without such a record are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BodyFileUsage {
    files: BTreeMap<u32, UsedRecords>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct UsedRecords {
    bytes: u64,
    /// Where the last one ends.
    end: u64,
}

impl BodyFileUsage {
    /// Counts a message's record as in use, if `location` is in a body file.
    pub(crate) fn add_message(&mut self, location: MessageLocation, message: &QueuedMessage) {
        if let MessageLocation::InBodyFile { file, offset } = location {
            self.add_record(file, offset, message.record_len());
        }
    }

    pub(crate) fn add_value(&mut self, location: FileLocation, len: usize) {
        self.add_record(location.file, location.offset, len);
    }

    fn add_record(&mut self, file: u32, offset: u32, len: usize) {
        self.add(
            file,
            UsedRecords { bytes: plain_bytes(len), end: u64::from(offset) + len as u64 },
        );
    }

    fn add(&mut self, file: u32, records: UsedRecords) {
        let used = self.files.entry(file).or_default();
        used.bytes += records.bytes;
        used.end = used.end.max(records.end);
    }

    /// Adds the messages of a user that have not expired by `now_ms`. Several devices may share one
    /// message record, whose bytes are added only once.
    pub(crate) fn add_user(&mut self, user: &UserRecord<'_>, now_ms: u64) {
        let mut seen = HashSet::<(MessageLocation, usize), FixedState>::default();
        let may_share = user.devices.len() > 1;
        for message in user.devices.iter().flat_map(|device| device.stored_records()) {
            // The key includes the length, so that a copy with a damaged length is checked too.
            let record = (message.location(), message.record_len());
            if !message.is_expired(now_ms) && (!may_share || seen.insert(record)) {
                self.add_message(message.location(), message);
            }
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.files.iter().for_each(|(file, records)| self.add(*file, *records));
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = u32> {
        self.files.keys().copied()
    }

    pub(crate) fn contains(&self, file: u32) -> bool {
        self.files.contains_key(&file)
    }

    /// Yields each file with the size that it must have at least.
    pub(super) fn ends(&self) -> impl Iterator<Item = (u32, u64)> {
        self.files.iter().map(|(file, used)| (*file, used.end))
    }

    /// Yields `(file, used bytes, dead bytes)` for each file in use that is in `sizes`.
    fn split(&self, sizes: &BodyFileSizes) -> impl Iterator<Item = (u32, u64, u64)> {
        self.files.iter().filter_map(|(file, used)| {
            let dead = sizes.get(file)?.saturating_sub(HEADER_BYTES as u64 + used.bytes);
            Some((*file, used.bytes, dead))
        })
    }

    /// The bytes of records that are no longer in use, in files that are.
    pub(crate) fn dead_bytes(&self, sizes: &BodyFileSizes) -> u64 {
        self.split(sizes).map(|(_, _, dead)| dead).sum()
    }

    /// Chooses files to rewrite, among those for which `is_wanted(file, used bytes, dead bytes)`
    /// holds. Their copies take at most `room_bytes`, and the emptiest files come first. Also
    /// returns whether all wanted files were chosen.
    pub(crate) fn choose_to_rewrite(
        &self,
        sizes: &BodyFileSizes,
        mut room_bytes: u64,
        is_wanted: impl Fn(u32, u64, u64) -> bool,
    ) -> (BTreeSet<u32>, bool) {
        let mut wanted: Vec<_> =
            self.split(sizes).filter(|&(file, used, dead)| is_wanted(file, used, dead)).collect();
        wanted.sort_by_key(|(_, used, dead)| (used << 16) / (used + dead));
        let mut chosen = BTreeSet::new();
        for &(file, used, _) in &wanted {
            if let Some(left) = room_bytes.checked_sub(used) {
                room_bytes = left;
                chosen.insert(file);
            }
        }
        let is_all = chosen.len() == wanted.len();
        (chosen, is_all)
    }
}
