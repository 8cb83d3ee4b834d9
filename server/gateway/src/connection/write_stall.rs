//! Detects a device that has stopped reading, or reads too slowly.

use std::time::Duration;

use super::handle::CoarseInstant;
use crate::limits::WRITE_PROGRESS_BYTES_MIN;

/// Measures how long the device takes to read the next [`WRITE_PROGRESS_BYTES_MIN`] bytes.
#[derive(Debug, Default)]
pub(crate) struct WriteStallDetector {
    /// The time at which the device last read enough; `None` while nothing is queued.
    since: Option<CoarseInstant>,
    /// The count of written bytes at the time `since`.
    bytes_written: u32,
}

impl WriteStallDetector {
    /// Returns the time until the device counts as stalled; `None` while nothing is queued.
    /// `bytes_written` is the socket's wrapping counter of written bytes.
    pub(crate) fn time_left(
        &mut self,
        queued_bytes: usize,
        bytes_written: u32,
        now: CoarseInstant,
        timeout: Duration,
    ) -> Option<Duration> {
        if queued_bytes == 0 {
            self.since = None;
            return None;
        }
        let progress = bytes_written.wrapping_sub(self.bytes_written);
        let since = match self.since {
            Some(since) if progress < WRITE_PROGRESS_BYTES_MIN => since,
            _ => {
                self.bytes_written = bytes_written;
                now
            }
        };
        self.since = Some(since);
        Some(timeout.saturating_sub(now.duration_since(since)))
    }
}
