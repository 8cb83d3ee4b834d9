use std::sync::Arc;

use super::*;
use crate::fs::{Files, RealFiles};
use crate::limits::{
    BACKGROUND_LOG_BYTES_MIN, BACKGROUND_PIECE, DISK_PIECE_BYTES_MIN, HURRIED_DISK_PIECE_BYTES,
};

const NOW: Duration = Duration::from_secs(100);
const PAUSE: Duration = BACKGROUND_PIECE.saturating_mul(BACKGROUND_PAUSE_FACTOR);

fn budget_with_clients() -> Arc<BackgroundBudget> {
    let budget = Arc::new(BackgroundBudget::new(false));
    budget.note_client();
    budget
}

#[test]
fn work_pauses_until_the_clients_fall_silent() {
    let budget = budget_with_clients();
    assert_eq!(budget.charge_at(Urgency::Normal, BACKGROUND_PIECE, NOW), PAUSE);
    let later = NOW + CLIENT_SILENCE;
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
