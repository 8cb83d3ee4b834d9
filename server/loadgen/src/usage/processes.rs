//! CPU time and memory of processes. Linux has them in `/proc`. Other systems are asked with `ps`.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::process::Command;
use std::time::Duration;

use serde::Serialize;

/// The state of a listening socket in `/proc/net/tcp`.
const SOCKET_STATE_LISTEN: &str = "0A";

/// A sample of a process's CPU time and memory.
#[derive(Debug, Clone)]
pub struct ProcessUsage {
    /// The process id.
    pub pid: u32,
    /// The name of its program.
    pub name: String,
    /// User and system time, with a resolution of 10 ms.
    pub cpu: Duration,
    /// Resident memory.
    pub rss_bytes: u64,
}

/// A process's resource usage between two samples. Field names are JSON keys.
#[derive(Debug, Clone, Serialize)]
pub struct UsageDelta {
    /// The process id.
    pub pid: u32,
    /// The name of its program.
    pub name: String,
    /// User and system CPU time between the two samples.
    pub cpu_seconds: f64,
    /// Resident memory in the first sample.
    pub rss_bytes_before: u64,
    /// Resident memory in the second sample.
    pub rss_bytes: u64,
}

/// The usage of a process; `None` if it does not exist.
pub fn usage(pid: u32) -> Option<ProcessUsage> {
    if cfg!(target_os = "linux") { usage_from_proc(pid) } else { usage_from_ps(pid) }
}

fn usage_from_ps(pid: u32) -> Option<ProcessUsage> {
    let columns = ["-o", "rss=", "-o", "time=", "-o", "ucomm="];
    let output = Command::new("ps").args(columns).args(["-p", &pid.to_string()]).output().ok()?;
    parse_ps_line(pid, &String::from_utf8_lossy(&output.stdout))
}

/// Parses resident KiB, CPU time and name. macOS writes the time as `minutes:seconds.hundredths`.
fn parse_ps_line(pid: u32, line: &str) -> Option<ProcessUsage> {
    let (kib, rest) = line.trim().split_once(' ')?;
    let (time, name) = rest.trim_start().split_once(' ')?;
    let add_part = |sum: f64, part: &str| Some(sum * 60.0 + part.parse::<f64>().ok()?);
    let cpu = Duration::try_from_secs_f64(time.split(':').try_fold(0.0, add_part)?).ok()?;
    let rss_bytes = kib.parse::<u64>().ok()?.checked_mul(1024)?;
    Some(ProcessUsage { pid, name: name.trim_start().to_owned(), cpu, rss_bytes })
}

fn usage_from_proc(pid: u32) -> Option<ProcessUsage> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim().to_owned();
    let ticks = parse_cpu_ticks(&stat)? as f64;
    let cpu = Duration::from_secs_f64(ticks / rustix::param::clock_ticks_per_second() as f64);
    Some(ProcessUsage { pid, name, cpu, rss_bytes: rss_bytes(&status)? })
}

/// Samples the usage of each process in `pids`, skipping those that do not exist.
pub fn usages(pids: &[u32]) -> Vec<ProcessUsage> {
    pids.iter().filter_map(|pid| usage(*pid)).collect()
}

/// Computes the change in usage of each process that is in both `before` and `after`.
pub fn deltas(before: &[ProcessUsage], after: &[ProcessUsage]) -> Vec<UsageDelta> {
    let delta = |before: &ProcessUsage| {
        let after = after.iter().find(|after| after.pid == before.pid)?;
        Some(UsageDelta {
            pid: before.pid,
            name: before.name.clone(),
            cpu_seconds: after.cpu.saturating_sub(before.cpu).as_secs_f64(),
            rss_bytes_before: before.rss_bytes,
            rss_bytes: after.rss_bytes,
        })
    };
    before.iter().filter_map(delta).collect()
}

/// Returns the pids of other local processes that listen on the ports of these `host:port`
/// addresses. Processes of other users are found only if this process runs as root. Finds
/// none on other systems than Linux.
pub fn listening_on(addresses: &[String]) -> Vec<u32> {
    let ports: BTreeSet<u16> =
        addresses.iter().filter_map(|address| address.rsplit_once(':')?.1.parse().ok()).collect();
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let inodes: HashSet<String> =
        tables.iter().flatten().flat_map(|table| find_listening_inodes(table, &ports)).collect();
    let Ok(processes) = fs::read_dir("/proc") else { return Vec::new() };
    let mut pids: Vec<u32> = processes
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| *pid != std::process::id() && has_socket(*pid, &inodes))
        .collect();
    pids.sort_unstable();
    pids
}

/// The inodes of sockets that listen on one of the ports.
fn find_listening_inodes(table: &str, ports: &BTreeSet<u16>) -> Vec<String> {
    let inode = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (_, port) = fields.get(1)?.rsplit_once(':')?;
        let port = u16::from_str_radix(port, 16).ok()?;
        let is_match = *fields.get(3)? == SOCKET_STATE_LISTEN && ports.contains(&port);
        if is_match { Some((*fields.get(9)?).to_owned()) } else { None }
    };
    table.lines().filter_map(inode).collect()
}

/// Whether a process has one of these sockets open.
fn has_socket(pid: u32, inodes: &HashSet<String>) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files.flatten().filter_map(|file| fs::read_link(file.path()).ok()).any(|target| {
        let inode = target.to_str().and_then(|target| {
            target.strip_prefix("socket:[").and_then(|rest| rest.strip_suffix(']'))
        });
        inode.is_some_and(|inode| inodes.contains(inode))
    })
}

/// Returns user plus system CPU time from fields 14 and 15 of `/proc/PID/stat`. Parsing starts
/// after the process name, which may contain spaces.
fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

fn rss_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_ps_is_parsed() {
        let usage = parse_ps_line(7, "  2048 125:03.25 my server   \n").unwrap();
        assert_eq!((usage.name.as_str(), usage.rss_bytes), ("my server", 2 << 20));
        assert_eq!(usage.cpu, Duration::from_millis(7_503_250));
        assert!(parse_ps_line(7, "").is_none(), "the process does not exist");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_process_is_found_by_a_port_that_it_listens_on() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let table = fs::read_to_string("/proc/net/tcp").unwrap();
        let inodes: HashSet<String> =
            find_listening_inodes(&table, &BTreeSet::from([address.port()])).into_iter().collect();
        assert_eq!(inodes.len(), 1);
        assert!(has_socket(std::process::id(), &inodes));
        // The load generator itself is not a server.
        assert!(!listening_on(&[address.to_string()]).contains(&std::process::id()));
    }

    #[test]
    fn a_delta_is_the_difference_of_two_moments() {
        let before = usage(std::process::id()).unwrap();
        let mut after = before.clone();
        after.cpu += Duration::from_millis(1500);
        let deltas = deltas(&[before], &[after]);
        assert_eq!(deltas.len(), 1);
        assert!((deltas[0].cpu_seconds - 1.5).abs() < 1e-9);
        assert!(deltas[0].rss_bytes > 0);
    }
}
