//! Runs a system under test through planned crashes. Each run is repeatable by its seed.
//!
//! A run repeats these steps: open the data directory, check that it holds the expected data, and
//! work until the disk crashes at the planned point.

use std::panic::{AssertUnwindSafe, catch_unwind};

use switchboard_engine::internal::fs::sim::{Random, SimFiles};

use super::crash_plan::{CrashKind, CrashPlan, ProcessPlan};
use super::crash_trigger::CrashTrigger;
use super::point_names::{CrashPoint, CrashPointHits};

/// The number of runs for each system in a full run of the tests.
pub(crate) const RUNS: u64 = 200;
const RUNS_VARIABLE: &str = "SWITCHBOARD_CRASH_RUNS";
const FIRST_VARIABLE: &str = "SWITCHBOARD_CRASH_FIRST";
const SEED_VARIABLE: &str = "SWITCHBOARD_CRASH_SEED";
/// Minimum number of crashes at each listed crash point. It is checked only with `RUNS_FOR_HITS`
/// runs or more, because fewer runs may miss a rare point.
const HITS_MIN: u64 = 100;
const RUNS_FOR_HITS: u64 = 10_000;

/// Why a step of a run has ended early.
pub(crate) enum RunFailure {
    /// The disk has crashed, as planned.
    Crashed,
    /// The data differs from the expected data. This fails the test.
    WrongData(String),
}

impl RunFailure {
    pub(crate) fn wrong_data(what: impl Into<String>) -> Self {
        Self::WrongData(what.into())
    }
}

/// A system that keeps data on a simulated disk, and tracks the data that it expects there.
pub(crate) trait SystemUnderTest {
    fn new(seed: u64) -> Self;
    fn disk(&self) -> &SimFiles;
    /// The trigger that crashes the disk.
    fn crash_trigger(&self) -> &CrashTrigger;
    /// Opens the data directory and checks that it holds the expected data.
    fn open(&mut self) -> Result<(), RunFailure>;
    /// Performs one random action.
    fn act(&mut self) -> Result<(), RunFailure>;
    /// Drops all handles, as the end of a process does.
    fn close(&mut self);
}

/// Performs one run. Returns a description of the first difference found.
pub(crate) fn run<S: SystemUnderTest>(
    seed: u64,
    points: &[CrashPoint],
    hits: &mut CrashPointHits,
) -> Result<(), String> {
    let mut random = Random::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut plan = CrashPlan::new(seed, points);
    let mut system = S::new(seed);
    while let Some(process) = plan.next_process(&mut random) {
        if process.new_disk {
            system = S::new(random.next());
        }
        system.crash_trigger().arm(system.disk(), process.crash_point, process.passes);
        let ended = run_process(&mut system, &process);
        system.close();
        if let Err(RunFailure::WrongData(what)) = ended {
            return Err(format!("after {} crashes: {what}", plan.crash_count()));
        }
        let crashed_at = system.crash_trigger().take_crashed_at();
        hits.add(crashed_at, system.crash_trigger().take_seen());
        match plan.record_process_end(crashed_at, &mut random) {
            CrashKind::Kill => system.disk().kill(),
            CrashKind::PowerCut => system.disk().power_cut(),
        }
        if crashed_at.is_none() && random.one_in(4) {
            // Some points are only reachable while a disk is new.
            system = S::new(random.next());
        }
    }
    match system.open() {
        Err(RunFailure::WrongData(what)) => Err(format!("after the last crash: {what}")),
        _ => Ok(()),
    }
}

fn run_process<S: SystemUnderTest>(system: &mut S, plan: &ProcessPlan) -> Result<(), RunFailure> {
    system.open()?;
    if plan.crash_point_when_open.is_some() {
        system.crash_trigger().set_crash_point(plan.crash_point_when_open);
    }
    for _ in 0..plan.action_count {
        system.act()?;
    }
    Ok(())
}

/// Returns the first seed that fails, and why it fails. Adds every crash to `hits`.
pub(crate) fn find_first_failure<S: SystemUnderTest>(
    seeds: impl Iterator<Item = u64>,
    points: &[CrashPoint],
    hits: &mut CrashPointHits,
) -> Option<(u64, String)> {
    for seed in seeds {
        let outcome = catch_unwind(AssertUnwindSafe(|| run::<S>(seed, points, hits)));
        if let Err(what) = outcome.unwrap_or_else(|panic| Err(panic_message(&*panic))) {
            return Some((seed, what));
        }
    }
    None
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("a panic: {}", text.unwrap_or("without a message"))
}

/// Runs the seeds that the environment variables select, and prints how often each point was hit.
pub(crate) fn run_all<S: SystemUnderTest>(test: &str, points: &[CrashPoint]) {
    let seed = std::env::var(SEED_VARIABLE).ok().map(|seed| seed.parse().expect("a seed"));
    let run_count =
        std::env::var(RUNS_VARIABLE).ok().map(|runs| runs.parse::<u64>().expect("a number"));
    let first = std::env::var(FIRST_VARIABLE).map_or(0, |first| first.parse().expect("a seed"));
    let seeds: Vec<u64> = match (seed, run_count) {
        (Some(seed), _) => vec![seed],
        (None, Some(count)) => (first..first + count).collect(),
        (None, None) => crate::sample_cases(0..RUNS).collect(),
    };
    let runs = seeds.len() as u64;
    let mut hits = CrashPointHits::default();
    if let Some((seed, what)) = find_first_failure::<S>(seeds.into_iter(), points, &mut hits) {
        panic!(
            "seed {seed}: {what}\nagain: {SEED_VARIABLE}={seed} cargo test -p switchboard-engine \
             --test engine {test}"
        );
    }
    if seed.is_some() {
        return;
    }
    hits.print(&format!("{test}, {runs} runs"));
    let unlisted = hits.unlisted_points(points);
    assert!(unlisted.is_empty(), "points missing in the list:\n{}", unlisted.join("\n"));
    if runs >= RUNS_FOR_HITS {
        let rare = hits.rare_points(points, HITS_MIN);
        assert!(rare.is_empty(), "points hit fewer than {HITS_MIN} times: {rare:#?}");
    }
}
