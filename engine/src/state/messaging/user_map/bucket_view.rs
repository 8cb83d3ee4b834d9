//! Visits the users of one bucket, under its lock.

use super::{
    bucket_contents::{BucketContents, SCAN_LOOKAHEAD, scan_records},
    hashed_name::sort_hash,
    hot_record::RecordName,
    record_index::RecordEntry,
    session_index::SessionIndex,
    user_view::UserView,
};
use crate::state::messaging::users::UserTotals;

/// Read access to a bucket that has users.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BucketView<'a> {
    pub(super) index: &'a SessionIndex,
    pub(super) number: usize,
    pub(super) contents: &'a BucketContents,
}

impl<'a> BucketView<'a> {
    pub(crate) fn totals(self) -> UserTotals {
        self.contents.totals
    }

    /// Calls `visit` with every user, in the order of the fixed hash. So a checkpoint does not depend
    /// on the layout of the memory.
    pub(crate) fn for_each(self, mut visit: impl FnMut(&[u8], UserView<'a>)) {
        let mut buffer = RecordName::default();
        let entries = self.sorted_entries();
        let has_parts = !self.contents.cold.is_empty() || !self.contents.mailboxes.is_empty();
        for (position, entry) in entries.iter().enumerate() {
            if has_parts && let Some(ahead) = entries.get(position + SCAN_LOOKAHEAD) {
                self.contents.prefetch_parts(self.index.record_at(ahead.address()));
            }
            let record = self.index.record_at(entry.address());
            let user = UserView { index: self.index, contents: Some(self.contents), record };
            visit(record.name(&mut buffer), user);
        }
    }

    fn sorted_entries(self) -> Vec<RecordEntry> {
        let mut buffer = RecordName::default();
        let mut entries = self.index.table(self.number).entries();
        scan_records(self.index, &mut entries, |entry, record| {
            *entry = RecordEntry::new(sort_hash(record.name(&mut buffer)), entry.address());
        });
        entries.sort_unstable();
        for ties in entries.chunk_by_mut(|a, b| a.hash() == b.hash()).filter(|it| it.len() > 1) {
            ties.sort_by_cached_key(|entry| {
                self.index.record_at(entry.address()).name(&mut buffer).to_vec()
            });
        }
        entries
    }
}
