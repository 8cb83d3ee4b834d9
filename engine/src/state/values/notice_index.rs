//! The indexes of a shard's notices.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::{cells::RecordId, expiry_rules::ExpiryRules};
use crate::value::{NoticeName, RecordBlock};

/// Finds notices by something else than their names. It is derived from the records.
#[derive(Default)]
pub(super) struct NoticeIndex {
    /// The hash of the user, for each notice that has one.
    by_user: BTreeSet<(u32, RecordId)>,
    /// The version and the checksum, for each notice whose bytes are in a file.
    by_body: BTreeSet<(u64, u32, RecordId)>,
    /// The namespaces with hidden notices.
    pub(super) with_hidden: BTreeSet<Box<[u8]>>,
}

impl NoticeIndex {
    pub(super) fn has_hidden(&self) -> bool {
        !self.with_hidden.is_empty()
    }

    /// The notices of this user, and of other users with the same hash.
    pub(super) fn list_for_user(&self, user: &[u8]) -> Vec<RecordId> {
        let hash = hash_user(user);
        self.by_user.range((hash, 0)..=(hash, RecordId::MAX)).map(|(_, id)| *id).collect()
    }

    /// The notices with the version and the checksum of this value. `None` if it has no bytes in a file.
    pub(super) fn list_for_body(&self, value: &RecordBlock) -> Option<Vec<RecordId>> {
        let same_body = build_body_entry(value, 0)?..=build_body_entry(value, RecordId::MAX)?;
        Some(self.by_body.range(same_body).map(|(.., id)| *id).collect())
    }

    /// Notes that the cell of a notice changes from `old` to `new`.
    #[inline(never)]
    pub(super) fn note_change(
        &mut self,
        id: RecordId,
        name: NoticeName<'_>,
        old: Option<&RecordBlock>,
        new: Option<&RecordBlock>,
        rules: &ExpiryRules,
    ) {
        match (old, new) {
            (None, Some(added)) => {
                rules.count_added(name, measure_notice(added));
                self.by_user.extend(build_user_entry(name, id));
                self.by_body.extend(build_body_entry(added, id));
            }
            (Some(removed), None) => {
                rules.count_removed(name, measure_notice(removed));
                if let Some(entry) = build_user_entry(name, id) {
                    self.by_user.remove(&entry);
                }
                if let Some(entry) = build_body_entry(removed, id) {
                    self.by_body.remove(&entry);
                }
            }
            // A notice is only replaced to give its bytes a new location.
            (Some(_), Some(_)) | (None, None) => {}
        }
    }
}

/// A large value counts whole. Otherwise the notices of one namespace could fill the disk of all.
fn measure_notice(block: &RecordBlock) -> u64 {
    let size = block.size();
    size.memory.max(size.stored)
}

fn build_user_entry(name: NoticeName<'_>, id: RecordId) -> Option<(u32, RecordId)> {
    (!name.user.is_empty()).then(|| (hash_user(name.user), id))
}

fn build_body_entry(block: &RecordBlock, id: RecordId) -> Option<(u64, u32, RecordId)> {
    Some((block.version(), block.location()?.crc, id))
}

fn hash_user(user: &[u8]) -> u32 {
    xxh3_64(user) as u32
}
