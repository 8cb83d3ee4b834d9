//! The progress of a snapshot, for the status and for noticing a stall.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How far a snapshot is written, and where it was last read. It may outlive the snapshot.
#[derive(Debug, Default)]
pub(crate) struct FileProgress {
    written_bytes: AtomicU64,
    read_bytes: AtomicU64,
    /// An estimate of the size while a stream is exported, and otherwise 0.
    expected_bytes: AtomicU64,
}

impl FileProgress {
    pub(super) fn expecting(bytes: u64) -> Self {
        Self { expected_bytes: bytes.max(1).into(), ..Self::default() }
    }

    /// The size in bytes. An unfinished stream gives an estimate, which is above its bytes so far.
    pub(crate) fn size(&self) -> u64 {
        match self.expected_bytes.load(Relaxed) {
            0 => self.written_bytes.load(Relaxed),
            expected => expected.max(self.written_bytes.load(Relaxed) + 1),
        }
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Relaxed)
    }

    pub(super) fn note_written(&self, end: u64) {
        self.written_bytes.store(end, Relaxed);
    }

    pub(super) fn note_read(&self, end: u64) {
        self.read_bytes.store(end, Relaxed);
    }

    pub(super) fn note_complete(&self) {
        self.expected_bytes.store(0, Relaxed);
    }
}
