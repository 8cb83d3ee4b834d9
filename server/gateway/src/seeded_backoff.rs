//! Exponential backoff for the state machines, which use no global random numbers.

use std::time::Duration;

use switchboard_transport::Backoff;

/// A [`Backoff`] whose jitter depends only on a seed, so that a run can be repeated.
#[derive(Debug, Clone)]
pub(crate) struct SeededBackoff {
    backoff: Backoff,
    random: u64,
}

impl SeededBackoff {
    /// Connections that start together need different seeds, or their retries would coincide.
    pub(crate) fn new(min: Duration, max: Duration, seed: u64) -> Self {
        Self { backoff: Backoff::new(min, max), random: seed | 1 }
    }

    /// Returns the next delay, which is never shorter than `at_least`.
    pub(crate) fn next(&mut self, at_least: Duration) -> Duration {
        let jitter = self.jitter();
        self.backoff.next_with_jitter(jitter).max(at_least)
    }

    /// Returns a random duration between `full / 2` and `full`.
    pub(crate) fn shorten_randomly(&mut self, full: Duration) -> Duration {
        full.mul_f64(self.jitter())
    }

    /// Starts over with the first pause, after a success.
    pub(crate) fn reset(&mut self) {
        self.backoff.reset();
    }

    /// Returns a pseudo-random factor from 0.5 to 1.
    fn jitter(&mut self) -> f64 {
        // Xorshift64 (Marsaglia 2003): good enough to spread load.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        1.0 - (self.random % 501) as f64 / 1_000.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_within_bounds() {
        let min = Duration::from_millis(10);
        let max = Duration::from_secs(1);
        let mut backoff = SeededBackoff::new(min, max, 7);
        for attempt in 0..40_u32 {
            let full = min.saturating_mul(1 << attempt.min(20)).min(max);
            let pause = backoff.next(Duration::ZERO);
            assert!(pause <= full && pause >= full / 2, "{attempt}: {pause:?}");
        }
        assert_eq!(backoff.next(Duration::from_secs(9)), Duration::from_secs(9));
        backoff.reset();
        assert!(backoff.next(Duration::ZERO) <= min);
    }
}
