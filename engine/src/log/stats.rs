//! Metrics of a log, and its free disk space. Admission control and checkpoints depend on the free
//! space.

use std::sync::atomic::Ordering;

use super::segment_pool::NextSegmentStatus;
use super::shared::LogShared;
use crate::log::GroupId;

/// Background work hurries while less than this multiple of the disk's reserve is free.
const FILLING_DISK_RESERVES: u64 = 2;

/// How full the disk is, and therefore which writes are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceLevel {
    /// Anything may be written.
    Ample,
    /// Less than the reserve is free. Callers should refuse new messages and sessions, so that
    /// acknowledgements, votes and a checkpoint still have space.
    Reserve,
    /// There is no space for another segment. The log refuses entries once the last segment is
    /// almost full.
    Full,
}

/// Free space on the disk of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free bytes on the disk.
    pub free_bytes: u64,
    /// Bytes that are reserved for operations that free space.
    pub reserve_bytes: u64,
    /// What the free space allows.
    pub level: SpaceLevel,
}

impl Space {
    /// Whether `bytes` more can be written without using the reserve.
    #[must_use]
    pub fn has_room_for(&self, bytes: u64) -> bool {
        self.level == SpaceLevel::Ample
            && self.free_bytes >= self.reserve_bytes.saturating_add(bytes)
    }
}

/// The oldest segment that still holds entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldestSegment {
    /// Sequence number of the segment.
    pub segment: u64,
    /// The groups that have entries in the segment. The segment can be reused after a checkpoint
    /// and a purge of each of these groups.
    pub groups: Vec<GroupId>,
}

/// Metrics of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStats {
    /// Segments with a header, including the active one.
    pub segments: usize,
    /// Total size of the files of these segments, in bytes.
    pub bytes_total: u64,
    /// Retired segments: they hold no needed entries, and wait to be reused or removed.
    pub retired: usize,
    /// The oldest segment that still holds entries.
    pub oldest: Option<OldestSegment>,
    /// Sequence number of the newest segment.
    pub newest: u64,
    /// Appends that wait to be written.
    pub queued_appends: usize,
    /// Bytes of the records in these appends.
    pub queued_bytes: u64,
    /// Bytes of payloads cached in memory.
    pub recent_bytes: usize,
    /// Frames written since the log was opened. Each takes one write and one sync.
    pub frames: u64,
    /// Total size of the frames written since the log was opened.
    pub frame_bytes: u64,
    /// Records written since the log was opened.
    pub records: u64,
    /// Whether writes of frames bypass the page cache.
    pub writes_direct: bool,
    /// Segments started since the log was opened.
    pub segments_opened: u64,
    /// Free disk space.
    pub space: Space,
    /// Whether the log refuses all appends until it is opened again.
    pub closed: bool,
    /// Size in bytes of the newest segment file, if recovery found it truncated. `None` if the file
    /// was complete. Only unused bytes were cut off, because otherwise the log does not open. Such
    /// a truncation has an outside cause: a crash cannot shorten the file.
    pub cut_at_open: Option<u64>,
}

pub(super) fn measure_space(shared: &LogShared) -> Space {
    let free_bytes = shared.files.space_free(&shared.dir).unwrap_or(0);
    let configured = shared.options.reserve_bytes;
    let checkpoint_bytes = shared.checkpoint_reserve_bytes.load(Ordering::Relaxed);
    let reserve_bytes = configured.max(checkpoint_bytes.saturating_add(configured / 2));
    let level = if shared.queue.lock().next_segment == NextSegmentStatus::DiskFull {
        SpaceLevel::Full
    } else if free_bytes < reserve_bytes {
        SpaceLevel::Reserve
    } else {
        SpaceLevel::Ample
    };
    let is_filling = free_bytes / FILLING_DISK_RESERVES < reserve_bytes;
    shared.budget.set_disk_filling(is_filling || level == SpaceLevel::Full);
    Space { free_bytes, reserve_bytes, level }
}

pub(super) fn collect_stats(shared: &LogShared) -> LogStats {
    let space = measure_space(shared);
    let counters = &shared.counters;
    let index = shared.index.read();
    let queue = shared.queue.lock();
    LogStats {
        segments: index.segments.len(),
        bytes_total: index.segments.values().map(|segment| segment.file.bytes).sum(),
        retired: shared.segment_pool.retired_count(),
        oldest: index.oldest_segment().map(|(segment, groups)| OldestSegment { segment, groups }),
        newest: index.segments.keys().next_back().copied().unwrap_or(0),
        queued_appends: queue.len(),
        queued_bytes: queue.queued_bytes(),
        recent_bytes: index.cached_bytes(),
        frames: counters.frames.load(Ordering::Relaxed),
        frame_bytes: counters.frame_bytes.load(Ordering::Relaxed),
        records: counters.records.load(Ordering::Relaxed),
        writes_direct: shared.writes_direct,
        segments_opened: counters.segments_opened.load(Ordering::Relaxed),
        space,
        closed: queue.closed.is_some(),
        cut_at_open: shared.truncated_bytes,
    }
}
