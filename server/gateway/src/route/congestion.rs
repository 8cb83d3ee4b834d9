//! Measures how long a stream takes to answer all items that wait or are in flight.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::limits::{CONGESTED_DELAY_FACTOR, CONGESTED_ITEMS_MIN};

/// Measures one delay after the other, without a time for each item.
#[derive(Debug, Default)]
pub(super) struct CongestionMeter {
    probe: Option<DelayProbe>,
    /// The shortest answer of the idle stream. Disks and distance take that long without any load.
    idle_delay: Option<Duration>,
}

#[derive(Debug)]
struct DelayProbe {
    began_at: Instant,
    /// The items that were unanswered at the start. 0 if the stream was idle.
    items: usize,
    answered: usize,
}

impl CongestionMeter {
    pub(super) fn note_request(&mut self, now: Instant) {
        self.probe.get_or_insert(DelayProbe { began_at: now, items: 0, answered: 0 });
    }

    /// Returns the delay if a measurement ends, and shows congestion.
    pub(super) fn note_response(
        &mut self,
        answered: usize,
        unanswered: usize,
        now: Instant,
    ) -> Option<Duration> {
        if answered == 0 {
            return None;
        }
        let probe = self.probe.as_mut()?;
        probe.answered += answered;
        let ended = self.probe.take_if(|it| it.answered >= it.items || unanswered == 0)?;
        self.probe = (unanswered > 0).then_some(DelayProbe {
            began_at: now,
            items: unanswered,
            answered: 0,
        });
        let delay = now.saturating_duration_since(ended.began_at);
        if ended.items == 0 {
            self.idle_delay = Some(self.idle_delay.map_or(delay, |shortest| shortest.min(delay)));
        }
        let is_congested = ended.items >= CONGESTED_ITEMS_MIN
            && delay > CONGESTED_DELAY_FACTOR * self.idle_delay?;
        is_congested.then_some(delay)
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

    /// The idle stream answers after a second, and `items` further ones after `delay`.
    fn measure(items: usize, delay: Duration) -> Option<Duration> {
        let start = Instant::now();
        let mut meter = CongestionMeter::default();
        meter.note_request(start);
        assert_eq!(meter.note_response(1, items, start + SECOND), None);
        assert_eq!(meter.note_response(items - 1, items, start + SECOND), None);
        meter.note_response(1, items, start + SECOND + delay)
    }

    #[test]
    fn a_long_queue_is_congestion_but_a_distant_store_or_a_few_slow_sends_are_not() {
        assert_eq!(measure(CONGESTED_ITEMS_MIN, 5 * SECOND), Some(5 * SECOND));
        assert_eq!(measure(CONGESTED_ITEMS_MIN, 2 * SECOND), None);
        assert_eq!(measure(10, 5 * SECOND), None);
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
