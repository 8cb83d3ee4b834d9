//! Reads what the operating system reports about processes and files, and computes percentiles and
//! throughput.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Deserializer, Serialize};
use switchboard_loadgen::usage::processes::{ProcessUsage, usage};

fn process_usage(pid: u32) -> Result<ProcessUsage> {
    usage(pid).with_context(|| format!("no process {pid}"))
}

/// The CPU time that `/proc/<pid>/stat` may lack: user and system time are each cut to 10 ms.
const CPU_RESOLUTION_SECONDS: f64 = 0.02;

/// Two readings of the CPU time of a process, in seconds.
#[derive(Clone, Copy)]
struct CpuReading {
    /// Includes threads that have ended, but is too coarse for a light load.
    process: f64,
    /// Exact, but only of the running threads. `None` if the kernel does not report it.
    threads: Option<f64>,
}

impl CpuReading {
    fn read(pid: u32) -> Result<Self> {
        let nanoseconds = |thread: std::fs::DirEntry| {
            let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            text.split_whitespace().next()?.parse::<u64>().ok()
        };
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
        let sum: u64 = threads.flatten().filter_map(nanoseconds).sum();
        let threads = (sum > 0).then_some(sum as f64 / 1e9);
        Ok(Self { process: process_usage(pid)?.cpu.as_secs_f64(), threads })
    }

    /// The exact difference, unless the coarse one shows that it misses threads.
    fn seconds_since(self, before: Self) -> f64 {
        let coarse = self.process - before.process;
        let exact = self.threads.zip(before.threads).map(|(now, before)| now - before);
        let is_complete = |exact: &f64| *exact >= (coarse - CPU_RESOLUTION_SECONDS).max(0.0);
        exact.filter(is_complete).unwrap_or(coarse)
    }
}

/// Anonymous memory of a process. Mapped files do not count, because the system can drop their
/// pages.
pub fn anonymous_bytes(pid: u32) -> Result<u64> {
    Ok(read_proc_number(pid, "status", "RssAnon:")? * 1024)
}

/// Anonymous memory of this process.
pub fn own_anonymous_bytes() -> Result<u64> {
    anonymous_bytes(std::process::id())
}

/// Bytes that a process has caused to be written to disks.
pub fn written_bytes(pid: u32) -> Result<u64> {
    read_proc_number(pid, "io", "write_bytes:")
}

/// Bytes that all processes have written to the block device that holds `dir`; `None` if the device
/// is unknown.
pub fn device_written_bytes(dir: &Path) -> Result<Option<u64>> {
    let device = rustix::fs::stat(dir)?.st_dev;
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let Ok(text) = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")) else {
        return Ok(None);
    };
    // The seventh field counts sectors of 512 bytes, whatever the sector size of the device is.
    let sectors = text.split_whitespace().nth(6).and_then(|field| field.parse::<u64>().ok());
    Ok(sectors.map(|sectors| sectors * 512))
}

/// Returns the number that follows `label` in `/proc/<pid>/<file>`.
fn read_proc_number(pid: u32, file: &str, label: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let value = text.lines().find_map(|line| line.strip_prefix(label));
    let value = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    value.with_context(|| format!("no {label} in {path}"))
}

/// The speed of a server, its latency at that speed, and its CPU time per item.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Throughput {
    /// Items per second.
    #[serde(deserialize_with = "number_or_nan")]
    pub per_second: f64,
    /// CPU time of all server processes per item, in microseconds.
    #[serde(deserialize_with = "number_or_nan")]
    pub cpu_us: f64,
    /// The median latency of a request.
    #[serde(deserialize_with = "number_or_nan")]
    pub p50_ms: f64,
    /// The 99th percentile of the latency of a request.
    #[serde(deserialize_with = "number_or_nan")]
    pub p99_ms: f64,
}

impl Throughput {
    /// Computes the median of each figure of several runs.
    pub fn median_of(runs: &[Self]) -> Self {
        let middle =
            |figure: fn(&Self) -> f64| median(&mut Vec::from_iter(runs.iter().map(figure)));
        Self {
            per_second: middle(|run| run.per_second),
            cpu_us: middle(|run| run.cpu_us),
            p50_ms: middle(|run| run.p50_ms),
            p99_ms: middle(|run| run.p99_ms),
        }
    }

    /// Measures `work`, which records the latency of each request in its argument, and returns the
    /// number of items that it processed. Fails if this number is zero.
    pub fn measure(
        server_pids: &[u32],
        work: impl FnOnce(&mut Vec<Duration>) -> Result<u64>,
    ) -> Result<Self> {
        let read_cpu =
            || server_pids.iter().map(|pid| CpuReading::read(*pid)).collect::<Result<Vec<_>>>();
        let before = read_cpu()?;
        let mut latencies = Vec::new();
        let (items, seconds) = timed(|| work(&mut latencies))?;
        ensure!(items > 0, "the server did none of the requested work");
        let cpu = read_cpu()?.into_iter().zip(before).map(|(now, then)| now.seconds_since(then));
        let mut ms = |quantile| percentile(&mut latencies, quantile).as_secs_f64() * 1e3;
        Ok(Self {
            per_second: items as f64 / seconds,
            cpu_us: cpu.sum::<f64>() * 1e6 / items as f64,
            p50_ms: ms(0.5),
            p99_ms: ms(0.99),
        })
    }
}

impl std::fmt::Display for Throughput {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { per_second, cpu_us, p50_ms, p99_ms } = self;
        let latency = format_args!("p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms");
        write!(formatter, "{per_second:.0}/s, {latency}, CPU {cpu_us:.1} us")
    }
}

/// Reads a number of a report. JSON has no NaN, so a figure that is missing is written as `null`.
pub(crate) fn number_or_nan<'de, D: Deserializer<'de>>(json: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(json)?.unwrap_or(f64::NAN))
}

/// The given quantile of samples; zero if there are none.
pub fn percentile(samples: &mut [Duration], quantile: f64) -> Duration {
    samples.sort_unstable();
    let last = samples.len().saturating_sub(1) as f64;
    samples.get((last * quantile) as usize).copied().unwrap_or_default()
}

/// The median of numbers; zero if there are none.
pub fn median(numbers: &mut [f64]) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers.get(numbers.len() / 2).copied().unwrap_or_default()
}

/// Returns the result of `work` and the seconds that it took.
pub fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let started = Instant::now();
    let value = work()?;
    Ok((value, started.elapsed().as_secs_f64()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_exact_unless_threads_have_ended() {
        let before = CpuReading { process: 1.0, threads: Some(1.0) };
        let seconds = |process, threads| CpuReading { process, threads }.seconds_since(before);
        assert_eq!(seconds(1.0, Some(1.007_812_5)), 0.007_812_5);
        assert_eq!(seconds(1.5, Some(1.25)), 0.5);
        assert_eq!(seconds(1.5, None), 0.5);
    }
}
