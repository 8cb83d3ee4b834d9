//! C19bg: one thread's synced puts into an embedded store with a million keys of 256 bytes: at rest,
//! during a checkpoint, and while all those keys expire at once.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use serde::{Deserialize, Serialize};
use switchboard_engine::{Durability, Expiry, ManualClock, Options, Store};

use crate::entry::{ReportEntry, cost, rate};
use crate::measure::percentile;
use crate::peers::value_store::VALUE;
use crate::probe;
use crate::run::BenchRun;
use crate::workload::{STAMP_MS, user};

const KEYS: u64 = 1_000_000;
/// The puts go to so many further keys, which do not expire.
const BUSY_KEYS: u64 = 1_000;
const LIFETIME_MS: u64 = 100;
const REST: Duration = Duration::from_secs(3);

/// Arguments of the probe.
#[derive(Serialize, Deserialize)]
pub(super) struct BackgroundRun {
    dir: PathBuf,
    keys: u64,
}

struct PutFigures {
    seconds: f64,
    per_second: f64,
    p99_ms: f64,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let scratch = run.scratch_dir()?;
    let arguments = BackgroundRun { dir: scratch.path().into(), keys: run.scaled(KEYS) };
    probe::run_embedded("embedded-background", &arguments)
}

pub(super) fn run_probe(arguments: &BackgroundRun) -> Result<Vec<ReportEntry>> {
    let clock = Arc::new(ManualClock::at_unix_ms(STAMP_MS));
    let options = || Options { clock: clock.clone(), ..Options::default() };
    let filled = Store::open_with(&arguments.dir, options(), Durability::Mapped)?;
    for key in 0..arguments.keys {
        filled.put(user(BUSY_KEYS + key), VALUE, Expiry::AfterMs(LIFETIME_MS))?;
    }
    filled.checkpoint()?;
    drop(filled);

    let store = Store::open(&arguments.dir, options())?;
    let _warm_up = put_until(&store, |elapsed| elapsed >= REST)?;
    let rest = put_until(&store, |elapsed| elapsed >= REST)?;
    let during_checkpoint = std::thread::scope(|scope| {
        let checkpoint = scope.spawn(|| store.checkpoint());
        let figures = put_until(&store, |_| checkpoint.is_finished());
        checkpoint.join().map_err(|_| anyhow!("the checkpoint panicked"))??;
        figures
    })?;
    clock.set_unix_ms(STAMP_MS + LIFETIME_MS);
    let during_expiry = put_until(&store, |_| store.value_stats().values <= BUSY_KEYS)?;
    let checkpoint = compare("checkpoint", "a checkpoint", &during_checkpoint, &rest);
    let expiry = compare("expiry", "an expiry", &during_expiry, &rest);
    Ok([checkpoint, expiry].concat())
}

fn put_until(store: &Store, is_over: impl Fn(Duration) -> bool) -> Result<PutFigures> {
    let began_at = Instant::now();
    let mut latencies = Vec::new();
    while latencies.is_empty() || !is_over(began_at.elapsed()) {
        let put_at = Instant::now();
        store.put(user(latencies.len() as u64 % BUSY_KEYS), VALUE, Expiry::Never)?;
        latencies.push(put_at.elapsed());
    }
    let seconds = began_at.elapsed().as_secs_f64();
    let p99_ms = percentile(&mut latencies, 0.99).as_secs_f64() * 1e3;
    Ok(PutFigures { seconds, per_second: latencies.len() as f64 / seconds, p99_ms })
}

fn compare(id: &str, work: &str, during: &PutFigures, rest: &PutFigures) -> [ReportEntry; 2] {
    let description = format!("synced puts during {work} of {:.0} s", during.seconds);
    [
        rate(&format!("C19bg.{id}.rate"), description, during.per_second)
            .baseline("at rest", rest.per_second)
            .target_times_peer(0.5),
        cost(&format!("C19bg.{id}.p99"), "their p99", during.p99_ms, "ms")
            .baseline("at rest", rest.p99_ms)
            .target_times_peer(3.0),
    ]
}
