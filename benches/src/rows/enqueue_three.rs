//! C7: enqueues on a three-node cluster. Each message is durable on a majority before it is
//! answered.
//!
//! Three store nodes and the load generator share a disk and the cores. There are two connections
//! to each node, each with 16 batches in flight. A batch has 64 messages of 256 bytes. The SDK
//! sends messages to the leaders of 16 shards. Latency is measured at that load, and in an open
//! loop with 100,000 messages per second. Growth is measured with 4 and 64 shards. The peer is NATS
//! with three replicas on three servers and 256 messages in flight, with and without a sync before
//! each acknowledgement.

use std::time::Duration;

use anyhow::Result;

use crate::deployment::{BenchReport, StoreCluster};
use crate::entry::{ReportEntry, cost, rate};
use crate::measure::Throughput;
use crate::peers::nats::{self, SyncMode};
use crate::run::BenchRun;
use crate::workload::BODY_BYTES;

const SECONDS: u64 = 8;
const SHARDS: u32 = 16;
const FEW_SHARDS: u32 = 4;
const MANY_SHARDS: u32 = 64;
const OPEN_LOOP_RATE: &str = "100000";
/// Long enough for every node to become a shard leader and to create its log segments.
const WARM_UP_SECONDS: &str = "8";
const NATS_ALWAYS: &str = "NATS R3, always";
const NATS_PERIODIC: &str = "NATS R3, synced every 2 min";

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let seconds = run.scaled_seconds(SECONDS);
    let seconds_text = seconds.to_string();
    let load = ["enqueue", "--seconds", &seconds_text, "--warmup", WARM_UP_SECONDS];
    let start = |shards: u32| {
        run.print_progress(format_args!("C7: {shards} shards"));
        StoreCluster::start::<3>(run, shards)
    };
    let few_shards = start(FEW_SHARDS)?.bench(&load)?;
    let many_shards = start(MANY_SHARDS)?.bench(&load)?;
    let cluster = start(SHARDS)?;
    let closed_loop = cluster.bench(&load)?;
    let open_loop = cluster.bench(&[&load[..], &["--rate", OPEN_LOOP_RATE]].concat())?;
    drop(cluster);
    let measure_nats = |sync| -> Result<Option<Throughput>> {
        run.print_progress(format_args!("C7: NATS, {sync:?} sync"));
        let (scratch, duration) = (run.scratch_dir()?, Duration::from_secs(seconds));
        nats::measure_publishing(scratch.path(), 3, sync, BODY_BYTES, duration)
    };
    let (always, periodic) = (measure_nats(SyncMode::Always)?, measure_nats(SyncMode::Periodic)?);
    let costs =
        [&few_shards, &closed_loop, &many_shards].map(|report| 1e6 / report.number("items_per_s"));
    let mut entries = build_report_entries(&closed_loop, &open_loop, always, periodic);
    entries.push(ReportEntry::growth("C7.growth", "cost with 4 or 64 shards instead of 16", costs));
    Ok(entries)
}

fn build_report_entries(
    closed_loop: &BenchReport,
    open_loop: &BenchReport,
    nats_always: Option<Throughput>,
    nats_periodic: Option<Throughput>,
) -> Vec<ReportEntry> {
    let number = |path: &str| closed_loop.number(path);
    let (per_second, cpu) = (number("items_per_s"), number("server_cpu_us_per_item"));
    let (p50, p99) = (number("latency_ms.p50"), number("latency_ms.p99"));
    let open_p99 = open_loop.number("latency_ms.p99");
    let enqueued = "messages of 256 B enqueued, three nodes, fsynced on a majority";
    let relative = "the same, relative to the peer";
    let open = "latency of a batch at 100,000 messages per second, p99";
    vec![
        rate("C7.rate", enqueued, per_second)
            .target(100_000.0)
            .peer_throughput(NATS_ALWAYS, nats_always),
        rate("C7.times", relative, per_second)
            .peer_throughput(NATS_ALWAYS, nats_always)
            .target_times_peer(1.5),
        rate("C7.default", "the same rate", per_second)
            .peer_throughput(NATS_PERIODIC, nats_periodic),
        cost("C7.cpu", "CPU of all nodes per message", cpu, "us")
            .target(15.0)
            .peer_throughput(NATS_ALWAYS, nats_always),
        cost("C7.p99", "latency of a batch at that load, p99", p99, "ms").target(25.0),
        cost("C7.p50", "latency of a batch at that load, p50", p50, "ms"),
        cost("C7.open", open, open_p99, "ms").target(25.0),
    ]
}
