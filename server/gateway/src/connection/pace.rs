//! Detects a device that sends very fast or reads too slowly.

use std::time::Duration;

use super::handle::CoarseInstant;
use crate::limits::{BUSY_DEBT_MS_MAX, CALM_BURST, CALM_INTERVAL_MS};

/// A device must read at least this much within `write_stall_ms` while more is queued for it.
const WRITE_PROGRESS_BYTES_MIN: u32 = 4 * 1024;

/// Finds out whether a connection is *busy*: it sends faster than a person writes. A busy
/// connection lets others go first, on its event loop and on its way to a chat. Received messages
/// do not count, because a flood would otherwise slow down its victim.
#[derive(Debug)]
pub(crate) struct BusyMeter {
    /// How long the items so far would still take at the rate of a calm connection.
    debt_ms: u32,
    updated_at: CoarseInstant,
}

impl BusyMeter {
    pub(crate) fn new(now: CoarseInstant) -> Self {
        Self { debt_ms: 0, updated_at: now }
    }

    /// True if the connection is ahead of the calm rate by more than one item.
    pub(crate) fn sends_often(&self) -> bool {
        self.debt_ms > CALM_INTERVAL_MS
    }

    /// Adds `items` of work to the debt, and returns whether the connection is busy. A busy connection
    /// stays busy until its debt is zero. Otherwise it would become calm just by waiting for its turn.
    pub(crate) fn count(&mut self, items: u32, was_busy: bool, now: CoarseInstant) -> bool {
        let passed = now.duration_since(self.updated_at);
        self.updated_at = now;
        let left_ms = self.debt_ms.saturating_sub(passed.as_millis() as u32);
        let added_ms = items.saturating_mul(CALM_INTERVAL_MS);
        self.debt_ms = left_ms.saturating_add(added_ms).min(BUSY_DEBT_MS_MAX);
        self.debt_ms > CALM_BURST * CALM_INTERVAL_MS || (was_busy && left_ms > 0)
    }
}

/// Detects a device that has stopped reading, or reads too slowly. It measures how long the device
/// takes to read the next [`WRITE_PROGRESS_BYTES_MIN`] bytes.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_person_stays_calm_and_a_backlog_is_busy_for_a_few_seconds() {
        let at = |seconds| CoarseInstant::from_elapsed(Duration::from_secs(seconds));
        let mut meter = BusyMeter::new(at(0));
        assert!((0..1_000).all(|second| !meter.count(3, false, at(second))));
        assert!(meter.count(1_000_000, false, at(1_000)));
        assert!(meter.count(1, true, at(1_004)));
        assert!(!meter.count(1, true, at(1_007)));
    }
}
