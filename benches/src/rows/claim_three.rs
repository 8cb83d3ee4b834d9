//! C8: session claims on a three-node cluster. Each claim is durable on a majority before it is
//! answered.
//!
//! Three store nodes and the load generator share a disk and the cores. There are two connections,
//! each with 32 batches of 64 claims in flight. Gateways also send claims in batches. The peer is
//! etcd on three nodes, with 256 puts of 48 bytes in flight on 8 connections. Each put is attached
//! to a lease.

use std::time::Duration;

use anyhow::Result;

use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost, rate};
use crate::peers::etcd;
use crate::run::BenchRun;

const SECONDS: u64 = 8;
const SHARDS: u32 = 16;
const ETCD: &str = "etcd, three nodes";

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let seconds = run.scaled_seconds(SECONDS);
    run.print_progress("C8: claims");
    let claim = ["claim", "--seconds", &seconds.to_string(), "--warmup", "8", "--in-flight", "32"];
    let claims = StoreCluster::start::<3>(run, SHARDS)?.bench(&claim)?;
    run.print_progress("C8: etcd");
    let scratch = run.scratch_dir()?;
    let etcd = etcd::measure_puts(scratch.path(), Duration::from_secs(seconds))?;
    let compared_rate = |id: &str, description: &str| {
        rate(id, description, claims.number("items_per_s")).peer_throughput(ETCD, etcd)
    };
    let cpu = claims.number("server_cpu_us_per_item");
    let p99 = claims.number("latency_ms.p99");
    Ok(vec![
        compared_rate("C8.rate", "claims, three nodes, fsynced on a majority").target(80_000.0),
        compared_rate("C8.times", "the same, relative to the peer").target_times_peer(25.0),
        cost("C8.cpu", "CPU of all nodes per claim", cpu, "us")
            .target(11.0)
            .peer_throughput(ETCD, etcd),
        cost("C8.p99", "latency of a batch at that load, p99", p99, "ms"),
    ])
}
