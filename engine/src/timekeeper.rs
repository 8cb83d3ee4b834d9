//! Derives log time from clocks, for the embedded store and for the leader of a group (ADR 0031).
//!
//! While the clock keeps pace with monotonic time, log time is the clock plus the offset of the
//! [`Calendar`]. After a step of the clock, log time goes on at the pace of monotonic time. Once
//! the clock is steady, the step is settled:
//!
//! | step | taken for | effect |
//! |---|---|---|
//! | back | a correction | the date follows |
//! | ahead, after an earlier step back | the end of that mistake | the date follows |
//! | ahead, by up to a week | a paused machine | the time has passed |
//! | ahead, by more | a correction | the date follows |
//!
//! After a start there is no pace, so the time up to the clock counts as passed.

use std::time::Duration;

use crate::{
    dates::{Calendar, CorrectDate},
    limits::{
        CLOCK_DRIFT_MAX_PART, CLOCK_JUMP_MAX_MS, LEAP_FOLLOWED_MS_MAX, MOVE_PAUSE_MS_MAX,
        STAMP_PACE_MIN_MS,
    },
    planted,
};

/// The time of a clock, and how far it can be trusted.
#[derive(Clone, Copy, Debug)]
pub struct ClockSample {
    pub unix_ms: u64,
    /// True if the last step is so long ago that it is unlikely to be taken back.
    pub is_steady: bool,
    /// False if the time may be too low because clocks of a cluster are unknown.
    pub is_certain: bool,
}

/// The result of [`Timekeeper::advance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeReading {
    pub log_time_ms: u64,
    /// True if the date differs from the clock.
    pub is_doubtful: bool,
    /// The command that the caller has to commit.
    pub correction: Option<CorrectDate>,
}

/// A log time, and the monotonic time at which it was current.
#[derive(Clone, Copy, Debug)]
struct ObservedLogTime {
    ms: u64,
    at: Duration,
}

impl ObservedLogTime {
    fn elapsed_ms(self, now: Duration) -> u64 {
        u64::try_from(now.saturating_sub(self.at).as_millis()).unwrap_or(u64::MAX)
    }

    fn expected_ms(self, now: Duration) -> u64 {
        self.ms.saturating_add(self.elapsed_ms(now))
    }

    /// How far a right clock can be from the expected time.
    fn tolerance_ms(self, now: Duration) -> u64 {
        CLOCK_JUMP_MAX_MS + self.elapsed_ms(now) / CLOCK_DRIFT_MAX_PART
    }

    fn keeps_pace(self, ms: u64, now: Duration) -> bool {
        ms.abs_diff(self.expected_ms(now)) <= self.tolerance_ms(now)
    }
}

/// Produces the log time of one group, which never decreases.
#[derive(Clone, Copy, Debug)]
pub struct Timekeeper {
    last_ms: u64,
    /// The point from which the pace is measured. `None` after a start.
    confirmed: Option<ObservedLogTime>,
    /// While `confirmed` is `None`: a received stamp that may be old.
    unconfirmed: Option<ObservedLogTime>,
}

impl Timekeeper {
    /// `floor_ms` is the last applied stamp, and 0 for a new group.
    pub fn new(floor_ms: u64) -> Self {
        Self { last_ms: floor_ms, confirmed: None, unconfirmed: None }
    }

    /// Whether log time can advance without a clock.
    pub fn has_pace(&self) -> bool {
        self.confirmed.is_some()
    }

    /// Advances log time to the monotonic time `now`.
    pub fn advance(
        &mut self,
        now: Duration,
        clock: Option<ClockSample>,
        calendar: &Calendar,
    ) -> TimeReading {
        let pace = self.confirmed.unwrap_or(ObservedLogTime { ms: self.last_ms, at: now });
        let paced_ms = self.last_ms.max(pace.expected_ms(now));
        let Some(clock) = clock else {
            self.last_ms = paced_ms;
            return TimeReading { log_time_ms: paced_ms, is_doubtful: false, correction: None };
        };
        let clock_ms = calendar.to_log_time_ms(clock.unix_ms);
        let is_in_pace = pace.keeps_pace(clock_ms, now)
            && clock_ms.saturating_add(CLOCK_JUMP_MAX_MS) >= self.last_ms;
        let is_foreign = calendar.is_foreign;
        let offset_ms = if is_in_pace {
            None
        } else {
            self.choose_offset(paced_ms, clock.unix_ms, calendar, is_foreign)
        };
        let is_pause = !is_in_pace && self.has_pace() && !is_foreign;
        if offset_ms.is_none() && (clock.is_steady || !is_pause) {
            // A clock that is slightly behind keeps the old point, so that its lag adds up.
            if clock_ms >= self.last_ms || !self.has_pace() {
                self.last_ms = self.last_ms.max(clock_ms);
                self.confirm(now);
            }
            let correction = is_foreign.then(|| CorrectDate { offset_ms: calendar.offset_ms() });
            return TimeReading { log_time_ms: self.last_ms, is_doubtful: false, correction };
        }
        (self.last_ms, self.confirmed) = (paced_ms, Some(pace));
        let is_due = is_foreign || (clock.is_steady && clock.is_certain);
        let correction = offset_ms
            .filter(|_| is_due && !planted::UNCORRECTED_DATE.is_planted())
            .map(|offset_ms| CorrectDate { offset_ms });
        if correction.is_some() {
            // The new offset refers to this point, which may be ahead of the old pace.
            self.confirm(now);
        }
        TimeReading { log_time_ms: paced_ms, is_doubtful: true, correction }
    }

    /// The offset that settles a step of the clock. `None` if the step is time that has passed.
    fn choose_offset(
        &self,
        paced_ms: u64,
        unix_ms: u64,
        calendar: &Calendar,
        is_foreign: bool,
    ) -> Option<i64> {
        let whole_ms = paced_ms.wrapping_sub(unix_ms).cast_signed();
        let Some(leap_ms) = calendar.to_log_time_ms(unix_ms).checked_sub(paced_ms) else {
            return Some(whole_ms);
        };
        if is_foreign {
            return (leap_ms > MOVE_PAUSE_MS_MAX).then_some(whole_ms);
        }
        if self.has_pace() && leap_ms > LEAP_FOLLOWED_MS_MAX {
            return Some(whole_ms);
        }
        // After a start, a leap is the time for which the store was closed. Only a very large step
        // back, such as one to 1970, is a better explanation.
        let step_ms_min = if self.has_pace() { MOVE_PAUSE_MS_MAX } else { LEAP_FOLLOWED_MS_MAX };
        let is_undone = |earlier_ms: &i64| {
            let step_ms = calendar.offset_ms().abs_diff(*earlier_ms);
            *earlier_ms < calendar.offset_ms() && step_ms > step_ms_min && step_ms / 2 <= leap_ms
        };
        calendar.offsets_ms().filter(is_undone).min().map(|earlier_ms| earlier_ms.max(whole_ms))
    }

    /// Notes the stamp of an applied entry, which another leader may have made long ago. `clock_ms`
    /// gives the clock as log time.
    pub fn observe(
        &mut self,
        stamp_ms: u64,
        now: Duration,
        clock_ms: impl FnOnce() -> Option<u64>,
    ) {
        if stamp_ms <= self.last_ms {
            return;
        }
        self.last_ms = stamp_ms;
        if clock_ms().is_some_and(|clock_ms| clock_ms.abs_diff(stamp_ms) <= CLOCK_JUMP_MAX_MS) {
            return self.confirm(now);
        }
        // Time has passed that this machine's monotonic clock has not counted.
        self.confirmed
            .take_if(|it| stamp_ms > it.expected_ms(now) && !it.keeps_pace(stamp_ms, now));
        // A replica that catches up receives hours of stamps within a moment. Stamps count as
        // current only after they have kept pace for a while.
        match self.confirmed.or(self.unconfirmed).filter(|it| it.keeps_pace(stamp_ms, now)) {
            Some(earlier) if earlier.elapsed_ms(now) >= STAMP_PACE_MIN_MS => self.confirm(now),
            None if !self.has_pace() => {
                self.unconfirmed = Some(ObservedLogTime { ms: stamp_ms, at: now });
            }
            _ => {}
        }
    }

    /// Notes a stamp from before the start, which is only a lower bound.
    pub fn raise_floor(&mut self, stamp_ms: u64) {
        self.last_ms = self.last_ms.max(stamp_ms);
    }

    fn confirm(&mut self, now: Duration) {
        self.confirmed = Some(ObservedLogTime { ms: self.last_ms, at: now });
        self.unconfirmed = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON_MS: u64 = 1_700_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    fn sample(unix_ms: u64, is_steady: bool, is_certain: bool) -> Option<ClockSample> {
        Some(ClockSample { unix_ms, is_steady, is_certain })
    }

    /// Moves a shard to a cell whose clock shows `unix_ms`. Returns log time a minute later.
    fn move_to_cell(unix_ms: u64) -> u64 {
        let (mut time, mut calendar) = (Timekeeper::new(NOON_MS), Calendar::default());
        calendar.is_foreign = true;
        let first = time.advance(Duration::ZERO, sample(unix_ms, true, true), &calendar);
        first.correction.into_iter().for_each(|it| calendar.correct(first.log_time_ms, it));
        let minute = Duration::from_secs(60);
        let later = time.advance(minute, sample(unix_ms + 60_000, true, true), &calendar);
        assert_eq!(calendar.to_unix_ms(later.log_time_ms), unix_ms + 60_000);
        later.log_time_ms
    }

    #[test]
    fn no_time_passes_in_a_move_to_a_cell_with_a_wrong_clock() {
        for unix_ms in [NOON_MS + HOUR_MS, NOON_MS - HOUR_MS, NOON_MS] {
            assert_eq!(move_to_cell(unix_ms), NOON_MS + 60_000);
        }
        assert_eq!(move_to_cell(NOON_MS + 900), NOON_MS + 60_900, "the move's own pause");
    }

    #[test]
    fn a_step_back_corrects_the_date_only_if_it_is_steady_and_certain() {
        let (mut time, calendar) = (Timekeeper::new(NOON_MS), Calendar::default());
        let mut correct = |is_steady, is_certain| {
            let clock = sample(NOON_MS - HOUR_MS, is_steady, is_certain);
            time.advance(Duration::ZERO, clock, &calendar).correction
        };
        assert_eq!((correct(false, true), correct(true, false)), (None, None));
        assert_eq!(correct(true, true), Some(CorrectDate { offset_ms: HOUR_MS as i64 }));
    }

    #[test]
    fn after_idle_hours_a_leap_is_found_and_drift_is_tolerated() {
        let (mut time, calendar) = (Timekeeper::new(0), Calendar::default());
        time.advance(Duration::ZERO, sample(NOON_MS, false, true), &calendar);
        let (night, evening_ms) = (Duration::from_hours(8), NOON_MS + 8 * HOUR_MS);
        let read = |clock| { time }.advance(night, clock, &calendar).log_time_ms;
        assert_eq!(read(sample(evening_ms + 14_000, false, true)), evening_ms + 14_000);
        assert_eq!(read(sample(evening_ms + 60_000, false, true)), evening_ms);
        assert_eq!(read(None), evening_ms);
    }
}
