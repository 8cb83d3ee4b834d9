use std::sync::Arc;

use super::*;
use crate::fs::{Files, RealFiles};
use crate::limits::{
    BACKGROUND_LOG_BYTES_MIN, BACKGROUND_PAUSE_FACTOR, BACKGROUND_PIECE, COUNTED_CLIENT_US_MAX,
    DISK_PIECE_BYTES_MIN, HURRIED_DISK_PIECE_BYTES, HURRIED_EXPIRY_PIECE_VALUES, LOAD_PERIOD,
};

const NOW: Duration = Duration::from_secs(100);
const PAUSE: Duration = BACKGROUND_PIECE.saturating_mul(BACKGROUND_PAUSE_FACTOR);

fn budget_with_clients() -> Arc<BackgroundBudget> {
    let budget = Arc::new(BackgroundBudget::new(false));
    budget.meter.add(COUNTED_CLIENT_US_MAX);
    budget
}

/// The load after a second in which `call` was made `count` times.
fn measure_second(count: u32, call: impl Fn(&BackgroundBudget)) -> ClientLoad {
    let budget = BackgroundBudget::new(false);
    budget.meter.measure(NOW);
    (0..count).for_each(|_| call(&budget));
    budget.meter.measure(NOW + Duration::from_secs(1))
}

/// How long 300,000 expired values take to go, on a disk of 2 ms and beside so many calls a second.
fn simulate_backlog(calls_per_second: u32) -> Duration {
    let budget = BackgroundBudget::new(false);
    let mut elapsed = Duration::ZERO;
    let mut calls = 0;
    let mut freed = 0;
    while freed < 300_000 {
        while calls < (elapsed * calls_per_second).as_secs() {
            budget.note_client();
            calls += 1;
        }
        let load = budget.load_for(Urgency::Normal, NOW + elapsed);
        let values = load.scale_piece(128, HURRIED_EXPIRY_PIECE_VALUES);
        let piece = Duration::from_micros(2_000 + values);
        freed += values;
        elapsed += piece;
        elapsed += budget.charge_at(Urgency::Normal, piece, NOW + elapsed);
    }
    elapsed
}

#[test]
fn a_few_reads_hardly_delay_a_backlog_of_expired_values() {
    let delays = [0, 50, 250, 500].map(simulate_backlog);
    assert!(delays[1] < Duration::from_secs(1), "{delays:?}");
    assert!(delays.is_sorted_by(|lighter, heavier| lighter < heavier), "{delays:?}");
}

#[test]
fn pauses_take_a_share_of_the_time_that_is_proportional_to_the_load() {
    for (calls, paused_ms) in [(0, 0), (50, 75), (250, 375), (500, 750), (100_000, 750)] {
        let load = measure_second(calls, BackgroundBudget::note_client);
        let worked = Duration::from_millis(1_000 - paused_ms);
        assert_eq!(load.scale_pause(worked), Duration::from_millis(paused_ms), "{calls} calls");
    }
}

#[test]
fn pieces_shrink_as_the_load_grows() {
    for (calls, size) in [(0, 4_096), (50, 2_048), (250, 1_024), (400, 256), (100_000, 256)] {
        let load = measure_second(calls, BackgroundBudget::note_client);
        assert_eq!(load.scale_piece(256, 4_096), size, "{calls} calls");
    }
}

#[test]
fn one_client_that_writes_without_a_break_is_a_full_load_on_any_disk() {
    for sync_us in [100, 2_000, 50_000] {
        let load = measure_second(1_000_000 / sync_us, |budget| {
            budget.note_sync_time(sync_us.into());
            budget.note_client_entry(1, 100);
        });
        assert_eq!(load, ClientLoad::FULL, "a sync of {sync_us} us");
    }
}

#[test]
fn a_few_large_entries_are_a_full_load() {
    assert_eq!(measure_second(5, |budget| budget.note_client_entry(100, 0)), ClientLoad::FULL);
    assert_eq!(measure_second(2, |budget| budget.note_client_entry(1, 1 << 20)), ClientLoad::FULL);
}

#[test]
fn reads_count_less_in_an_embedded_store() {
    assert_eq!(measure_second(250, |budget| budget.note_reads(1)), ClientLoad::HALF);
    let load = measure_second(10_000, |budget| {
        budget.set_embedded();
        budget.note_reads(1);
    });
    assert_eq!(load, ClientLoad::HALF);
}

#[test]
fn a_burst_counts_before_its_period_ends() {
    let budget = BackgroundBudget::new(false);
    assert_eq!(budget.meter.measure(NOW), ClientLoad::NONE);
    budget.note_reads(50);
    assert_eq!(budget.meter.measure(NOW), ClientLoad::FULL);
}

#[test]
fn pauses_that_are_too_short_for_a_sleep_are_taken_together() {
    let budget = budget_with_clients();
    let half = BACKGROUND_PIECE / 2;
    assert_eq!(budget.charge_at(Urgency::Normal, half, NOW), Duration::ZERO);
    assert_eq!(budget.charge_at(Urgency::Normal, half, NOW), PAUSE);
}

#[test]
fn work_pauses_until_the_clients_fall_silent() {
    let budget = budget_with_clients();
    assert_eq!(budget.charge_at(Urgency::Normal, BACKGROUND_PIECE, NOW), PAUSE);
    let later = NOW + LOAD_PERIOD;
    assert_eq!(budget.charge_at(Urgency::Normal, BACKGROUND_PIECE, later), Duration::ZERO);
    assert_eq!(budget.charge_at(Urgency::Low, BACKGROUND_PIECE, later), PAUSE);
}

#[test]
fn jobs_share_one_budget() {
    let budget = budget_with_clients();
    for jobs in 1..=3 {
        assert_eq!(budget.charge_at(Urgency::Normal, BACKGROUND_PIECE, NOW), jobs * PAUSE);
    }
}

#[test]
fn work_that_clients_have_starved_goes_on_soon() {
    let pause = budget_with_clients().charge_at(Urgency::Normal, Duration::from_secs(5), NOW);
    assert_eq!(pause, BACKGROUND_PAUSE_MAX);
}

#[test]
fn urgent_work_and_a_filling_disk_get_no_pause() {
    let budget = budget_with_clients();
    assert!(!budget.should_yield(Urgency::High));
    let guard = budget.hurry();
    assert!(!budget.should_yield(Urgency::Low));
    drop(guard);
    assert!(budget.should_yield(Urgency::Low));
    budget.set_disk_filling(true);
    assert!(!budget.should_yield(Urgency::Low));
}

#[test]
fn a_job_hurries_once_the_log_has_grown_too_far() {
    let budget = budget_with_clients();
    let _job = budget.begin_job(Urgency::Low, 4 * BACKGROUND_LOG_BYTES_MIN);
    budget.note_logged(2 * BACKGROUND_LOG_BYTES_MIN);
    assert_eq!(disk_piece_bytes(), DISK_PIECE_BYTES_MIN);
    budget.note_logged(1);
    assert_eq!(disk_piece_bytes(), HURRIED_DISK_PIECE_BYTES);
}

#[test]
fn a_faster_disk_gets_smaller_pieces() {
    let budget = budget_with_clients();
    let _job = budget.begin_job(Urgency::Low, 0);
    for (sync_us, kib) in [(100, 64), (900, 128), (2_000, 256), (u64::MAX, 256)] {
        budget.note_sync_time(sync_us);
        assert_eq!(disk_piece_bytes(), kib * 1024, "a sync of {sync_us} us");
    }
}

#[test]
fn a_part_of_a_job_has_the_urgency_of_the_whole() {
    let budget = budget_with_clients();
    let whole = budget.begin_job(Urgency::Low, 0);
    let part = budget.begin_job(Urgency::High, 0);
    assert!(is_job_yielding());
    drop(part);
    assert!(is_job_yielding());
    drop(whole);
    assert!(!is_job_yielding());
}

#[cfg(unix)]
#[test]
fn a_large_file_is_freed_later_unless_its_space_is_needed() {
    let budget = budget_with_clients();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("large");
    let observer = std::fs::File::create(&path).unwrap();
    observer.set_len(2 * HURRIED_DISK_PIECE_BYTES + 1).unwrap();
    budget.set_disk_filling(true);
    assert!(budget.hold_file(&RealFiles, &path).is_none());
    budget.set_disk_filling(false);

    let held = budget.hold_file(&RealFiles, &path).unwrap();
    RealFiles.remove(&path).unwrap();
    budget.free_later(held);
    while observer.metadata().unwrap().len() > 0 {
        std::thread::yield_now();
    }
}

#[test]
fn expiry_waits_for_a_watcher_only_while_it_reads_and_not_for_long() {
    let budget = BackgroundBudget::default();
    let mut lag = WatcherLag::default();
    assert!(!budget.is_expiry_held_at(Duration::ZERO));
    for now in (0..WATCHER_LAG_MAX.as_secs()).map(Duration::from_secs) {
        lag.hold_expiry_at(&budget, now);
        assert!(budget.is_expiry_held_at(now));
        assert!(!budget.is_expiry_held_at(now + EXPIRY_HOLD));
    }
    lag.hold_expiry_at(&budget, WATCHER_LAG_MAX);
    assert!(!budget.is_expiry_held_at(WATCHER_LAG_MAX));

    lag.end();
    lag.hold_expiry_at(&budget, WATCHER_LAG_MAX);
    assert!(budget.is_expiry_held_at(WATCHER_LAG_MAX));
}
