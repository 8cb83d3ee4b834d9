//! C23: the loads of `switchboard bench values` on one node, beside one Redis with
//! `appendfsync always`. Each load gets new servers, on this machine's disk and on a [`SlowDisk`].
//! C24 has three nodes.

use std::net::SocketAddr;

use anyhow::{Result, ensure};

use super::values_redis::RESP_SETTINGS;
use crate::deployment::{StoreCluster, bench, pid_list};
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::PeerOutcome;
use crate::peers::redis::{ALONE_AND_DURABLE, DURABLE, RedisServer};
use crate::run::BenchRun;
use crate::slow_disk::SlowDisk;

const LOADS: [&str; 4] = ["visit", "login", "hot", "window"];
pub(super) const WARM_UP_SECONDS: u64 = 1;
pub(super) const SECONDS: u64 = 4;
/// Each web server has one connection, which its visitors share.
pub(super) const WEB_SERVERS: usize = 6;
pub(super) const VISITORS_PER_SERVER: usize = 32;
pub(super) const WEB_USERS: u64 = 2_000;
/// The client leaves the other cores to the servers, which have no password.
const CLIENT_SETTINGS: [(&str, &str); 2] = [("TOKIO_WORKER_THREADS", "1"), ("REDISCLI_AUTH", "")];

/// Multiples of the peer's figures.
#[derive(Clone, Copy)]
struct WebTarget {
    rate: f64,
    p99: f64,
}

struct DiskVariant {
    id: &'static str,
    description: &'static str,
    slow_disk: Option<SlowDisk>,
    target: WebTarget,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let disks = [
        DiskVariant {
            id: "slow",
            description: "slow disk",
            slow_disk: Some(SlowDisk::compile(run)?),
            target: WebTarget { rate: 1.0, p99: 2.0 },
        },
        DiskVariant {
            id: "local",
            description: "this machine's disk",
            slow_disk: None,
            target: WebTarget { rate: 0.8, p99: 2.5 },
        },
    ];
    let mut entries = Vec::new();
    for disk in &disks {
        for name in LOADS {
            entries.extend(WebLoad { run, disk, name }.compare()?);
        }
    }
    Ok(entries)
}

struct WebLoad<'a> {
    run: &'a BenchRun,
    disk: &'a DiskVariant,
    name: &'static str,
}

impl WebLoad<'_> {
    fn compare(&self) -> Result<[ReportEntry; 2]> {
        let description = format!("{}, {}", self.name, self.disk.description);
        self.run.print_progress(format_args!("C23: {description}"));
        let redis = PeerOutcome::of_redis(ALONE_AND_DURABLE, self.measure_redis());
        let own = self.measure_node()?;
        let id = format!("{}.{}", self.disk.id, self.name);
        let target = self.disk.target;
        let rate = load(&format!("C23.rate.{id}"), &description, own).peer_load(&redis);
        let p99 = cost(&format!("C23.p99.{id}"), format!("{description}, p99"), own.p99_ms, "ms");
        let p99 = p99.peer(&redis, |peer| peer.p99_ms);
        let entries = [rate.target_times_peer(target.rate), p99.target_times_peer(target.p99)];
        Ok(entries.map(|entry| entry.system("one node")))
    }

    fn disk_variables(&self) -> Vec<(&str, &str)> {
        self.disk.slow_disk.iter().map(SlowDisk::variable).collect()
    }

    fn measure_node(&self) -> Result<Throughput> {
        let mut settings = self.disk_variables();
        settings.extend_from_slice(&RESP_SETTINGS);
        let shards = StoreCluster::DEFAULT_SHARDS;
        let node = StoreCluster::start_with_settings::<1>(self.run, shards, &settings)?;
        self.measure_servers(&node.resp_addresses()?, &node.pids())
    }

    fn measure_redis(&self) -> Result<Throughput> {
        let scratch = self.run.scratch_dir()?;
        let variables = self.disk_variables();
        let redis = RedisServer::start_with_variables(scratch.path(), DURABLE, &variables)?;
        self.measure_servers(&[redis.address], &[redis.pid()])
    }

    fn measure_servers(&self, addresses: &[SocketAddr], pids: &[u32]) -> Result<Throughput> {
        if self.disk.slow_disk.is_some() {
            SlowDisk::ensure_used_by(addresses[0])?;
        }
        measure_web_load(self.run, self.name, addresses, pids)
    }
}

/// Runs the load `name` of `switchboard bench values`. The CPU time of `pids` counts.
pub(super) fn measure_web_load(
    run: &BenchRun,
    name: &str,
    addresses: &[SocketAddr],
    pids: &[u32],
) -> Result<Throughput> {
    let urls: Vec<_> = addresses.iter().map(|address| format!("redis://{address}")).collect();
    let line = format!(
        "values --load={name} --redis={} --pid={} --seconds={} --warmup={WARM_UP_SECONDS} \
         --connections={WEB_SERVERS} --in-flight={VISITORS_PER_SERVER} --users={WEB_USERS} --quiet",
        urls.join(","),
        pid_list(pids),
        run.scaled_seconds(SECONDS),
    );
    let report = bench(&line.split(' ').collect::<Vec<_>>(), &CLIENT_SETTINGS)?;
    let errors = report.number("errors");
    ensure!(errors == 0.0, "{errors} requests failed: {}", report.0["first_error"]);
    ensure!(report.number("miscounted") == 0.0, "the hot key has a wrong count");
    Ok(report.throughput())
}
