//! Metrics of the process itself, with the names that Prometheus client libraries use.
//!
//! The metrics are read from `/proc/self`. Systems without `/proc/self` do not have them.

use std::fs;

use crate::open_files;

/// The unit of CPU times in `/proc/self/stat` (`USER_HZ`). It is 100 on all of Rust's tier 1
/// architectures.
const CPU_TICKS_PER_SECOND: f64 = 100.0;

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
    let ticks = parse_cpu_ticks(&fs::read_to_string("/proc/self/stat").ok()?)?;
    Some(format!(
        "# HELP process_cpu_seconds_total User and system CPU time spent.\n\
         # TYPE process_cpu_seconds_total counter\n\
         process_cpu_seconds_total {}\n",
        ticks / CPU_TICKS_PER_SECOND
    ))
}

/// Updates the gauges.
pub(super) fn update() {
    let status = fs::read_to_string("/proc/self/status").ok();
    if let Some(kb) = status.as_deref().and_then(parse_resident_memory_kb) {
        metrics::gauge!("process_resident_memory_bytes").set(kb * BYTES_PER_KB);
    }
    if let Ok(entries) = fs::read_dir("/proc/self/fd") {
        metrics::gauge!("process_open_fds").set(entries.count() as f64);
    }
    metrics::gauge!("process_max_fds").set(open_files::limit().map_or(f64::INFINITY, |n| n as f64));
}

fn parse_resident_memory_kb(status: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns the sum of the fields `utime` (14) and `stime` (15). Fields are counted from the end of
/// the command name (2), which may contain spaces.
fn parse_cpu_ticks(stat: &str) -> Option<f64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let status = "Name:\tx\nVmRSS:\t    1234 kB\nThreads: 1\n";
        assert_eq!(parse_resident_memory_kb(status), Some(1234.0));
        assert_eq!(parse_resident_memory_kb("Name: x"), None);
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 30 12 0 0 20 0 4 0 100 1 1";
        assert_eq!(parse_cpu_ticks(stat), Some(42.0));
        assert_eq!(parse_cpu_ticks("nothing"), None);
    }
}
