//! Runs fixed seeds of the simulation. `scripts/fresh-seeds` runs new ones.

#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]

mod program;

use program::assert_passes;

#[test]
fn every_guarantee_holds_under_faults() {
    let is_full = switchboard_harness::is_full_run();
    assert_passes(if is_full { "--seeds=3 --seconds=120" } else { "--seed=1 --seconds=40" });
}

#[test]
fn a_backlog_that_fills_the_memory_drains() {
    assert_passes("--seed=1 --seconds=1 --faults=transfer --stories=backlog-fills-the-memory");
}
