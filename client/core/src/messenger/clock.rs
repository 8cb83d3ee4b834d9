//! How much time has passed. A device cannot tell a sleep from a clock that was set ahead, so:
//!
//! | the clock of the device | counts as |
//! |---|---|
//! | runs, or jumps ahead | passed time |
//! | is set back | no time |
//! | was behind at the last login, and catches up | passed time, without the lag |
//!
//! After a jump, the next login tells how much time has really passed. Without a jump, the time of
//! the servers changes nothing.

use crate::limits::{CLOCK_STEP_MAX_MS, SIGNAL_CLOCK_SKEW_MAX_MS};

/// The difference between two readings of the device's clock.
pub(crate) struct ClockStep {
    pub(crate) passed_ms: u64,
    /// True after a sleep, and if the clock was set.
    pub(crate) is_jump: bool,
}

impl ClockStep {
    /// `server_ms` is the time of the servers at the first reading.
    pub(crate) fn new(from_ms: u64, to_ms: u64, server_ms: Option<u64>) -> Self {
        let step_ms = to_ms.saturating_sub(from_ms);
        let is_jump = to_ms < from_ms || step_ms > CLOCK_STEP_MAX_MS;
        let lag_ms = server_ms.map_or(0, |it| it.saturating_sub(from_ms));
        let is_correction = is_jump
            && lag_ms > SIGNAL_CLOCK_SKEW_MAX_MS
            && step_ms >= lag_ms - SIGNAL_CLOCK_SKEW_MAX_MS;
        let passed_ms = if is_correction { step_ms.saturating_sub(lag_ms) } else { step_ms };
        Self { passed_ms, is_jump }
    }
}

/// The clock in which timers run. It starts at the time of the device, and then counts passed time.
/// This is also its stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TimerClock {
    /// The last reading of the device's clock.
    #[prost(uint64, optional, tag = "1")]
    device_ms: Option<u64>,
    #[prost(uint64, tag = "2")]
    now_ms: u64,
    /// The time of the servers minus that of this clock, at the last login.
    #[prost(sint64, optional, tag = "3")]
    server_ahead_ms: Option<i64>,
    /// The time before the first jump since the last login. All later times are estimates.
    #[prost(uint64, optional, tag = "4")]
    jumped_at_ms: Option<u64>,
}

/// A login has moved the clock by `by_ms`. The readings after `after_ms` were off by as much.
pub(crate) struct ClockCorrection {
    pub(crate) after_ms: u64,
    pub(crate) by_ms: i64,
}

impl TimerClock {
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time of this clock when the device's clock shows `device_ms`.
    pub(crate) fn time_at(&self, device_ms: u64) -> u64 {
        let mut later = self.clone();
        later.advance(device_ms);
        later.now_ms
    }

    /// Converts a time of the servers.
    fn time_of_server(&self, server_ms: u64) -> u64 {
        server_ms.saturating_add_signed(self.server_ahead_ms.unwrap_or(0).saturating_neg())
    }

    /// Converts a time of this clock to that of the servers.
    pub(crate) fn to_server_time(&self, at_ms: u64) -> u64 {
        at_ms.saturating_add_signed(self.server_ahead_ms.unwrap_or(0))
    }

    /// Returns whether the clock of the device has jumped.
    pub(crate) fn advance(&mut self, device_ms: u64) -> bool {
        let Some(last_ms) = self.device_ms.replace(device_ms) else {
            self.now_ms = device_ms;
            return false;
        };
        let server_ms = self.server_ahead_ms.map(|it| self.now_ms.saturating_add_signed(it));
        let step = ClockStep::new(last_ms, device_ms, server_ms);
        if step.is_jump {
            self.jumped_at_ms.get_or_insert(self.now_ms);
        }
        // A jump takes at least 1 ms, so that a reading shows on which side of it it was taken.
        self.now_ms = self.now_ms.saturating_add(step.passed_ms.max(step.is_jump.into()));
        step.is_jump
    }

    /// Learns the time of the servers at a login.
    pub(crate) fn compare(&mut self, server_ms: u64) -> Option<ClockCorrection> {
        let mut correction = None;
        if let Some(after_ms) = self.jumped_at_ms.take()
            && self.server_ahead_ms.is_some()
        {
            // The time before the jump has passed, even if the servers' clock was set back.
            let now_ms = self.time_of_server(server_ms).max(after_ms);
            let by_ms = now_ms.wrapping_sub(self.now_ms).cast_signed();
            self.now_ms = now_ms;
            correction = Some(ClockCorrection { after_ms, by_ms });
        }
        self.server_ahead_ms = Some(server_ms.wrapping_sub(self.now_ms).cast_signed());
        correction
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Takes readings of the device's clock in hours, some with the servers' time at a login.
    /// Returns the hours that have passed.
    fn passed_hours(readings: &[(u64, Option<u64>)]) -> u64 {
        let mut clock = TimerClock::default();
        for (device, server) in readings {
            clock.advance(device * HOUR_MS);
            server.map(|it| clock.compare(it * HOUR_MS));
        }
        clock.now_ms() / HOUR_MS - readings[0].0
    }

    #[test]
    fn a_sleep_counts_and_a_clock_that_is_set_back_or_corrected_does_not() {
        assert_eq!(passed_hours(&[(100, Some(100)), (108, None)]), 8);
        assert_eq!(passed_hours(&[(100, Some(100)), (2, None), (5, None)]), 3);
        assert_eq!(passed_hours(&[(0, Some(100)), (8, None)]), 8);
        assert_eq!(passed_hours(&[(0, Some(100)), (102, None)]), 2);
    }

    #[test]
    fn the_servers_say_how_long_a_jump_was_and_nothing_else() {
        assert_eq!(passed_hours(&[(100, Some(100)), (900, Some(102))]), 2);
        assert_eq!(passed_hours(&[(100, Some(100)), (2, Some(107))]), 7);
        assert_eq!(passed_hours(&[(100, Some(100)), (100, Some(900))]), 0);
        assert_eq!(passed_hours(&[(100, Some(100)), (101, Some(3)), (105, Some(7))]), 4);
    }

    #[test]
    fn the_stored_form_is_stable() {
        let mut clock = TimerClock::default();
        clock.advance(9);
        clock.compare(7);
        clock.advance(3);
        assert_eq!(clock.encode_to_vec(), [8, 3, 16, 10, 24, 3, 32, 9]);
    }
}
