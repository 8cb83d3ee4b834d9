//! Crashes at every write, sync and directory change. Acknowledged appends must survive. Every
//! other append survives completely or not at all, and only if all appends before it survive.
//!
//! A seed determines each run. A failure prints the command that repeats it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use switchboard_engine::internal::fs::sim::{Random, SimFiles};
use switchboard_engine::{
    LogOptions,
    internal::log::{Log, LogStep, Record},
};

use super::model::{LogModel, random_records};
use super::support::{open_with, options};

const SEED_VARIABLE: &str = "SWITCHBOARD_LOG_SEED";

fn small_segment_options() -> LogOptions {
    LogOptions { segment_bytes: 32 * 1024, ..options() }
}

/// A log on a simulated disk, and its expected content.
struct CrashRun {
    seed: u64,
    disk: SimFiles,
    random: Random,
    log: Option<Log>,
    /// The acknowledged appends, which are durable.
    durable: LogModel,
    /// The later appends, in order, which may be lost in a crash.
    pending: VecDeque<Vec<Record>>,
    /// All appends: `durable` and `pending`.
    appended: LogModel,
    /// Number of successful callbacks whose appends are not in `durable` yet.
    acknowledged: Arc<AtomicUsize>,
    /// All [`Record::Committed`] that were appended so far.
    committed: Vec<Record>,
}

impl CrashRun {
    fn new(seed: u64) -> Self {
        Self {
            seed,
            disk: SimFiles::new(seed),
            random: Random::new(seed ^ 0x5eed),
            log: None,
            durable: LogModel::default(),
            pending: VecDeque::new(),
            appended: LogModel::default(),
            acknowledged: Arc::default(),
            committed: Vec::new(),
        }
    }

    fn fail(&self, what: &str) -> ! {
        let seed = self.seed;
        panic!(
            "seed {seed}: {what}\nrepeat with: {SEED_VARIABLE}={seed} cargo test \
             -p switchboard-engine --test engine log::crash"
        )
    }

    /// Opens the log. Returns false if the machine crashes meanwhile.
    fn open(&mut self) -> bool {
        match open_with(&self.disk, small_segment_options()) {
            // Opening may succeed although the machine crashed while it prepared the next segment.
            _ if self.disk.is_down() => return false,
            Ok(log) => self.log = Some(log),
            Err(error) => self.fail(&format!("the log does not open: {error}")),
        }
        self.check_content();
        true
    }

    /// Checks that the log contains all durable appends, followed by a possibly empty prefix of the
    /// pending ones.
    fn check_content(&mut self) {
        let Some(log) = self.log.clone() else { return };
        let mut differences = Vec::new();
        while let Some(difference) = self.durable.find_difference(&log, &self.committed) {
            differences.push(difference);
            let Some(records) = self.pending.pop_front() else {
                self.fail(&format!("the log equals no point of its history: {differences:#?}"));
            };
            self.durable.apply(&records);
        }
        self.pending.clear();
        self.appended = self.durable.clone();
    }

    /// Runs random operations on the log, until the machine crashes or the log is closed.
    fn run_random_operations(&mut self, operation_count: u64) {
        let Some(log) = self.log.clone() else { return };
        for _ in 0..operation_count {
            match self.random.below(8) {
                0..5 => self.append(&log),
                5..7 => {
                    log.step();
                }
                _ => log.step_silence(),
            }
            self.take_acknowledged();
            if self.disk.is_down() || log.stats().closed {
                return;
            }
        }
        while log.step() == LogStep::Wrote {}
        self.take_acknowledged();
    }

    fn append(&mut self, log: &Log) {
        let records = random_records(&self.appended, &mut self.random);
        self.appended.apply(&records);
        let is_committed = |record: &&Record| matches!(record, Record::Committed { .. });
        self.committed.extend(records.iter().filter(is_committed).cloned());
        let all_lazy = !records.is_empty() && records.iter().all(|record| is_committed(&record));
        if all_lazy {
            // An append of only `Committed` records completes at once, but a crash may lose the
            // records.
            log.append(records, Box::new(|result| result.unwrap()));
            return;
        }
        self.pending.push_back(records.clone());
        let acknowledged = self.acknowledged.clone();
        let callback = move |result: Result<(), _>| {
            if result.is_ok() {
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
        };
        log.append(records, Box::new(callback));
    }

    /// Moves acknowledged appends from `pending` to `durable`.
    fn take_acknowledged(&mut self) {
        for _ in 0..self.acknowledged.swap(0, Ordering::Relaxed) {
            let Some(records) = self.pending.pop_front() else {
                self.fail("more callbacks than appends");
            };
            self.durable.apply(&records);
        }
    }
}

fn seeds(count: u64) -> Vec<u64> {
    match std::env::var(SEED_VARIABLE) {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => crate::sample_cases(0..count).collect(),
    }
}

#[test]
fn a_crash_at_every_operation_loses_nothing_acknowledged() {
    for seed in seeds(3) {
        let mut complete = CrashRun::new(seed);
        assert!(complete.open());
        complete.run_random_operations(120);
        let operations = complete.disk.operations();
        assert!(operations > 60, "{operations}");
        for at in 1..=operations {
            let mut run = CrashRun::new(seed);
            run.disk.crash_at(at);
            if run.open() {
                run.run_random_operations(120);
            }
            run.log = None;
            run.disk.power_cut();
            assert!(run.open(), "seed {seed}, crash at operation {at}");
            run.run_random_operations(20);
        }
    }
}

#[test]
fn many_crashes_one_after_the_other_lose_nothing_acknowledged() {
    for seed in seeds(150) {
        let mut run = CrashRun::new(seed);
        for _ in 0..12 {
            let at = run.disk.operations() + 1 + run.random.below(60);
            let crashes = !run.random.one_in(4);
            if crashes {
                run.disk.crash_at(at);
            }
            if run.open() {
                let operation_count = run.random.below(150);
                run.run_random_operations(operation_count);
            }
            run.log = None;
            if run.random.one_in(3) {
                // Kills only the process. The next process reads the unsynced writes of the killed
                // one, and must make them durable.
                run.disk.kill();
                if run.open() {
                    run.log = None;
                }
            }
            run.disk.power_cut();
        }
        assert!(run.open(), "seed {seed}");
    }
}

#[test]
fn records_that_are_readable_after_a_failed_sync_and_a_restart_are_durable() {
    for seed in seeds(100) {
        let mut run = CrashRun::new(seed);
        assert!(run.open());
        run.disk.fail_sync_at(run.disk.operations() + run.random.below(60));
        run.run_random_operations(100);
        run.log = None;
        run.disk.kill();
        // The planned sync failure may happen during this call, which then fails.
        if let Ok(log) = open_with(&run.disk, small_segment_options()) {
            run.log = Some(log);
            run.check_content();
            run.log = None;
        }
        run.disk.power_cut();
        assert!(run.open(), "seed {seed}");
    }
}
