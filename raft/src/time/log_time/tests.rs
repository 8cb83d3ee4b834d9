//! Log time under clocks that leap, step back or drift.

use switchboard_engine::ManualClock;

use super::*;

const START: LogTimeState =
    LogTimeState { last_stamp_ms: 1_000_000, confirmed: None, unconfirmed: None, leap_began: None };
const HOUR_MS: u64 = 3_600_000;

fn at_second(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn log_time_of_one_node(clock_ms: u64) -> (Arc<ManualClock>, LogTime) {
    let clock = Arc::new(ManualClock::at_unix_ms(clock_ms));
    let clocks = Arc::new(ClusterClocks::without_peers(clock.clone()));
    (clock, LogTime::new(clocks, 0))
}

#[test]
fn a_stamp_from_before_the_restart_is_a_lower_bound_only() {
    let down_ms = 8 * HOUR_MS;
    let (_, log_time) = log_time_of_one_node(1_000_000 + down_ms);
    log_time.raise_floor(1_000_000);
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (1_000_000 + down_ms, 0));
}

/// A replica that catches up receives stamps of any age.
#[test]
fn a_stamp_of_yesterday_is_a_lower_bound_only() {
    let now_ms = 1_000_000 + 24 * HOUR_MS;
    let (clock, log_time) = log_time_of_one_node(now_ms);
    for entry in 0..100 {
        log_time.observe(1_000_000 + entry * 60_000);
        clock.advance(Duration::from_millis(1));
    }
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (now_ms + 100, 0));
}

#[test]
fn stamps_that_keep_pace_are_trusted_over_the_clock() {
    let (clock, log_time) = log_time_of_one_node(HOUR_MS + 1_000_000);
    for entry in 0..=60 {
        log_time.observe(1_000_000 + entry * 100);
        clock.advance(Duration::from_millis(100));
    }
    let stamp_ms = log_time.stamp();
    assert!((1_006_100..=1_006_300).contains(&stamp_ms), "{stamp_ms}");
    assert_eq!(log_time.alarm_count(), 1);
}

/// A suspended machine's monotonic clock stands still too.
#[test]
fn stamps_that_are_ahead_of_the_pace_discard_the_confirmed_time() {
    const NIGHT_MS: u64 = 8 * HOUR_MS;
    let (clock, log_time) = log_time_of_one_node(1_000_000);
    assert_eq!(log_time.stamp(), 1_000_000);
    clock.set_unix_ms(1_000_000 + NIGHT_MS);
    for entry in 1..=100 {
        log_time.observe(1_000_000 + entry * 100_000);
    }
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (1_000_000 + NIGHT_MS, 0));
}

/// No clock inside a virtual machine counts the time for which it was paused.
#[test]
fn after_a_paused_night_stamps_have_the_time_of_the_clock_once_it_is_steady() {
    let (clock, log_time) = log_time_of_one_node(1_000_000);
    assert_eq!(log_time.stamp(), 1_000_000);
    clock.set_unix_ms(1_000_000 + 8 * HOUR_MS);
    assert_eq!(log_time.stamp(), 1_000_000, "the clock may be corrected");
    clock.advance(CLOCK_STEADY_MIN);
    assert_eq!(log_time.now_ms(), 1_020_000 + 8 * HOUR_MS);
    assert_eq!((log_time.stamp(), log_time.is_alarm_active()), (1_020_000 + 8 * HOUR_MS, false));
}

#[test]
fn the_first_stamp_long_after_a_pause_has_the_time_of_the_clock() {
    let clock = Arc::new(ManualClock::at_unix_ms(1_000_000));
    let clocks = Arc::new(ClusterClocks::without_peers(clock.clone()));
    let log_time = LogTime::new(clocks.clone(), 0);
    log_time.stamp();
    clock.set_unix_ms(1_000_000 + 8 * HOUR_MS);
    // The clock exchange does this every second.
    clocks.check_own_clock();
    clock.advance(CLOCK_STEADY_MIN);
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (1_020_000 + 8 * HOUR_MS, 0));
}

#[test]
fn a_clock_that_leaps_by_years_is_never_followed_at_once() {
    let (clock, log_time) = log_time_of_one_node(1_000_000);
    log_time.stamp();
    clock.set_unix_ms(1_000_000 + 10 * 365 * 24 * HOUR_MS);
    log_time.stamp();
    clock.advance(2 * CLOCK_STEADY_MIN);
    assert_eq!((log_time.stamp(), log_time.is_alarm_active()), (1_045_000, true));
}

#[test]
fn the_clock_is_trusted_once_after_a_start() {
    let next = stamp_by_clock(START, 90_000_000, at_second(5));
    assert_eq!(next.stamp_ms, 90_000_000);
    assert!(next.state.leap_began.is_none());
}

#[test]
fn a_restart_never_goes_below_the_last_applied_stamp() {
    assert_eq!(stamp_by_clock(START, 10, at_second(5)).stamp_ms, 1_000_000);
}

#[test]
fn log_time_stands_still_while_the_clock_is_behind() {
    let before = stamp_by_clock(START, 2_000_000, at_second(10));
    let behind = stamp_by_clock(before.state, 1_500_000, at_second(11));
    assert_eq!(behind.stamp_ms, 2_000_000);
    // The clock is corrected after ten minutes. The time since the last confirmed point is not a
    // leap.
    let corrected = stamp_by_clock(behind.state, 2_600_000, at_second(610));
    assert_eq!(corrected.stamp_ms, 2_600_000);
    assert!(corrected.state.leap_began.is_none());
}

#[test]
fn log_time_follows_a_leap_of_an_hour_only_slowly() {
    let before = stamp_by_clock(START, 2_000_000, at_second(10));
    let leapt = stamp_by_clock(before.state, 2_000_000 + HOUR_MS, at_second(18));
    assert_eq!(leapt.stamp_ms, 2_000_000 + 8_000);
    assert!(leapt.state.leap_began.is_some());
    let later = stamp_by_clock(leapt.state, 2_000_000 + HOUR_MS + 16_000, at_second(34));
    assert_eq!(later.stamp_ms, 2_000_000 + 8_000 + 16_000 + 2_000);
    // The clock is corrected: log time waits for it and does not go back.
    let corrected = stamp_by_clock(later.state, 2_000_000 + 24_100, at_second(34));
    assert_eq!(corrected.stamp_ms, later.stamp_ms);
    assert!(corrected.state.leap_began.is_none());
}

#[test]
fn log_time_catches_up_with_a_lasting_leap() {
    let mut state = stamp_by_clock(START, 2_000_000, at_second(0)).state;
    // The clock stays ten seconds ahead. Log time advances 1/8 faster than monotonic time, and may
    // stay behind by the allowed bound. So catching up takes 76 s.
    for second in 1..=80 {
        state = stamp_by_clock(state, 2_010_000 + second * 1_000, at_second(second)).state;
    }
    assert!(state.leap_began.is_none());
    assert_eq!(state.last_stamp_ms, 2_010_000 + 80_000);
}

#[test]
fn without_a_median_log_time_advances_with_monotonic_time() {
    assert_eq!(stamp_without_clock(START, at_second(5)).stamp_ms, 1_000_000, "not after a restart");
    let before = stamp_by_clock(START, 2_000_000, at_second(10));
    let without = stamp_without_clock(before.state, at_second(18));
    assert_eq!(without.stamp_ms, 2_008_000);
    // The median is known again, and was right all the time.
    let known = stamp_by_clock(without.state, 2_008_050, at_second(18));
    assert_eq!((known.stamp_ms, known.state.leap_began.is_some()), (2_008_050, false));
}

#[test]
fn idle_hours_are_not_a_leap() {
    let before = stamp_by_clock(START, 2_000_000, at_second(10));
    let later = stamp_by_clock(before.state, 2_000_000 + 2 * HOUR_MS, at_second(10 + 7_200));
    assert_eq!(later.stamp_ms, 9_200_000);
    assert!(later.state.leap_began.is_none());
}

#[test]
fn after_idle_hours_a_leap_is_found_and_drift_is_tolerated() {
    let before = stamp_by_clock(START, 2_000_000, at_second(10));
    let night_ms = 8 * HOUR_MS;
    let morning = at_second(10 + 8 * 3_600);
    let drifted = stamp_by_clock(before.state, 2_000_000 + night_ms + 14_000, morning);
    assert!(drifted.state.leap_began.is_none());
    assert_eq!(drifted.stamp_ms, 2_000_000 + night_ms + 14_000);
    let leapt = stamp_by_clock(before.state, 2_000_000 + night_ms + 60_000, morning);
    assert!(leapt.state.leap_began.is_some());
    assert_eq!(leapt.stamp_ms, 2_000_000 + night_ms);
}

#[test]
fn stamps_never_go_back_under_any_clock() {
    let mut state = START;
    let mut last_ms = 0;
    let mut seed = 88_172_645_463_325_252_u64;
    for step in 0..10_000u64 {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        let next = stamp_by_clock(state, seed % 10_000_000, Duration::from_millis(step * 7));
        assert!(next.stamp_ms >= last_ms);
        last_ms = next.stamp_ms;
        state = next.state;
    }
}
