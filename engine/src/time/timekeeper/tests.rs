//! Log time under steps of the clock, starts and moves.

use super::*;

const NOON_MS: u64 = 1_700_000_000_000;
const HOUR_MS: u64 = 3_600_000;

fn sample(unix_ms: u64, is_steady: bool, is_certain: bool) -> Option<ClockSample> {
    Some(ClockSample { unix_ms, is_steady, is_certain })
}

/// Moves a shard to a cell whose clock shows `unix_ms`. Returns log time a minute later.
fn move_to_cell(unix_ms: u64) -> u64 {
    let mut time = Timekeeper::new(NOON_MS);
    let mut calendar = Calendar::default();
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
    let mut time = Timekeeper::new(NOON_MS);
    let calendar = Calendar::default();
    let mut correct = |is_steady, is_certain| {
        let clock = sample(NOON_MS - HOUR_MS, is_steady, is_certain);
        time.advance(Duration::ZERO, clock, &calendar).correction
    };
    assert_eq!((correct(false, true), correct(true, false)), (None, None));
    assert_eq!(correct(true, true), Some(CorrectDate { offset_ms: HOUR_MS as i64 }));
}

#[test]
fn after_idle_hours_a_leap_is_found_and_drift_is_tolerated() {
    let mut time = Timekeeper::new(0);
    let calendar = Calendar::default();
    time.advance(Duration::ZERO, sample(NOON_MS, false, true), &calendar);
    let night = Duration::from_hours(8);
    let evening_ms = NOON_MS + 8 * HOUR_MS;
    let read = |clock| { time }.advance(night, clock, &calendar).log_time_ms;
    assert_eq!(read(sample(evening_ms + 14_000, false, true)), evening_ms + 14_000);
    assert_eq!(read(sample(evening_ms + 60_000, false, true)), evening_ms);
    assert_eq!(read(None), evening_ms);
}

#[test]
fn with_the_old_cells_time_a_long_pause_of_a_move_counts_whatever_the_new_clock_shows() {
    for unix_ms in [NOON_MS + HOUR_MS, NOON_MS - HOUR_MS, NOON_MS + 62_000, NOON_MS + 60_000] {
        let mut time = Timekeeper::new(NOON_MS);
        let mut calendar = Calendar::default();
        calendar.is_foreign = true;
        time.set_pace(NOON_MS, Duration::ZERO);
        let read = time.advance(Duration::from_secs(60), sample(unix_ms, false, true), &calendar);
        calendar.correct(read.log_time_ms, read.correction.unwrap());
        assert_eq!(read.log_time_ms, NOON_MS + 60_000);
        assert_eq!(calendar.to_unix_ms(read.log_time_ms), unix_ms);
    }
}

#[test]
fn a_wrong_clock_at_the_start_does_no_harm_until_an_entry_records_it() {
    for (is_logged, expected_ms) in [(false, NOON_MS), (true, NOON_MS + HOUR_MS)] {
        let mut time = Timekeeper::new(NOON_MS);
        let calendar = Calendar::default();
        time.advance(Duration::ZERO, sample(NOON_MS + HOUR_MS, false, true), &calendar);
        if is_logged {
            time.raise_floor(NOON_MS + HOUR_MS, Duration::ZERO);
        }
        let read = time.advance(Duration::ZERO, sample(NOON_MS, false, true), &calendar);
        assert_eq!((read.log_time_ms, read.is_doubtful), (expected_ms, is_logged));
    }
}

#[test]
fn the_stamps_of_a_leader_replace_a_guess_from_a_wrong_clock() {
    let mut time = Timekeeper::new(NOON_MS);
    let calendar = Calendar::default();
    let mut read_ms = 0;
    for second in 1..=6 {
        let now = Duration::from_secs(second);
        let stamp_ms = NOON_MS + 1_000 * second;
        time.observe(stamp_ms, now, || Some(stamp_ms + HOUR_MS));
        read_ms = time.advance(now, sample(stamp_ms + HOUR_MS, false, true), &calendar).log_time_ms;
    }
    assert_eq!(read_ms, NOON_MS + 6_000);
}
