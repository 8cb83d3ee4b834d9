//! Soak test: mixed traffic on a store of constant size. Memory, files and latency must not grow.
//!
//! ```text
//!   8 callers ──▶ Store ──▶ log, checkpoints, body files
//!        │ latencies            │
//!        └────▶ once per second: resident memory, bytes on disk, p99 ──▶ verdict, JSON, plot
//! ``` The verdict compares the maxima of two periods. The maximum in the last three minutes may be
//! at most 1.1 times the maximum in minutes 3 to 6. The first three minutes are ignored, because
//! the table of remembered message ids is still growing.

mod samples;
mod traffic;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use serde::Serialize;
use switchboard_engine::{Options, Store};

pub use samples::{GrowthComparison, SoakSample, SoakVerdict};

use crate::measure::{own_resident_bytes, percentile, total_file_bytes};
use crate::plot::{HorizontalLine, Panel, plot_panels};
use crate::run::{BenchRun, write_file};
use traffic::{CALLERS, SoakCaller};

/// Seconds of a quick test, which has no verdict.
const QUICK_SECONDS: u64 = 20;
/// Length, in seconds, of the sliding window over which the p99 is computed. If the disk stalls, a
/// single second has so few calls that one of them decides the p99.
const P99_SECONDS: usize = 10;

/// The result of a soak test.
#[derive(Debug, Serialize)]
pub struct SoakReport {
    /// The length of the test.
    pub seconds: u64,
    /// One sample for each second.
    pub samples: Vec<SoakSample>,
    /// `None` if the test was too short.
    pub verdict: Option<SoakVerdict>,
    /// The command that repeats the test.
    pub command: String,
}

/// Runs the test and prints the verdict. Fails if anything grows.
pub fn run_soak(
    run: &BenchRun,
    minutes: u64,
    json: Option<&Path>,
    plot: Option<&Path>,
) -> Result<()> {
    let seconds = if run.is_quick() { QUICK_SECONDS } else { minutes * 60 };
    let dir = run.scratch_dir()?;
    run.print_progress(format_args!("soak test for {seconds} s"));
    let samples = run_traffic(run, dir.path(), seconds)?;
    let verdict = SoakVerdict::new(&samples);
    let report = SoakReport {
        seconds,
        verdict,
        samples,
        command: format!(
            "cargo run --profile dist -p switchboard-benches --features peers -- soak --minutes {minutes}"
        ),
    };
    if let Some(path) = json {
        write_file(path, &(serde_json::to_string_pretty(&report)? + "\n"))?;
    }
    if let Some(path) = plot {
        write_file(path, &plot_report(&report))?;
    }
    match &report.verdict {
        None => println!("no verdict: the test must run for at least {} s", samples::SECONDS_MIN),
        Some(verdict) => {
            println!("{verdict}");
            ensure!(verdict.is_passed(), "memory, files or latency grew");
        }
    }
    Ok(())
}

fn run_traffic(run: &BenchRun, dir: &Path, seconds: u64) -> Result<Vec<SoakSample>> {
    let store = Store::open(dir, Options::default())?;
    let callers: Vec<SoakCaller> = (0..CALLERS).map(SoakCaller::new).collect();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            callers.iter().map(|caller| scope.spawn(|| caller.run(&store, &stop))).collect();
        let samples = take_samples(run, dir, seconds, &callers, || {
            threads.iter().any(std::thread::ScopedJoinHandle::is_finished)
        });
        stop.store(true, Ordering::Relaxed);
        for thread in threads {
            thread.join().map_err(|_| anyhow!("a caller panicked"))??;
        }
        samples
    })
}

fn take_samples(
    run: &BenchRun,
    dir: &Path,
    seconds: u64,
    callers: &[SoakCaller],
    has_failed: impl Fn() -> bool,
) -> Result<Vec<SoakSample>> {
    let started = Instant::now();
    let mut samples = Vec::new();
    let mut recent = VecDeque::<Vec<Duration>>::new();
    for second in 1..=seconds {
        let until = Duration::from_secs(second);
        std::thread::sleep(until.saturating_sub(started.elapsed()));
        let ended: Vec<Duration> = callers.iter().flat_map(SoakCaller::take_latencies).collect();
        let calls = ended.len() as u64;
        recent.push_back(ended);
        if recent.len() > P99_SECONDS {
            recent.pop_front();
        }
        let mut latencies = Vec::from_iter(recent.iter().flatten().copied());
        let p99_us = percentile(&mut latencies, 0.99).as_micros() as u64;
        let memory_bytes = own_resident_bytes()?;
        let disk_bytes = total_file_bytes(dir)?;
        samples.push(SoakSample { second, memory_bytes, disk_bytes, p99_us, calls });
        if has_failed() {
            bail!("a caller failed after {second} s");
        }
        if second % 30 == 0 {
            run.print_progress(format_args!(
                "{calls} durable calls per second, p99 {p99_us} µs, {} MiB in memory, {} on disk",
                memory_bytes >> 20,
                disk_bytes >> 20
            ));
        }
    }
    Ok(samples)
}

fn plot_report(report: &SoakReport) -> String {
    let panel = |title: &str,
                 value: fn(&SoakSample) -> f64,
                 of: Option<fn(&SoakVerdict) -> GrowthComparison>| Panel {
        title: title.to_owned(),
        points: report.samples.iter().map(|s| (s.second as f64, value(s))).collect(),
        levels: report.verdict.as_ref().zip(of).map_or(Vec::new(), |(verdict, of)| {
            let (early, late) = samples::compared_periods(report.seconds);
            let level = |(from, to): (u64, u64), value| HorizontalLine {
                seconds: (from as f64, to as f64),
                value,
            };
            vec![level(early, of(verdict).early), level(late, of(verdict).late_max())]
        }),
    };
    plot_panels(
        "Soak test (red: the maximum of minutes 3 to 6, then 1.1 times as much)",
        &[
            panel("resident memory, bytes", |s| s.memory_bytes as f64, Some(|v| v.memory_bytes)),
            panel("files, bytes", |s| s.disk_bytes as f64, Some(|v| v.disk_bytes)),
            panel("p99 of durable calls, µs", |s| s.p99_us as f64, Some(|v| v.p99_us)),
            panel("durable calls per second", |s| s.calls as f64, None),
        ],
    )
}
