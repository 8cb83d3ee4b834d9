//! Metrics of the process itself, with the names that Prometheus client libraries use.
//!
//! Resident memory is read from `/proc/self`, so only Linux has that metric.

use std::{fs, time::Duration};

use rustix::time::{ClockId, clock_gettime};

use crate::open_files;

/// The directory with an entry for each open file.
const OPEN_FILES_DIR: &str = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };

/// The unit of memory sizes in `/proc/self/status`.
const BYTES_PER_KB: f64 = 1024.0;

pub(super) fn describe() {
    metrics::describe_gauge!("process_resident_memory_bytes", "Resident memory size.");
    metrics::describe_gauge!("process_open_fds", "Open file descriptors.");
    metrics::describe_gauge!("process_max_fds", "Maximum number of open file descriptors.");
}

/// Returns the CPU time in the text format of Prometheus. The recorder cannot be used, because its
/// counters are integers, without fractions of a second.
pub(super) fn render_cpu_seconds() -> Option<String> {
    let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).ok()?;
    Some(format!(
        "# HELP process_cpu_seconds_total User and system CPU time spent.\n\
         # TYPE process_cpu_seconds_total counter\n\
         process_cpu_seconds_total {}\n",
        cpu.as_secs_f64()
    ))
}

/// Updates the gauges.
pub(super) fn update() {
    if let Some(bytes) = read_resident_bytes() {
        metrics::gauge!("process_resident_memory_bytes").set(bytes as f64);
    }
    if let Ok(entries) = fs::read_dir(OPEN_FILES_DIR) {
        metrics::gauge!("process_open_fds").set(entries.count() as f64);
    }
    metrics::gauge!("process_max_fds").set(open_files::limit().map_or(f64::INFINITY, |n| n as f64));
}

/// The resident memory of this process. `None` on other systems than Linux.
#[must_use]
pub fn read_resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    parse_resident_memory_kb(&status).map(|kb| (kb * BYTES_PER_KB) as u64)
}

fn parse_resident_memory_kb(status: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_parsed() {
        let status = "Name:\tx\nVmRSS:\t    1234 kB\nThreads: 1\n";
        assert_eq!(parse_resident_memory_kb(status), Some(1234.0));
        assert_eq!(parse_resident_memory_kb("Name: x"), None);
    }
}
