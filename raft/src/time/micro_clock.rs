//! Log time in microseconds, for the `TIME` of Redis clients.

use std::time::Duration;

use crate::limits::MICRO_CLOCK_LEAD_MS_MAX;

/// Gives out each microsecond of log time at most once, in rising order.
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
