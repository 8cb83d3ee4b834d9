//! Frees the space of removed files in pieces. A disk that discards a GiB at once stalls the log for
//! 100 ms or more.

use std::path::Path;
use std::sync::Arc;

use super::{FileHandle, Files, OpenMode, free_paced};
use crate::budget::{BackgroundBudget, Urgency};
use crate::limits::HURRIED_DISK_PIECE_BYTES;

/// An open file. Its space stays in use after its name is removed.
type HeldFile = Arc<dyn FileHandle>;

impl BackgroundBudget {
    /// Opens a file that is about to be removed, if it should be [freed later](Self::free_later).
    pub fn hold_file(&self, files: &dyn Files, path: &Path) -> Option<HeldFile> {
        if !self.should_yield(Urgency::Low) {
            return None;
        }
        files.open(path, OpenMode::Write).ok().filter(|file| self.frees_in_pieces(file))
    }

    /// False for a small file, and while its space is needed at once.
    pub(crate) fn frees_in_pieces(&self, file: &HeldFile) -> bool {
        self.should_yield(Urgency::Low)
            && file.size().is_ok_and(|size| size > HURRIED_DISK_PIECE_BYTES)
    }

    /// Truncates a removed file on another thread. No part of the file may be mapped.
    ///
    /// Sync the directory first, if a start reads the file. Otherwise a crash could undo the removal and
    /// leave a truncated file.
    pub fn free_later(self: &Arc<Self>, file: HeldFile) {
        // If the chore is dropped, the file is closed, which frees it at once.
        self.queue_chore(Box::new(move |budget| {
            let _job = budget.begin_job(Urgency::Low, file.size().unwrap_or(0));
            // After an error, closing the file frees the rest.
            let _ = free_paced(&*file);
        }));
    }
}
