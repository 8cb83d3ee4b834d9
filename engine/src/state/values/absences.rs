//! Notices that a watched key without a value gets one, even if that value is soon deleted again.
//!
//! The marks are no part of the replicated state. Another replica has other marks, so a watch ends with
//! an election.

use std::hash::BuildHasher as _;

use foldhash::HashMap;

use crate::limits::ABSENCE_MARKS_MAX;

#[derive(Default)]
pub(crate) struct AbsenceMarks {
    /// By the hash of the name.
    marks: HashMap<u64, u64>,
    created: u64,
}

impl AbsenceMarks {
    /// Returns the same number until the name is written.
    pub(crate) fn mark(&mut self, name: &[u8]) -> u64 {
        if self.marks.len() == ABSENCE_MARKS_MAX {
            self.marks.clear();
        }
        self.created += 1;
        let new_mark = self.marks.hasher().hash_one(self.created);
        let name_hash = self.marks.hasher().hash_one(name);
        *self.marks.entry(name_hash).or_insert(new_mark)
    }

    pub(super) fn note_write(&mut self, name: &[u8]) {
        if !self.marks.is_empty() {
            let name_hash = self.marks.hasher().hash_one(name);
            self.marks.remove(&name_hash);
        }
    }
}
