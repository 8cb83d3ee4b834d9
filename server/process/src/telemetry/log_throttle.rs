//! Limits log lines that other processes can cause, so that they cannot fill the log.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Allows one line in each interval.
#[derive(Debug)]
pub struct LogThrottle {
    interval: Duration,
    /// The time at which the last line was allowed. The lock is held for one access.
    last: Mutex<Option<Instant>>,
}

impl LogThrottle {
    /// Creates a throttle that allows the first line immediately, and then one line per `interval`.
    #[must_use]
    pub const fn new(interval: Duration) -> Self {
        Self { interval, last: Mutex::new(None) }
    }

    /// Whether a line may be written now. If this returns true, the line counts as written.
    pub fn allows_line(&self) -> bool {
        let mut last = self.last.lock();
        let is_allowed = last.is_none_or(|last| last.elapsed() >= self.interval);
        if is_allowed {
            *last = Some(Instant::now());
        }
        is_allowed
    }
}
