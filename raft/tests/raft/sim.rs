//! Simulations of whole clusters, from one seed and on one thread.
//!
//! The engine, the log and the replication are the production code. Disks lose and tear writes, the
//! network delays, loses and repeats messages, and clocks are wrong. See
//! `docs/testing.md` for how the simulation is made deterministic.
//!
//! | variable | effect |
//! |---|---|
//! | `SWITCHBOARD_SIM_SEEDS=N` | run N seeds; most tests run one by default |
//! | `SWITCHBOARD_SIM_FIRST=S` | start with seed S |
//! | `SWITCHBOARD_SIM_SEED=S` | run seed S only |
//! | `SWITCHBOARD_SIM_MS=M` | inject faults for M simulated milliseconds |
//! | `SWITCHBOARD_SIM_STRESS=moves` or `blackouts` | make these faults the most frequent |
//! | `SWITCHBOARD_SIM_TRACE=1` | print every event |
//! | `SWITCHBOARD_TESTS=full` | also plant the bugs that show only after 30 s or more |
//!
//! The simulation does not use turmoil, which simulates sockets: messages would have to be encoded,
//! and Tokio's generator would stay unseeded. Seeding that generator needs `--cfg tokio_unstable`,
//! which changes the build of the whole workspace, and which any `RUSTFLAGS` disables silently.
#![allow(unreachable_pub, missing_docs)]

mod clients;
mod clock;
mod counters;
mod faults;
mod invariants;
mod network;
mod observer;
mod planted_bugs;
mod process;
mod service;
mod simulation;
mod slow_link;
mod step_clients;
mod trace;
mod value_clients;

use std::panic::Location;

use counters::RunSummary;
use faults::FaultMix;
use simulation::{SimConfig, run, run_with_trace};

const DEFAULT_FAULT_MS: u64 = 10_000;

fn number_from_env(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(value) => {
            value.parse().unwrap_or_else(|_| panic!("invalid {name} `{value}`: not a number"))
        }
        Err(_) => default,
    }
}

fn fault_mix_from_env() -> FaultMix {
    let Ok(name) = std::env::var("SWITCHBOARD_SIM_STRESS") else { return FaultMix::Even };
    FaultMix::from_name(&name).unwrap_or_else(|| {
        panic!("invalid SWITCHBOARD_SIM_STRESS `{name}`: must be evenly, moves or blackouts")
    })
}

/// The command that repeats a run.
fn format_repeat_command(test: &str, config: SimConfig) -> String {
    let SimConfig { seed, fault_ms, fault_mix, .. } = config;
    let stress = fault_mix.name();
    format!(
        "SWITCHBOARD_SIM_SEED={seed} SWITCHBOARD_SIM_MS={fault_ms} SWITCHBOARD_SIM_STRESS={stress} \
         cargo test -p switchboard-raft --test raft {test} -- --nocapture"
    )
}

fn seeds_from_env() -> std::ops::Range<u64> {
    seeds_from_env_or(1)
}

fn seeds_from_env_or(default_count: u64) -> std::ops::Range<u64> {
    let is_single = std::env::var("SWITCHBOARD_SIM_SEED").is_ok();
    let seeds = if is_single { 1 } else { number_from_env("SWITCHBOARD_SIM_SEEDS", default_count) };
    let first = number_from_env("SWITCHBOARD_SIM_FIRST", 1);
    let first = number_from_env("SWITCHBOARD_SIM_SEED", first);
    first..first + seeds
}

/// Asserts that a run finds a planted bug, with `known_seed` or else with one of `seeds`.
///
/// The known seed only saves time. A change of the code can make it miss the bug. Then the output
/// names a seed that can replace it.
#[track_caller]
fn assert_some_seed_finds(
    bug: impl std::fmt::Debug,
    known_seed: u64,
    seeds: impl Iterator<Item = u64>,
    mut finds_bug: impl FnMut(u64) -> bool,
) {
    if finds_bug(known_seed) {
        return;
    }
    let found = seeds.filter(|seed| *seed != known_seed).find(|seed| finds_bug(*seed));
    let Some(seed) = found else { panic!("{bug:?} was not found") };
    println!(
        "outdated seed in {}: {bug:?} is found by {seed}, not by {known_seed}",
        Location::caller().file()
    );
}

#[test]
fn every_invariant_holds_under_faults() {
    // Odd seeds have three nodes, and even seeds have five.
    let seeds = seeds_from_env_or(2);
    let fault_ms = number_from_env("SWITCHBOARD_SIM_MS", DEFAULT_FAULT_MS);
    let fault_mix = fault_mix_from_env();
    let mut summary = RunSummary::default();
    for seed in seeds.clone() {
        let config = SimConfig { seed, fault_ms, fault_mix };
        let result = run(config);
        if let Some(violation) = result.violation {
            let repeat = format_repeat_command("every_invariant", config);
            panic!("{violation}\n{:?}\n{repeat}", result.counters);
        }
        summary.add(&result.counters);
    }
    println!("{summary}");
    if seeds.count() >= 20 && fault_mix == FaultMix::Even {
        assert_eq!(summary.rare_events(), Vec::<&str>::new(), "too rare to test anything");
    }
}

#[test]
fn runs_with_the_same_seed_are_identical() {
    let fault_mix = FaultMix::Even;
    let config = SimConfig { seed: 77, fault_ms: 4_000, fault_mix };
    let one = run_with_trace(config, true);
    let two = run_with_trace(config, true);
    assert_eq!(one.violation, two.violation);
    assert_eq!(one.counters, two.counters);
    assert_eq!((one.trace.events, one.trace.hash()), (two.trace.events, two.trace.hash()));
    let other = run_with_trace(SimConfig { seed: 79, ..config }, true);
    assert_ne!(one.trace.hash(), other.trace.hash());
}
