//! Reads what the operating system reports about processes and files, and computes percentiles and
//! throughput.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use switchboard_loadgen::usage::processes::{ProcessUsage, usage};

fn process_usage(pid: u32) -> Result<ProcessUsage> {
    usage(pid).with_context(|| format!("no process {pid}"))
}

/// Returns the user plus system CPU time of a process, with a resolution of 10 ms.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    Ok(process_usage(pid)?.cpu.as_secs_f64())
}

/// Returns the user plus system CPU time of this process.
pub fn own_cpu_seconds() -> Result<f64> {
    cpu_seconds(std::process::id())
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

/// Resident memory of this process, mapped files included.
pub fn own_resident_bytes() -> Result<u64> {
    Ok(process_usage(std::process::id())?.rss_bytes)
}

/// The total size of all files in a directory and its subdirectories. Files may be created and
/// removed during the scan.
pub fn total_file_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = match entry.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            metadata => metadata?,
        };
        bytes += if metadata.is_dir() { total_file_bytes(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

/// Bytes that a process has caused to be written to disks.
pub fn written_bytes(pid: u32) -> Result<u64> {
    read_proc_number(pid, "io", "write_bytes:")
}

/// Bytes that all processes have written to the block device that holds `dir`; `None` if the device
/// is unknown.
pub fn device_written_bytes(dir: &Path) -> Result<Option<u64>> {
    let device = rustix::fs::stat(dir)?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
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

/// The speed of a server, and its CPU time per item.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Throughput {
    /// Items per second.
    pub per_second: f64,
    /// CPU time of all server processes per item, in microseconds.
    pub cpu_us: f64,
}

impl Throughput {
    /// Computes the median rate and the median CPU time of several runs.
    pub fn median_of(runs: &[Self]) -> Self {
        let middle =
            |figure: fn(&Self) -> f64| median(&mut Vec::from_iter(runs.iter().map(figure)));
        Self { per_second: middle(|run| run.per_second), cpu_us: middle(|run| run.cpu_us) }
    }

    /// Computes the throughput of a run that processed `items` in `seconds` of wall-clock time and
    /// `cpu_seconds` of CPU time.
    pub fn new(items: u64, seconds: f64, cpu_seconds: f64) -> Self {
        let items = items as f64;
        Self { per_second: items / seconds, cpu_us: cpu_seconds * 1e6 / items }
    }

    /// Measures `work`, which returns the number of items that it processed. Fails if this number
    /// is zero.
    pub fn measure(server_pids: &[u32], work: impl FnOnce() -> Result<u64>) -> Result<Self> {
        let cpu = || server_pids.iter().map(|pid| cpu_seconds(*pid)).sum::<Result<f64>>();
        let cpu_before = cpu()?;
        let (items, seconds) = timed(work)?;
        ensure!(items > 0, "the server did none of the requested work");
        Ok(Self::new(items, seconds, cpu()? - cpu_before))
    }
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
