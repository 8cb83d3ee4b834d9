//! Derives log time from clocks, for the embedded store and for the leader of a group
//! (`docs/design/shard.md#time`).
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
//! After a start there is no pace, so the time up to the clock counts as passed. Until an entry
//! records it, that is a *guess*, which a step back withdraws.

use std::time::Duration;

use crate::{
    limits::{CLOCK_DRIFT_MAX_PART, CLOCK_JUMP_MAX_MS, LEAP_FOLLOWED_MS_MAX, STAMP_PACE_MIN_MS},
    planted,
    time::{Calendar, CorrectDate},
};

#[cfg(test)]
mod tests;

/// The longest pause of a move between cells that counts as passed time, if a restart has lost the
/// old cell's time.
const MOVE_PAUSE_MS_MAX: u64 = 5_000;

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
    /// True if a step ahead was counted as passed time.
    pub has_leapt: bool,
    /// The command that the caller has to commit.
    pub correction: Option<CorrectDate>,
}

impl TimeReading {
    /// A reading that needs no alarm and no entry.
    pub fn regular(log_time_ms: u64) -> Self {
        Self { log_time_ms, is_doubtful: false, has_leapt: false, correction: None }
    }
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

    fn is_ahead_of(self, ms: u64, now: Duration) -> bool {
        ms < self.expected_ms(now) && !self.keeps_pace(ms, now)
    }
}

/// Produces the log time of one group, which is never below an applied stamp.
#[derive(Clone, Copy, Debug)]
pub struct Timekeeper {
    /// The highest applied stamp.
    logged_ms: u64,
    /// The last reading, and at least `logged_ms`.
    last_ms: u64,
    /// The point from which the pace is measured. `None` after a start.
    confirmed: Option<ObservedLogTime>,
    /// The log time at which the pace began. The pace is a guess while `logged_ms` is lower.
    origin_ms: u64,
    /// A received stamp that may be old.
    unconfirmed: Option<ObservedLogTime>,
    /// The longest step ahead that counts as passed time.
    leap_ms_max: u64,
}

impl Timekeeper {
    /// `logged_ms` is the last applied stamp, and 0 for a new group.
    pub fn new(logged_ms: u64) -> Self {
        Self {
            logged_ms,
            last_ms: logged_ms,
            confirmed: None,
            origin_ms: 0,
            unconfirmed: None,
            leap_ms_max: LEAP_FOLLOWED_MS_MAX,
        }
    }

    /// Lets a step ahead by more than a week count as passed time too.
    pub(crate) fn follow_every_leap(&mut self) {
        self.leap_ms_max = u64::MAX;
    }

    /// Whether log time can advance without a clock.
    pub fn has_pace(&self) -> bool {
        self.confirmed.is_some()
    }

    /// Whether there is a pace that is more than a guess.
    pub fn is_settled(&self) -> bool {
        self.has_pace() && self.origin_ms <= self.logged_ms
    }

    /// Continues from `log_time_ms`, which was current at the monotonic time `at`.
    pub fn set_pace(&mut self, log_time_ms: u64, at: Duration) {
        self.last_ms = self.logged_ms;
        self.origin_ms = 0;
        self.unconfirmed = None;
        self.confirmed = Some(ObservedLogTime { ms: log_time_ms, at });
    }

    /// Forgets the pace if it is a guess.
    pub fn withdraw_guess(&mut self) {
        if !self.is_settled() {
            self.last_ms = self.logged_ms;
            self.confirmed = None;
        }
    }

    /// Advances log time to the monotonic time `now`.
    pub fn advance(
        &mut self,
        now: Duration,
        clock: Option<ClockSample>,
        calendar: &Calendar,
    ) -> TimeReading {
        let Some(clock) = clock else {
            self.last_ms = self.last_ms.max(self.confirmed.map_or(0, |it| it.expected_ms(now)));
            return TimeReading::regular(self.last_ms);
        };
        let clock_ms = calendar.to_log_time_ms(clock.unix_ms);
        if clock.is_certain && self.confirmed.is_some_and(|it| it.is_ahead_of(clock_ms, now)) {
            self.withdraw_guess();
        }
        let had_pace = self.has_pace();
        let reading = self.compare(now, clock, calendar);
        if !had_pace {
            self.origin_ms = reading.log_time_ms;
        }
        reading
    }

    fn compare(&mut self, now: Duration, clock: ClockSample, calendar: &Calendar) -> TimeReading {
        let pace = self.confirmed.unwrap_or(ObservedLogTime { ms: self.last_ms, at: now });
        let paced_ms = self.last_ms.max(pace.expected_ms(now));
        let clock_ms = calendar.to_log_time_ms(clock.unix_ms);
        let is_in_pace = pace.keeps_pace(clock_ms, now)
            && clock_ms.saturating_add(CLOCK_JUMP_MAX_MS) >= self.last_ms;
        let offset_ms =
            if is_in_pace { None } else { self.choose_offset(paced_ms, clock.unix_ms, calendar) };
        let has_leapt = !is_in_pace && self.has_pace();
        if offset_ms.is_none() && (clock.is_steady || !has_leapt) {
            // A clock that is slightly behind keeps the old point, so that its lag adds up.
            if clock_ms >= self.last_ms || !self.has_pace() {
                self.last_ms = self.last_ms.max(clock_ms);
                self.confirmed = Some(ObservedLogTime { ms: self.last_ms, at: now });
            }
            let correction =
                calendar.is_foreign.then(|| CorrectDate { offset_ms: calendar.offset_ms() });
            return TimeReading { has_leapt, correction, ..TimeReading::regular(self.last_ms) };
        }
        let is_due = clock.is_certain && (clock.is_steady || calendar.is_foreign);
        let correction = match offset_ms {
            Some(offset_ms) if is_due && !planted::UNCORRECTED_DATE.is_planted() => {
                Some(CorrectDate { offset_ms })
            }
            _ => None,
        };
        // A new offset refers to this reading, which may be ahead of the old pace.
        let pace =
            if correction.is_some() { ObservedLogTime { ms: paced_ms, at: now } } else { pace };
        self.last_ms = paced_ms;
        self.confirmed = Some(pace);
        TimeReading { is_doubtful: true, correction, ..TimeReading::regular(paced_ms) }
    }

    /// The offset that settles a step of the clock. `None` if the step is time that has passed.
    fn choose_offset(&self, paced_ms: u64, unix_ms: u64, calendar: &Calendar) -> Option<i64> {
        let whole_ms = paced_ms.wrapping_sub(unix_ms).cast_signed();
        let Some(leap_ms) = calendar.to_log_time_ms(unix_ms).checked_sub(paced_ms) else {
            return Some(whole_ms);
        };
        if calendar.is_foreign {
            return (self.has_pace() || leap_ms > MOVE_PAUSE_MS_MAX).then_some(whole_ms);
        }
        if self.has_pace() && leap_ms > self.leap_ms_max {
            return Some(whole_ms);
        }
        // After a start, a leap is the time for which the store was closed. Only a very large step
        // back, such as one to 1970, is a better explanation.
        let step_ms_min = if self.has_pace() { 0 } else { LEAP_FOLLOWED_MS_MAX };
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
        if stamp_ms <= self.logged_ms {
            return;
        }
        self.raise_floor(stamp_ms, now);
        if self.is_settled() && self.confirmed.is_some_and(|it| it.keeps_pace(stamp_ms, now)) {
            return;
        }
        // A replica that catches up receives hours of stamps within a moment. Stamps count as
        // current only if they are near the clock, or have kept pace for a while.
        let earlier = self.unconfirmed.filter(|it| it.keeps_pace(stamp_ms, now));
        let has_kept_pace = earlier.is_some_and(|it| it.elapsed_ms(now) >= STAMP_PACE_MIN_MS);
        self.unconfirmed = earlier.or(Some(ObservedLogTime { ms: stamp_ms, at: now }));
        let near_clock_ms = clock_ms().filter(|it| it.abs_diff(stamp_ms) <= CLOCK_JUMP_MAX_MS);
        if let Some(clock_ms) = near_clock_ms {
            // The first stamp that comes near is almost too old. If the pace began there, a right
            // clock would soon seem to have stepped ahead.
            self.set_pace(stamp_ms.max(clock_ms), now);
        } else if has_kept_pace && !self.is_settled() {
            self.set_pace(stamp_ms, now);
        }
    }

    /// Notes a stamp that is only a lower bound of the current time.
    pub fn raise_floor(&mut self, stamp_ms: u64, now: Duration) {
        self.logged_ms = self.logged_ms.max(stamp_ms);
        self.last_ms = self.last_ms.max(stamp_ms);
        // Time has passed that this machine's monotonic clock has not counted.
        self.confirmed
            .take_if(|it| stamp_ms > it.expected_ms(now) && !it.keeps_pace(stamp_ms, now));
    }
}
