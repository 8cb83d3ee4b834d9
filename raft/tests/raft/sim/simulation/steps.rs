//! Runs with the usual faults, whose clients send steps to the executors. In odd seeds, the shards are
//! split meanwhile.

use switchboard_raft::planted_bugs::{self, PlantedBug};

use super::{SimConfig, Simulation};
use crate::sim::faults::FaultMix;
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::process::NodeCrash;
use crate::sim::step_clients::{INVARIANT, StepClients};
use crate::sim::{
    assert_some_seed_finds, fault_mix_from_env, format_repeat_command, number_from_env,
    seeds_from_env,
};

/// How many seeds are tried for each planted bug.
const SEEDS_MAX: u64 = 20;
const FAULT_MS: u64 = 4_000;

impl Simulation {
    fn run_step_phases(&mut self) -> CheckResult {
        if self.config.seed % 2 == 1 {
            self.groups = (0..=super::splits::SHARDS).collect();
            self.run_split_phases()?;
        } else {
            self.run_phases()?;
        }
        self.run_until("all steps are answered", |run| run.step_clients.are_idle())?;
        self.step_clients.read_all_families();
        self.run_until("all families are read", |run| run.step_clients.are_idle())?;
        self.step_clients.check()
    }
}

/// Returns the number of steps that have written.
fn run_with_steps(config: SimConfig) -> Result<usize, Violation> {
    let _guard = switchboard_raft::simulation::enter(config.seed);
    let mut simulation = Simulation::new(config);
    simulation.clients.clear();
    simulation.step_clients = StepClients::new(&mut simulation.random);
    let result = simulation.run_step_phases();
    for process in &mut simulation.processes {
        process.crash(NodeCrash::Kill, u64::MAX);
    }
    result.map(|()| simulation.step_clients.count_writes())
}

fn assert_found(bug: PlantedBug, known_seed: u64) {
    let _guard = bug.plant();
    let even_seeds = (1..=SEEDS_MAX).map(|number| 2 * number);
    assert_some_seed_finds(bug, known_seed, even_seeds, |seed| {
        let fault_mix = FaultMix::Even;
        let config = SimConfig { seed, fault_ms: FAULT_MS, fault_mix };
        run_with_steps(config).is_err_and(|violation| violation.invariant == INVARIANT)
    });
}

#[test]
fn steps_are_strictly_serializable_under_faults() {
    let fault_ms = number_from_env("SWITCHBOARD_SIM_MS", FAULT_MS);
    let fault_mix = fault_mix_from_env();
    let mut writes = 0;
    for seed in seeds_from_env() {
        let config = SimConfig { seed, fault_ms, fault_mix };
        writes += run_with_steps(config).unwrap_or_else(|violation| {
            panic!("{violation}\n{}", format_repeat_command("steps_are_strictly", config))
        });
    }
    println!("{writes} steps have written");
    assert!(writes > 10, "too few steps to test anything");
}

#[test]
fn a_reply_before_its_commit_is_found() {
    assert_found(planted_bugs::REPLY_BEFORE_COMMIT, 6);
}

#[test]
fn a_pending_effect_that_outlives_its_term_is_found() {
    assert_found(planted_bugs::EFFECT_OUTLIVES_TERM, 8);
}

#[test]
fn a_step_that_runs_twice_is_found() {
    assert_found(planted_bugs::STEP_RUNS_TWICE, 2);
}
