//! What the owner of a log needs to judge its disk: whether writes advance, and whether the
//! segments are whole.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::error::{FileError, ReadError};
use super::{Log, inspect};

/// How far the writes of a log have come since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteProgress {
    /// Frames that were written and synced.
    pub syncs: u64,
    /// The time that the disk took for them.
    pub sync_time: Duration,
    /// Whether a write is running or waiting.
    pub is_busy: bool,
    /// Whether the waiting writes fill half of the queue.
    pub is_backlogged: bool,
}

impl Log {
    /// Never waits for the disk, so it also answers while the disk hangs.
    #[must_use]
    pub fn write_progress(&self) -> WriteProgress {
        let shared = self.shared();
        let queue = shared.queue.lock();
        WriteProgress {
            syncs: shared.counters.frames.load(Ordering::Relaxed),
            sync_time: Duration::from_micros(shared.counters.write_us.load(Ordering::Relaxed)),
            is_busy: !queue.is_empty() || self.handle.writer.is_locked(),
            is_backlogged: queue.queued_bytes() > shared.options.queue_bytes_max as u64 / 2,
        }
    }

    /// Describes damage in a segment that is still in use. A compaction removes such a segment.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        let mut damage = self.shared().damage.lock();
        damage.retain(|path, _| self.has_segment(path));
        damage.values().next().cloned()
    }

    /// Remembers a failed read for [`Self::damage`]. Returns false if the error is of another kind.
    pub fn note_damage(&self, error: &ReadError) -> bool {
        let Some(path) = error.damaged_file() else { return false };
        self.shared().damage.lock().insert(path.to_owned(), error.to_string());
        true
    }

    /// Verifies each segment, for [`Self::damage`]. Calls `pace` with the size of each, and stops if
    /// that returns false. Blocks the calling thread.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<(), FileError> {
        let shared = self.shared();
        let ends = inspect::read_segment_ends(&*shared.files, &shared.dir)?;
        for (sequence, path, bytes) in self.list_segments() {
            let check = || inspect::check_segment(&*shared.files, &shared.dir, sequence, &ends);
            // A frame that is being written looks damaged, but not twice.
            if let Some(fault @ (offset, what)) = check()?.first()
                && check()?.contains(fault)
            {
                let text = format!("{} is corrupt at offset {offset}: {what}", path.display());
                shared.damage.lock().insert(path, text);
            }
            if !pace(bytes) {
                break;
            }
        }
        Ok(())
    }

    fn list_segments(&self) -> Vec<(u64, PathBuf, u64)> {
        let index = self.shared().index.read();
        let files = index.segments.values().map(|segment| &segment.file);
        files.map(|file| (file.sequence, file.path.clone(), file.bytes)).collect()
    }

    fn has_segment(&self, path: &Path) -> bool {
        self.shared().index.read().segments.values().any(|segment| segment.file.path == path)
    }
}

impl ReadError {
    /// The file whose bytes are wrong or cannot be read, if that is the cause.
    pub(crate) fn damaged_file(&self) -> Option<&Path> {
        match self {
            Self::Corrupt { file, .. } => Some(file),
            Self::Fault(fault) if fault.action == "read" => Some(&fault.path),
            _ => None,
        }
    }
}
