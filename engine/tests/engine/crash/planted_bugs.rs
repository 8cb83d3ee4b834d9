//! Tests the crash tests: they must find each planted bug within their default number of runs.
//! `cargo test -p switchboard-engine --features planted-bugs --test engine planted_bugs::`

use switchboard_engine::planted::{self, PlantedBug};

use super::point_names::CrashPointHits;
use super::runner::{RUNS, find_first_failure};
use super::{crash_points, node_under_test, store_under_test};

/// Plants a bug and checks that the crash tests of the store or of the node find it.
fn assert_bug_found(bug: PlantedBug) {
    let guard = bug.plant();
    let mut hits = CrashPointHits::default();
    let found = find_first_failure::<store_under_test::StoreUnderTest>(
        0..RUNS,
        crash_points::STORE,
        &mut hits,
    )
    .or_else(|| {
        let points = crash_points::NODE;
        find_first_failure::<node_under_test::NodeUnderTest>(0..RUNS, points, &mut hits)
    });
    drop(guard);
    let Some((seed, what)) = found else { panic!("{bug:?} was not found") };
    println!("{bug:?}: found with seed {seed}: {}", what.chars().take(200).collect::<String>());
}

#[test]
fn a_skipped_sync_is_found() {
    assert_bug_found(planted::SKIPPED_SYNC);
}

#[test]
fn a_segment_that_is_recycled_too_early_is_found() {
    assert_bug_found(planted::EARLY_RECYCLE);
}

#[test]
fn a_frame_with_a_wrong_chain_is_found() {
    assert_bug_found(planted::WRONG_CHAIN);
}

#[test]
fn a_segment_that_is_written_while_a_reader_holds_it_is_found() {
    assert_bug_found(planted::HELD_SEGMENT_REUSED);
}

#[test]
fn a_vote_that_only_an_old_segment_has_is_found() {
    assert_bug_found(planted::VOTE_LEFT_BEHIND);
}

#[test]
fn a_last_frame_that_is_not_made_durable_is_found() {
    assert_bug_found(planted::LAST_FRAME_NOT_SECURED);
}

#[test]
fn a_checkpoint_before_its_body_files_are_synced_is_found() {
    assert_bug_found(planted::BODY_FILES_NOT_SYNCED);
}

#[test]
fn a_checkpoint_before_its_id_files_are_synced_is_found() {
    assert_bug_found(planted::ID_FILES_NOT_SYNCED);
}

#[test]
fn a_checkpoint_whose_name_is_not_synced_is_found() {
    assert_bug_found(planted::CHECKPOINT_NAME_NOT_SYNCED);
}

#[test]
fn a_log_that_is_purged_before_the_checkpoint_is_durable_is_found() {
    assert_bug_found(planted::EARLY_PURGE);
}

#[test]
fn files_that_are_removed_before_the_newer_checkpoint_is_durable_are_found() {
    assert_bug_found(planted::EARLY_REMOVAL);
}
