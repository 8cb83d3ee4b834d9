//! Tests of the invariants themselves. Each test plants a bug and names the invariants that must
//! detect it within a few seeds.

use switchboard_raft::planted_bugs::{self, PlantedBug};

use crate::sim::assert_some_seed_finds;
use crate::sim::faults::FaultMix;
use crate::sim::simulation::{SimConfig, run};

/// How many seeds are tried for each bug.
const SEEDS_MAX: u64 = 100;
const FAULT_MS: u64 = 8_000;

/// Plants a bug, and runs seeds until one of the given invariants is violated. Violations of other
/// invariants do not count.
fn assert_found(bug: PlantedBug, known_seed: u64, invariants: &[&str]) {
    let fault_mix = match bug {
        planted_bugs::ANSWER_BEFORE_SYNC | planted_bugs::LOST_VOTE => FaultMix::ManyBlackouts,
        planted_bugs::SKIPPED_JOINT_STEP => FaultMix::ManyMoves,
        _ => FaultMix::Even,
    };
    let _guard = bug.plant();
    assert_some_seed_finds(bug, known_seed, 1..=SEEDS_MAX, |seed| {
        let result = run(SimConfig { seed, fault_ms: FAULT_MS, fault_mix });
        println!("{bug:?}, seed {seed}: {:?}, {:?}", result.violation, result.counters);
        result.violation.is_some_and(|violation| invariants.contains(&violation.invariant))
    });
}

#[test]
fn acknowledging_entries_before_the_sync_is_found() {
    let invariants =
        ["no lost message", "state machine safety", "leader completeness", "linearizability"];
    assert_found(planted_bugs::ANSWER_BEFORE_SYNC, 2, &invariants);
}

#[test]
fn applying_entries_by_the_wall_clock_is_found() {
    assert_found(planted_bugs::APPLY_BY_WALL_CLOCK, 1, &["replicas agree", "log time"]);
}

#[test]
fn losing_a_vote_in_a_restart_is_found() {
    assert_found(planted_bugs::LOST_VOTE, 4, &["vote durability"]);
}

#[test]
fn purging_the_log_before_the_checkpoint_is_durable_is_found() {
    assert_found(planted_bugs::PURGE_BEFORE_CHECKPOINT, 4, &["restart"]);
}

#[test]
fn serving_stale_reads_is_found() {
    assert_found(planted_bugs::STALE_READ, 2, &["linearizability"]);
}

#[test]
fn stamping_entries_by_the_leaders_own_clock_is_found() {
    assert_found(planted_bugs::OWN_CLOCK, 2, &["log time"]);
}

#[test]
fn changing_voters_without_the_joint_step_is_found() {
    let invariants =
        ["election safety", "leader completeness", "state machine safety", "no lost message"];
    assert_found(planted_bugs::SKIPPED_JOINT_STEP, 20, &invariants);
}
