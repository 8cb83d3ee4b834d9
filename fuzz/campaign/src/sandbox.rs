//! The namespaces of a seed.
//!
//! Each seed runs as the first process of new PID, mount and network namespaces. Its network has no
//! link to the machine's network, and its files are in a tmpfs that only it sees. When this process
//! ends, for whatever reason, the kernel ends all servers and removes all links, mounts and files.

use std::io::Read as _;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail, ensure};
use switchboard_harness::ChildProcess;

use super::limits::STOP_TIMEOUT;
use super::plan::SeedPlan;
use super::results::SeedRecord;
use super::testbed::{find_libfaketime, run_tool};

const UNSHARE: &str = "unshare --net --mount --pid --fork --kill-child --mount-proc";
/// The working directory of a seed. libfaketime puts files here that are named after process ids,
/// so each PID namespace needs its own anyway.
const WORKING_DIR: &str = "/dev/shm";
/// The programs that a campaign runs, with their Debian packages.
const TOOLS: &[(&str, &str)] = &[
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("prlimit", "util-linux"),
    ("timeout", "coreutils"),
    ("losetup", "mount"),
    ("mkfs.ext4", "e2fsprogs"),
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("strace", "strace"),
    ("haproxy", "haproxy"),
    ("redis-cli", "redis-tools"),
    ("xfs_io", "xfsprogs"),
    ("vde_switch", "vde-switch"),
    ("wirefilter", "vde-wirefilter"),
];

/// Fails if this machine cannot run a campaign, and says what it lacks.
pub(super) fn check_machine() -> Result<()> {
    ensure!(cfg!(target_os = "linux"), "namespaces and loop devices need Linux");
    ensure!(rustix::process::geteuid().is_root(), "namespaces and loop devices need root");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |tool| std::env::split_paths(&path).any(|dir| dir.join(tool).is_file());
    let missing = TOOLS.iter().filter(|(tool, _)| !is_installed(tool)).map(|(_, package)| *package);
    let mut missing: Vec<&str> = missing.collect();
    missing.extend(find_libfaketime().is_err().then_some("libfaketime"));
    missing.dedup();
    ensure!(missing.is_empty(), "tools are missing: run `apt install {}`", missing.join(" "));
    for (feature, command) in [
        ("namespaces", "true"),
        ("loop devices", "losetup --find"),
        ("bridges", "ip link add lan type bridge"),
        ("tap devices", "ip tuntap add tap mode tap"),
        ("nftables", "nft add table bridge faults"),
        ("tracing of processes", "strace -o /dev/null true"),
    ] {
        let tried = run_tool(&format!("{UNSHARE} {command}"));
        tried.with_context(|| format!("this machine does not allow {feature}"))?;
    }
    Ok(())
}

/// Runs a seed in a new process with its own namespaces.
pub(super) fn run_in_sandbox(plan: &SeedPlan) -> Result<SeedRecord> {
    let mut command = Command::new("unshare");
    command.args(UNSHARE.split(' ').skip(1)).arg(std::env::current_exe()?);
    command.arg("fault-seed").arg(serde_json::to_string(plan)?);
    let mut process = ChildProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
    let (sender, lines) = std::sync::mpsc::sync_channel(1);
    process.for_each_line(move |line| drop(sender.send(line)));
    let record = lines.recv_timeout(plan.timeout());
    let record = record.map_err(|_| anyhow!("the process of the seed returned no results"))?;
    process.wait(STOP_TIMEOUT)?;
    Ok(serde_json::from_str(&record)?)
}

/// Prepares the process that [`run_in_sandbox`] has started.
pub(super) fn enter_sandbox() -> Result<()> {
    // The steps of a seed must never change the network or the mounts of the machine.
    let has_own_network = || run_tool("ip -oneline address").is_ok_and(|list| list.is_empty());
    if std::process::id() != 1 || !has_own_network() {
        bail!("this command is only for the campaign: run `switchboard-benches faults`");
    }
    run_tool(&format!("mount -t tmpfs faults {WORKING_DIR}"))?;
    std::env::set_current_dir(WORKING_DIR)?;
    // The first process of a PID namespace ignores SIGINT. Its input ends with the campaign.
    std::thread::spawn(|| {
        let _ = std::io::stdin().read(&mut [0]);
        std::process::exit(1);
    });
    Ok(())
}
