//! Frees the space of removed files in pieces. A disk that discards a GiB at once stalls the log for
//! 100 ms or more.

use std::collections::VecDeque;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{BackgroundBudget, Urgency};
use crate::fs::{FileHandle, Files, OpenMode, free_paced};
use crate::limits::{HURRIED_DISK_PIECE_BYTES, REMOVED_FILES_MAX};

/// An open file. Its space stays in use after its name is removed.
pub type HeldFile = Arc<dyn FileHandle>;

/// The files that wait to be freed. It is `Some` while a thread frees them. The lock is not held
/// during I/O.
#[derive(Default)]
pub(super) struct RemovedFiles(Mutex<Option<VecDeque<HeldFile>>>);

impl fmt::Debug for RemovedFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RemovedFiles")
    }
}

impl RemovedFiles {
    fn take_next(&self) -> Option<HeldFile> {
        let mut queue = self.0.lock();
        queue.take_if(|files| files.is_empty());
        queue.as_mut()?.pop_front()
    }
}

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
        let mut queue = self.removed_files.0.lock();
        if queue.is_none() {
            let budget = Arc::clone(self);
            let thread = std::thread::Builder::new().name("free-files".into());
            *queue = thread.spawn(move || budget.free_queued()).ok().map(|_| VecDeque::new());
        }
        // Without a thread or room, the file is closed here, which frees it at once.
        if let Some(files) = queue.as_mut().filter(|files| files.len() < REMOVED_FILES_MAX) {
            files.push_back(file);
        }
    }

    fn free_queued(self: Arc<Self>) {
        while let Some(file) = self.removed_files.take_next() {
            let _job = self.begin_job(Urgency::Low, file.size().unwrap_or(0));
            // After an error, closing the file frees the rest.
            let _ = free_paced(&*file);
        }
    }
}
