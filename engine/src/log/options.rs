//! Options of a log.

use std::time::Duration;

use super::error::LogOpenError;
use super::limits::{
    BLOCK_BYTES, QUEUE_BYTES_MAX, RECENT_BYTES_MAX, RESERVE_BYTES, SEGMENT_BYTES,
    SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SILENCE_MS,
};

/// Which thread writes frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterMode {
    /// A dedicated writer thread. A second thread prepares segments.
    Thread,
    /// The caller of [`Log::step`](super::Log::step), for simulations. Blocking calls such as
    /// `append_wait` call `step` themselves. Dropping the log does not write queued records.
    Stepped,
}

/// Who opens a log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogUse {
    /// All segments have the full size, which the headers of many groups need.
    Node,
    /// Segments start small.
    Store,
    /// Opening changes no file. The log must be [stepped](WriterMode::Stepped), and appends stay in
    /// memory.
    ReadOnly,
    /// Like `ReadOnly`, but another process may be appending.
    Snapshot,
}

impl LogUse {
    pub(crate) fn writes(self) -> bool {
        matches!(self, Self::Node | Self::Store)
    }
}

/// How frames are written; see `docs/design/shard.md#storage`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteMethod {
    /// The faster method on this disk. Opening the log measures both methods, which takes some
    /// milliseconds. With `WriterMode::Stepped`, the log uses direct writes if the file system
    /// supports them.
    #[default]
    Auto,
    /// Frames bypass the page cache, and are written and synced in one request. If the file system
    /// does not support direct writes, the log uses `Buffered` instead.
    Direct,
    /// Frames are written through the page cache. A sync follows.
    Buffered,
}

/// Options of the append log. All except `disk_id` may change when the log is reopened.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Size of new segments in bytes: 32 KiB to 1 GiB, a multiple of 4 KiB. Default: 64 MiB. An embedded
    /// store begins with 2 MiB, and grows to this size.
    pub segment_bytes: u64,
    /// Idle timeout: after this time without an append, the log writes a frame to confirm that the
    /// last one is durable. Default: 10 ms.
    pub silence: Duration,
    /// Maximum bytes of written payloads that stay cached in memory. A store uses at most an eighth of
    /// its machine's memory for them. Default: 32 MiB.
    pub recent_bytes_max: usize,
    /// Size limit of the write queue, in bytes. Default: 512 MiB.
    pub queue_bytes_max: usize,
    /// Free disk space in bytes below which a store refuses puts, messages and claims. A new segment
    /// is created only if half of this space stays free. Default: 256 MiB.
    pub reserve_bytes: u64,
    /// The expected disk id. A new directory gets this id, and an existing directory must have it.
    /// Default: a random id for a new directory, and any id for an existing one.
    pub disk_id: Option<[u8; 16]>,
    /// Which thread writes frames. Default: a dedicated writer thread.
    #[doc(hidden)]
    pub writer: WriterMode,
    /// How frames are written. Default: the faster method on this disk.
    pub method: WriteMethod,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: SEGMENT_BYTES,
            silence: Duration::from_millis(SILENCE_MS),
            recent_bytes_max: RECENT_BYTES_MAX,
            queue_bytes_max: QUEUE_BYTES_MAX,
            reserve_bytes: RESERVE_BYTES,
            disk_id: None,
            writer: WriterMode::Thread,
            method: WriteMethod::Auto,
        }
    }
}

impl LogOptions {
    pub(super) fn validate(&self) -> Result<(), LogOpenError> {
        let invalid = |why| Err(LogOpenError::Options { option: "segment_bytes", why });
        let bytes = self.segment_bytes;
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes) {
            let range = format!("{SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}");
            return invalid(format!("{bytes} is outside the range {range}"));
        }
        if !bytes.is_multiple_of(BLOCK_BYTES) {
            return invalid(format!("{bytes} is not a multiple of {BLOCK_BYTES}"));
        }
        Ok(())
    }
}
