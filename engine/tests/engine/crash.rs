//! Crashes the disk at every kind of write, sync, rename and removal, and checks that no data is
//! lost.
//!
//! `SWITCHBOARD_CRASH_RUNS=10000` sets the number of runs, and `SWITCHBOARD_CRASH_FIRST=500` the seed
//! of the first. `SWITCHBOARD_CRASH_SEED=7` repeats one run. With `--nocapture`, the test prints how
//! often each crash point was hit.

mod command_generator;
mod crash_plan;
mod crash_points;
mod crash_trigger;
mod node_under_test;
mod notice_commands;
#[cfg(feature = "planted-bugs")]
mod planted_bugs;
mod point_names;
mod reference_shard;
mod runner;
mod store_under_test;

#[test]
fn a_store_loses_nothing_wherever_the_machine_goes_down() {
    runner::run_all::<store_under_test::StoreUnderTest>("a_store_loses", crash_points::STORE);
}

#[test]
fn a_node_loses_nothing_wherever_the_machine_goes_down() {
    runner::run_all::<node_under_test::NodeUnderTest>("a_node_loses", crash_points::NODE);
}
