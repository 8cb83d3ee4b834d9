//! Measures how long a stream takes to answer all items that wait or are in flight.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// One measurement. It needs no time for each item.
#[derive(Debug)]
pub(super) struct DelayProbe {
    began_at: Instant,
    items_left: usize,
}

impl DelayProbe {
    pub(super) fn begin(unanswered: usize, now: Instant) -> Option<Self> {
        (unanswered > 0).then_some(Self { began_at: now, items_left: unanswered })
    }

    /// Returns the delay, once as many items are answered as were unanswered at the start.
    pub(super) fn count_answers(&mut self, items: usize, now: Instant) -> Option<Duration> {
        self.items_left = self.items_left.saturating_sub(items);
        (self.items_left == 0).then(|| now.saturating_duration_since(self.began_at))
    }
}

/// The last measured delay. Connections read it without a lock.
#[derive(Debug)]
pub(super) struct RouteDelay {
    origin: Instant,
    delay_ms: AtomicU64,
    /// Counted from `origin`.
    expires_at_ms: AtomicU64,
}

impl RouteDelay {
    pub(super) fn new(now: Instant) -> Self {
        Self { origin: now, delay_ms: 0.into(), expires_at_ms: 0.into() }
    }

    /// If the congestion lasts, the next measurement ends before this one expires.
    pub(super) fn set(&self, delay: Duration, now: Instant) {
        let expires_at = (now + 2 * delay).saturating_duration_since(self.origin);
        self.delay_ms.store(delay.as_millis() as u64, Relaxed);
        self.expires_at_ms.store(expires_at.as_millis() as u64, Relaxed);
    }

    pub(super) fn get(&self, now: Instant) -> Duration {
        let expires_at = self.origin + Duration::from_millis(self.expires_at_ms.load(Relaxed));
        Duration::from_millis(if now < expires_at { self.delay_ms.load(Relaxed) } else { 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_delay_ends_with_the_last_item_of_the_start() {
        let start = Instant::now();
        let mut probe = DelayProbe::begin(10, start).unwrap();
        assert_eq!(probe.count_answers(9, start + SECOND), None);
        assert_eq!(probe.count_answers(5, start + 2 * SECOND), Some(2 * SECOND));
    }

    #[test]
    fn a_stream_that_has_fallen_idle_has_no_delay() {
        let start = Instant::now();
        let delay = RouteDelay::new(start);
        delay.set(SECOND, start);
        assert_eq!(delay.get(start + SECOND), SECOND);
        assert_eq!(delay.get(start + 2 * SECOND), Duration::ZERO);
    }
}
