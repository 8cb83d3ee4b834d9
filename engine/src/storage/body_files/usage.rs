//! How many bytes of each body file are still in use.

use std::collections::{BTreeMap, HashSet};

use foldhash::fast::FixedState;

use super::format::plain_bytes;
use crate::state::{MessageLocation, QueuedMessage, UserRecord};

/// How many bytes are in use in each body file, by file number, counted without compression. Files
/// without queued messages are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BodyFileUsage {
    bytes: BTreeMap<u32, u64>,
}

impl BodyFileUsage {
    /// Counts a message's record as in use, if `location` is in a body file.
    pub(crate) fn add_message(&mut self, location: MessageLocation, message: &QueuedMessage) {
        if let MessageLocation::InBodyFile { file, .. } = location {
            self.add_record(file, message.record_len());
        }
    }

    pub(crate) fn add_record(&mut self, file: u32, len: usize) {
        *self.bytes.entry(file).or_default() += plain_bytes(len);
    }

    /// Adds the messages of a user. Several devices may share one message record, whose bytes are
    /// added only once.
    pub(crate) fn add_user(&mut self, user: &UserRecord) {
        let mut seen = HashSet::<MessageLocation, FixedState>::default();
        let may_share = user.devices().len() > 1;
        for message in user.devices().iter().flat_map(|device| device.stored_records()) {
            if !may_share || seen.insert(message.location()) {
                self.add_message(message.location(), message);
            }
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (file, bytes) in &other.bytes {
            *self.bytes.entry(*file).or_default() += bytes;
        }
    }

    pub(crate) fn contains(&self, file: u32) -> bool {
        self.bytes.contains_key(&file)
    }

    /// Yields `(file number, bytes in use)` pairs.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, u64)> {
        self.bytes.iter().map(|(file, bytes)| (*file, *bytes))
    }
}
