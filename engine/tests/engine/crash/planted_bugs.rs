//! Tests the crash tests: they must find each planted bug within their default number of runs.
//! `cargo test -p switchboard-engine --features planted-bugs --test engine planted_bugs::`

use std::iter::once;

use switchboard_engine::internal::planted::{self, PlantedBug};

use self::CrashRun::{Node, Store};
use super::crash_points;
use super::node_under_test::NodeUnderTest;
use super::point_names::CrashPointHits;
use super::runner::{RUNS, find_first_failure};
use super::store_under_test::StoreUnderTest;

/// One run of the crash tests, by its system and its seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CrashRun {
    Store(u64),
    Node(u64),
}

impl CrashRun {
    /// Returns why the run fails, if it does.
    fn find_failure(self) -> Option<String> {
        let mut hits = CrashPointHits::default();
        let failure = match self {
            Store(seed) => {
                find_first_failure::<StoreUnderTest>(seed..seed + 1, crash_points::STORE, &mut hits)
            }
            Node(seed) => {
                find_first_failure::<NodeUnderTest>(seed..seed + 1, crash_points::NODE, &mut hits)
            }
        };
        failure.map(|(_, what)| what)
    }
}

/// Plants a bug and checks that the crash tests of the store or of the node find it.
///
/// The known run only saves time. A change of the code can make it miss the bug. Then the output
/// names a run that can replace it.
fn assert_bug_found(bug: PlantedBug, known_run: CrashRun) {
    let all_runs = (0..RUNS).flat_map(|seed| [Store(seed), Node(seed)]);
    assert!(all_runs.clone().any(|run| run == known_run), "{known_run:?} is outside a full run");
    let guard = bug.plant();
    let mut runs = once(known_run).chain(all_runs.filter(|run| *run != known_run));
    let found = runs.find_map(|run| Some((run, run.find_failure()?)));
    drop(guard);
    let Some((run, what)) = found else { panic!("{bug:?} was not found") };
    println!("{bug:?}: found by {run:?}: {}", what.chars().take(200).collect::<String>());
    if run != known_run {
        println!("outdated seed in {}: {bug:?} is found by {run:?}, not by {known_run:?}", file!());
    }
}

#[test]
fn a_skipped_sync_is_found() {
    assert_bug_found(planted::SKIPPED_SYNC, Store(0));
}

#[test]
fn a_segment_that_is_recycled_too_early_is_found() {
    assert_bug_found(planted::EARLY_RECYCLE, Store(88));
}

#[test]
fn a_frame_with_a_wrong_chain_is_found() {
    assert_bug_found(planted::WRONG_CHAIN, Store(0));
}

#[test]
fn a_segment_that_is_written_while_a_reader_holds_it_is_found() {
    assert_bug_found(planted::HELD_SEGMENT_REUSED, Node(4));
}

#[test]
fn a_vote_that_only_an_old_segment_has_is_found() {
    assert_bug_found(planted::VOTE_LEFT_BEHIND, Node(0));
}

#[test]
fn a_last_frame_that_is_not_made_durable_is_found() {
    assert_bug_found(planted::LAST_FRAME_NOT_SECURED, Node(9));
}

#[test]
fn a_checkpoint_before_its_body_files_are_synced_is_found() {
    assert_bug_found(planted::BODY_FILES_NOT_SYNCED, Store(0));
}

#[test]
fn a_checkpoint_before_its_id_files_are_synced_is_found() {
    assert_bug_found(planted::ID_FILES_NOT_SYNCED, Store(1));
}

#[test]
fn a_checkpoint_whose_name_is_not_synced_is_found() {
    assert_bug_found(planted::CHECKPOINT_NAME_NOT_SYNCED, Node(0));
}

#[test]
fn a_log_that_is_purged_before_the_checkpoint_is_durable_is_found() {
    assert_bug_found(planted::EARLY_PURGE, Store(0));
}

#[test]
fn files_that_are_removed_before_the_newer_checkpoint_is_durable_are_found() {
    assert_bug_found(planted::EARLY_REMOVAL, Node(34));
}
