//! The bounds of the log, and the relations between them.

use crate::limits::{ENTRY_BYTES_MAX, LONG_ENTRY_BYTES_MAX, STEP_ENTRY_BYTES_MAX};

/// Frames start and end at multiples of this size, so that no block contains parts of two frames. A
/// new frame therefore never rewrites a synced block.
pub const BLOCK_BYTES: u64 = 4096;
/// Default size of a segment.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;
/// The first segments of an embedded store. The largest entry of a store fits into one.
pub(super) const FIRST_SEGMENT_BYTES: u64 = 2 * 1024 * 1024;
/// Smallest segment that the options accept, for tests.
pub const SEGMENT_BYTES_MIN: u64 = 32 * 1024;
/// Largest segment that the options accept: an offset within a segment has 32 bits.
pub const SEGMENT_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Largest frame, and so the largest single write. At most half a segment.
pub const FRAME_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Largest payload of a record. In segments below 4 MiB, at most a quarter of a segment.
pub const PAYLOAD_BYTES_MAX: usize = STEP_ENTRY_BYTES_MAX;
/// Largest vote.
pub const VOTE_BYTES_MAX: usize = 256;
/// Maximum number of groups in a log. With small segments, the maximum is lower, see `groups_max`.
pub const GROUPS_MAX: usize = 8_192;
/// Maximum encoded size of one group's state in a segment header.
pub const GROUP_STATE_BYTES_MAX: usize = RECORD_HEADER_BYTES + 1 + 2 + VOTE_BYTES_MAX + 4 * 16 + 8;
/// Default idle time in milliseconds, after which the log writes a frame to confirm that the last
/// one is durable.
pub const SILENCE_MS: u64 = 10;
/// Default maximum bytes of written payloads that stay cached in memory.
pub const RECENT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The cached payloads take at most this part of the memory of the machine or container.
pub(super) const RECENT_MEMORY_DIVISOR: u64 = 8;
/// Maximum number of written entries whose payloads stay in memory.
pub const RECENT_ENTRIES_MAX: usize = 64 * 1024;
/// Default size limit of the write queue, in bytes. Beyond this, the log refuses appends. Callers
/// normally stay far below it, because they bound their own requests in flight.
pub const QUEUE_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Default free disk space below which callers should refuse new messages and sessions. Half of
/// this reserve is for logging acknowledgements, votes and headers. The other half is for a
/// checkpoint.
pub const RESERVE_BYTES: u64 = 256 * 1024 * 1024;
/// On a full disk, entries that free no space may use this part of the last segment.
pub(super) const LAST_SEGMENT_OPEN_DIVISOR: u64 = 32;
/// Maximum number of retired segments that wait for reuse, or five while disk space is ample.
/// Surplus segments are removed.
pub const SPARES_MAX: usize = 2;
/// Maximum number of spare segments if the disk has room for [`AMPLE_SEGMENTS`] more.
/// A purge frees several segments at once. Reusing them saves filling new ones with zeros.
pub(super) const AMPLE_SPARES_MAX: usize = 5;
/// Free space for this many segments is ample.
pub(super) const AMPLE_SEGMENTS: u64 = 64;
/// While a new segment is filled with zeros, it is synced each time this many bytes are written. A
/// single sync at the end would stall the log's own syncs until the whole segment is on disk.
pub const FILL_BYTES: usize = 4 * 1024 * 1024;
/// Bytes of zeros for each sync while the log is in use.
pub(super) const PACED_FILL_BYTES: usize = 256 * 1024;
/// The parts become large again if the zeros are this many percent of a segment behind.
pub(super) const PACED_FILL_LAG_PERCENT_MAX: u64 = 25;
/// The pause before each small part while the zeros are not behind.
pub(super) const PACED_FILL_PAUSE: std::time::Duration = std::time::Duration::from_millis(8);
/// The log counts as in use for this many parts after a frame.
pub(super) const PACED_FILL_PARTS: u8 = 16;
/// A compaction stops pausing between its zeros when the active segment is this full.
pub(super) const PACED_WIPE_ACTIVE_PERCENT_MAX: u64 = 90;
/// Bytes that recovery reads at once.
pub const SCAN_BYTES: usize = 1024 * 1024;
/// Maximum number of threads that check segments during recovery.
pub const RECOVERY_THREADS_MAX: usize = 8;
/// How many checked segments may wait for their replay, in addition to one per thread. This bounds
/// memory: with small entries, each waiting segment takes about a thirtieth of its file size.
pub const RECOVERY_AHEAD_MAX: usize = 2;
/// A [`DeferredWrite`](super::DeferredWrite) is offered while recent writes took at most this many
/// microseconds. Its caller is blocked for about as long.
pub(super) const DEFERRED_WRITE_US_MAX: u64 = 1_000;
/// And while at most this many bytes are queued. A larger write is worth a change of thread.
pub(super) const DEFERRED_BYTES_MAX: u64 = 64 * 1024;
/// Pause between attempts to write to a full disk, in milliseconds.
pub const FULL_RETRY_MS: u64 = 200;
/// Opening a log measures which [`WriteMethod`](super::WriteMethod) is faster. This is the size of
/// each measured write in bytes.
pub const METHOD_TRIAL_BYTES: usize = 16 * 1024;
/// Number of timed writes for each write method, not counting one warm-up write.
pub const METHOD_TRIALS: usize = 7;
/// Time limit for measuring the write methods, in milliseconds.
pub const METHOD_TRIAL_MS: u64 = 50;
/// While buffered writes are ahead, the trials may be this many times as many, and take as much longer.
pub(super) const METHOD_CONFIRMATION_FACTOR: u32 = 8;

/// Size of the record header in bytes.
pub(super) const RECORD_HEADER_BYTES: usize = 36;

const _: () = {
    assert!((METHOD_TRIAL_BYTES as u64).is_multiple_of(BLOCK_BYTES));
    assert!(BLOCK_BYTES == crate::fs::DIRECT_ALIGN_BYTES as u64);
    assert!(SEGMENT_BYTES.is_multiple_of(BLOCK_BYTES));
    assert!(SEGMENT_BYTES_MIN <= SEGMENT_BYTES && SEGMENT_BYTES <= SEGMENT_BYTES_MAX);
    assert!(SEGMENT_BYTES_MAX <= u32::MAX as u64);
    assert!(FRAME_BYTES_MAX <= SEGMENT_BYTES / 2);
    // In a default segment, the largest entry and its headers fit into one frame.
    assert!(PAYLOAD_BYTES_MAX as u64 + BLOCK_BYTES <= FRAME_BYTES_MAX);
    assert!(PAYLOAD_BYTES_MAX < 1 << 24);
    assert!(VOTE_BYTES_MAX <= u16::MAX as usize);
    // A header with all groups takes at most a quarter of a default segment.
    assert!((GROUPS_MAX * GROUP_STATE_BYTES_MAX) as u64 + BLOCK_BYTES <= SEGMENT_BYTES / 4);
    assert!(LONG_ENTRY_BYTES_MAX as u64 + 4 * BLOCK_BYTES <= FIRST_SEGMENT_BYTES);
    assert!(FILL_BYTES as u64 <= SEGMENT_BYTES);
};

/// Largest frame in segments of `segment_bytes`. A longer record gets a frame of its own.
pub(super) const fn frame_bytes_max(segment_bytes: u64) -> u64 {
    let half = segment_bytes / 2 / BLOCK_BYTES * BLOCK_BYTES;
    if half < FRAME_BYTES_MAX { half } else { FRAME_BYTES_MAX }
}

/// Largest payload of an entry in segments of `segment_bytes`.
pub(super) fn payload_bytes_max(segment_bytes: u64) -> usize {
    let quarter = usize::try_from(segment_bytes / 4).unwrap_or(usize::MAX);
    if quarter < ENTRY_BYTES_MAX { quarter } else { PAYLOAD_BYTES_MAX }
}

/// Maximum number of groups in a log with segments of `segment_bytes`. The states of all groups may
/// take a quarter of a segment.
pub(super) fn groups_max(segment_bytes: u64) -> usize {
    let room = usize::try_from(segment_bytes / 4 - BLOCK_BYTES).unwrap_or(usize::MAX);
    GROUPS_MAX.min(room / GROUP_STATE_BYTES_MAX)
}
