//! Runs with the usual faults and invariants of replicas, whose clients use the key-value store.

use switchboard_histories::Linearizability;
use switchboard_histories::values::{KEYS, TimeTolerance, ValueAnswer, ValueHistory};
use switchboard_raft::planted_bugs;

use super::{SimConfig, Simulation};
use crate::sim::faults::FaultMix;
use crate::sim::invariants::{CheckResult, Violation, replicas, violation};
use crate::sim::process::NodeCrash;
use crate::sim::value_clients::ValueClients;
use crate::sim::{
    DEFAULT_FAULT_MS, assert_some_seed_finds, fault_mix_from_env, format_repeat_command,
    number_from_env, seeds_from_env,
};

const INVARIANT: &str = "linearizability of values";
/// How many seeds are tried for each planted bug.
const SEEDS_MAX: u64 = 20;

impl Simulation {
    fn run_value_phases(&mut self) -> CheckResult {
        self.create_cluster()?;
        self.inject_faults()?;
        self.recover()?;
        self.check_values()
    }

    pub(super) fn check_values(&mut self) -> CheckResult {
        self.run_until("all calls are answered", |it| it.value_clients.are_idle())?;
        self.value_clients.read_all_keys(&self.processes);
        self.run_until("all values are read", |it| it.value_clients.are_idle())?;
        let tolerance = TimeTolerance { behind_ms: 0, ahead_ms: replicas::LOG_TIME_AHEAD_MS_MAX };
        (0..KEYS).try_for_each(|key| match self.value_clients.history.check(key, tolerance) {
            Linearizability::Linearizable => Ok(()),
            Linearizability::Violated(why) => violation(INVARIANT, format!("key {key} {why}")),
            Linearizability::Undecided => violation("decided history", format!("key {key}")),
        })
    }
}

fn run_with_values(config: SimConfig, has_request_ids: bool) -> Result<ValueHistory, Violation> {
    let _guard = switchboard_raft::simulation::enter(config.seed);
    let mut simulation = Simulation::new(config);
    simulation.clients.clear();
    simulation.value_clients = ValueClients::new(&mut simulation.random, has_request_ids);
    let result = simulation.run_value_phases();
    for process in &mut simulation.processes {
        process.crash(NodeCrash::Kill, u64::MAX);
    }
    result.map(|()| simulation.value_clients.history)
}

fn finds_violation(seed: u64, has_request_ids: bool) -> bool {
    let config = SimConfig { seed, fault_ms: 4_000, fault_mix: FaultMix::Even };
    run_with_values(config, has_request_ids).is_err_and(|it| it.invariant == INVARIANT)
}

#[test]
fn values_are_linearizable_under_faults() {
    let fault_ms = number_from_env("SWITCHBOARD_SIM_MS", DEFAULT_FAULT_MS);
    let fault_mix = fault_mix_from_env();
    let mut found = 0;
    let mut missing = 0;
    let mut applied = 0;
    let mut conflicts = 0;
    for seed in seeds_from_env() {
        let config = SimConfig { seed, fault_ms, fault_mix };
        let history = run_with_values(config, true).unwrap_or_else(|violation| {
            panic!("{violation}\n{}", format_repeat_command("values_are_linearizable", config))
        });
        for answer in history.answers() {
            match answer {
                ValueAnswer::Found(_) | ValueAnswer::FoundByRedis(_) => found += 1,
                ValueAnswer::NotFound => missing += 1,
                ValueAnswer::Applied { .. } => applied += 1,
                ValueAnswer::Conflict(_) => conflicts += 1,
                ValueAnswer::Unexpected(_) => unreachable!("the check rejects it"),
            }
        }
    }
    println!("found {found}, missing {missing}, applied {applied}, conflicts {conflicts}");
    assert!(![found, missing, applied, conflicts].contains(&0), "too few calls to test anything");
}

#[test]
fn repeating_writes_without_request_ids_is_found() {
    assert_some_seed_finds("no request ids", 1, 1..=SEEDS_MAX, |seed| finds_violation(seed, false));
}

#[test]
fn serving_stale_values_is_found() {
    let bug = planted_bugs::STALE_READ;
    let _guard = bug.plant();
    assert_some_seed_finds(bug, 1, 1..=SEEDS_MAX, |seed| finds_violation(seed, true));
}
