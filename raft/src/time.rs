//! Time: the [`clocks`] of the nodes, and the [`log_time`] that leaders derive from them.

pub(crate) mod clocks;
pub(crate) mod log_time;
pub(crate) mod micro_clock;

use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::{CLOCK_DRIFT_MAX_PART, CLOCK_JUMP_MAX_MS};

/// Notices when the clock steps. The lock is held for one comparison.
#[derive(Debug, Default)]
pub(crate) struct ClockPace(Mutex<Option<FirstReading>>);

/// The first reading after the last step.
#[derive(Clone, Copy, Debug)]
struct FirstReading {
    clock_ms: u64,
    at: Duration,
}

impl ClockPace {
    /// Records the reading `clock_ms`, taken at monotonic time `now`. Returns the time since the
    /// clock last stepped.
    pub(crate) fn observe(&self, clock_ms: u64, now: Duration) -> Duration {
        let mut first = self.0.lock();
        let keeps_pace = |first: &FirstReading| {
            let elapsed_ms = whole_millis(now.saturating_sub(first.at));
            let difference_ms = clock_ms.abs_diff(first.clock_ms.saturating_add(elapsed_ms));
            difference_ms <= CLOCK_JUMP_MAX_MS + elapsed_ms / CLOCK_DRIFT_MAX_PART
        };
        let first = match *first {
            Some(reading) if keeps_pace(&reading) => reading,
            _ => *first.insert(FirstReading { clock_ms, at: now }),
        };
        now.saturating_sub(first.at)
    }
}

/// The duration in milliseconds, or `u64::MAX` if it is longer.
pub(crate) fn whole_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_counts_from_the_last_step() {
        let pace = ClockPace::default();
        let second = Duration::from_secs;
        assert_eq!(pace.observe(1_000_000, second(5)), Duration::ZERO);
        assert_eq!(pace.observe(1_060_050, second(65)), second(60), "drift is not a step");
        assert_eq!(pace.observe(5_000_000, second(70)), Duration::ZERO);
        assert_eq!(pace.observe(5_003_000, second(73)), second(3));
        assert_eq!(pace.observe(1_080_000, second(80)), Duration::ZERO, "the clock stepped back");
    }
}
