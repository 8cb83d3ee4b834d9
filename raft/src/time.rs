//! Time: the [`clocks`] of the nodes, and the [`log_time`] that leaders derive from them.

pub(crate) mod clocks;
pub(crate) mod log_time;

use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::{CLOCK_DRIFT_MAX_PART, CLOCK_JUMP_MAX_MS, MICRO_CLOCK_LEAD_MS_MAX};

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

/// Gives out each microsecond of log time at most once, in rising order, for the `TIME` of Redis
/// clients.
#[derive(Debug, Default)]
pub(crate) struct MicroClock {
    /// The lowest time that was not given out.
    next_us: u64,
    /// The log time at the last [`Self::advance`], and the monotonic time of that call.
    sampled_us: u64,
    sampled_at: Duration,
}

impl MicroClock {
    /// Moves on to log time `now_ms`. The monotonic time `now` gives the place in that millisecond.
    pub(crate) fn advance(&mut self, now_ms: u64, now: Duration) {
        let elapsed = now.saturating_sub(self.sampled_at);
        let elapsed_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let paced_us = self.sampled_us.saturating_add(elapsed_us);
        let start_us = now_ms.saturating_mul(1_000);
        self.sampled_us = paced_us.clamp(start_us, start_us.saturating_add(999));
        self.sampled_at = now;
        // Such a lead comes from a wrong clock whose time was withdrawn. It could last for years.
        if self.next_us.saturating_sub(start_us) > MICRO_CLOCK_LEAD_MS_MAX * 1_000 {
            self.next_us = 0;
        }
        self.skip_to(self.sampled_us);
    }

    /// Gives out no time below `next_us` any more.
    pub(crate) fn skip_to(&mut self, next_us: u64) {
        self.next_us = self.next_us.max(next_us);
    }

    /// The time that [`Self::take_us`] would return.
    pub(crate) fn next_us(&self) -> u64 {
        self.next_us
    }

    pub(crate) fn take_us(&mut self) -> u64 {
        let taken_us = self.next_us;
        self.next_us = taken_us.saturating_add(1);
        taken_us
    }
}

/// `offset_ms` is log time minus Unix time.
pub(crate) fn to_unix_us(log_time_us: u64, offset_ms: i64) -> u64 {
    log_time_us.saturating_sub_signed(offset_ms.saturating_mul(1_000))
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

    fn take_at(clock: &mut MicroClock, now_ms: u64, monotonic_us: u64) -> u64 {
        clock.advance(now_ms, Duration::from_micros(monotonic_us));
        clock.take_us()
    }

    #[test]
    fn microseconds_keep_the_pace_of_monotonic_time_within_the_millisecond_of_log_time() {
        let mut clock = MicroClock::default();
        assert_eq!(take_at(&mut clock, 50, 0), 50_000);
        assert_eq!(take_at(&mut clock, 50, 300), 50_300);
        assert_eq!(take_at(&mut clock, 52, 2_450), 52_450);
        assert_eq!(take_at(&mut clock, 53, 9_000), 53_999);
        assert_eq!(take_at(&mut clock, 70, 9_001), 70_000);
    }

    #[test]
    fn microseconds_rise_while_log_time_stands_or_is_slightly_behind() {
        let mut clock = MicroClock::default();
        for expected_us in 500_000..502_500 {
            assert_eq!(take_at(&mut clock, 500, 0), expected_us);
        }
        assert_eq!(take_at(&mut clock, 100, 0), 502_500);
    }

    #[test]
    fn microseconds_return_from_a_wrong_time_far_ahead() {
        let mut clock = MicroClock::default();
        take_at(&mut clock, 501 + MICRO_CLOCK_LEAD_MS_MAX, 0);
        assert_eq!(take_at(&mut clock, 500, 0) / 1_000, 500);
    }
}
