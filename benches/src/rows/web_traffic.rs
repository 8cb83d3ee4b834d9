//! C23: the loads of `switchboard bench values` on one node and on three, beside one Redis with
//! `appendfsync always`. Each load gets new servers, on this machine's disk and on a [`SlowDisk`].

use std::net::SocketAddr;

use anyhow::{Result, ensure};

use super::values_redis::RESP_SETTINGS;
use crate::deployment::{StoreCluster, bench, pid_list};
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::PeerOutcome;
use crate::peers::redis::{DURABLE, RedisServer};
use crate::run::BenchRun;
use crate::slow_disk::SlowDisk;

const LOADS: [&str; 4] = ["visit", "login", "hot", "window"];
const SECONDS: u64 = 4;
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
    one_node: WebTarget,
    three_nodes: WebTarget,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let disks = [
        DiskVariant {
            id: "slow",
            description: "slow disk",
            slow_disk: Some(SlowDisk::compile(run)?),
            one_node: WebTarget { rate: 1.0, p99: 2.0 },
            three_nodes: WebTarget { rate: 0.8, p99: 2.5 },
        },
        DiskVariant {
            id: "local",
            description: "this machine's disk",
            slow_disk: None,
            one_node: WebTarget { rate: 0.8, p99: 2.5 },
            three_nodes: WebTarget { rate: 0.45, p99: 4.4 },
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
    fn compare(&self) -> Result<Vec<ReportEntry>> {
        let description = format!("{}, {}", self.name, self.disk.description);
        self.run.print_progress(format_args!("C23: {description}"));
        let redis = PeerOutcome::of_redis("synced", self.measure_redis());
        let mut entries = Vec::new();
        for (suffix, system, target, figures) in [
            ("", "one node", self.disk.one_node, self.measure_cluster::<1>()?),
            (".three", "three nodes", self.disk.three_nodes, self.measure_cluster::<3>()?),
        ] {
            let id = format!("{}.{}{suffix}", self.disk.id, self.name);
            let rate = load(&format!("C23.rate.{id}"), &description, figures).peer_load(&redis);
            entries.push(rate.system(system).target_times_peer(target.rate));
            let p99 =
                cost(&format!("C23.p99.{id}"), format!("{description}, p99"), figures.p99_ms, "ms");
            let p99 = p99.peer(&redis, |peer| peer.p99_ms);
            entries.push(p99.system(system).target_times_peer(target.p99));
        }
        Ok(entries)
    }

    fn disk_variables(&self) -> Vec<(&str, &str)> {
        self.disk.slow_disk.iter().map(SlowDisk::variable).collect()
    }

    fn measure_cluster<const NODES: usize>(&self) -> Result<Throughput> {
        let mut settings = self.disk_variables();
        settings.extend_from_slice(&RESP_SETTINGS);
        let shards = StoreCluster::DEFAULT_SHARDS;
        let cluster = StoreCluster::start_with_settings::<NODES>(self.run, shards, &settings)?;
        self.measure_servers(&cluster.resp_addresses()?, &cluster.pids())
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
        let urls: Vec<_> = addresses.iter().map(|address| format!("redis://{address}")).collect();
        let line = format!(
            "values --load={} --redis={} --pid={} --seconds={} --warmup=1 --connections=6 \
             --in-flight=32 --quiet",
            self.name,
            urls.join(","),
            pid_list(pids),
            self.run.scaled_seconds(SECONDS),
        );
        let report = bench(&line.split(' ').collect::<Vec<_>>(), &CLIENT_SETTINGS)?;
        let errors = report.number("errors");
        ensure!(errors == 0.0, "{errors} requests failed: {}", report.0["first_error"]);
        ensure!(report.number("miscounted") == 0.0, "the hot key has a wrong count");
        Ok(report.throughput())
    }
}
