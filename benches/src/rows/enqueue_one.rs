//! C6: enqueues on a single node. Each message is durable before it is answered.
//!
//! A store node with 16 shards and `switchboard bench enqueue` run on the same machine. First there
//! are two connections, each with 16 batches in flight. A batch has 64 messages of 256 bytes. Then
//! one message is sent at a time, and its latency is compared with a bare write of 4 KiB and its
//! `fdatasync`. The peers are Redis (`XADD`, `appendfsync always`, 16 connections with 16 commands
//! in flight each) and NATS with one replica and `sync_interval: always`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::deployment::{BenchReport, StoreCluster};
use crate::entry::{ReportEntry, cost, rate};
use crate::measure::{Throughput, percentile};
use crate::peers::nats::{self, SyncMode};
use crate::peers::redis::{DURABLE, RedisClient, RedisServer};
use crate::run::BenchRun;
use crate::workload::{BODY_BYTES, mix};

const SECONDS: u64 = 8;
const SHARDS: u32 = 16;
/// Number of bare writes that are measured.
const WRITES: u64 = 2_000;
const BLOCK_BYTES: usize = 4096;
/// Size, in blocks, of the file that the bare writes go to.
const FILE_BLOCKS: u64 = 1024;
const REDIS: &str = "Redis XADD, always";
const REDIS_CONNECTIONS: usize = 16;
const REDIS_IN_FLIGHT: u64 = 16;
const REDIS_STREAMS: u64 = 100_000;
const NATS: &str = "NATS R1, always";

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    run.print_progress("C6: bare writes");
    let write_us = measure_bare_write_us(run)?;
    run.print_progress("C6: messages");
    let seconds = run.scaled_seconds(SECONDS);
    let (streamed, single) = bench_enqueue(run, seconds)?;
    let duration = Duration::from_secs(seconds);
    run.print_progress("C6: Redis");
    let redis = measure_redis(run, duration)?;
    run.print_progress("C6: NATS");
    let scratch = run.scratch_dir()?;
    let nats = nats::measure_publishing(scratch.path(), 1, SyncMode::Always, BODY_BYTES, duration)?;
    let (per_second, cpu) =
        (streamed.number("items_per_s"), streamed.number("server_cpu_us_per_item"));
    let (p99, single_us) =
        (streamed.number("latency_ms.p99"), single.number("latency_ms.p50") * 1e3);
    let enqueued = "messages of 256 B enqueued by stream, one node, fsynced";
    Ok(vec![
        rate("C6.rate", enqueued, per_second).peer_throughput(REDIS, redis).target_times_peer(2.5),
        cost("C6.cpu", "server CPU per message", cpu, "us")
            .target(4.0)
            .peer_throughput(REDIS, redis),
        rate("C6.nats", "the same rate", per_second).peer_throughput(NATS, nats),
        cost("C6.p99", "latency of a batch at that load, p99", p99, "ms"),
        cost("C6.single", "latency of one message at a time, p50", single_us, "us")
            .target((1.5 * write_us).round())
            .limit(&format!("1.5 x a write of 4 KiB and its fdatasync, {write_us:.0} us")),
    ])
}

/// Runs the benchmark twice: with many messages in flight, and then with a single one.
fn bench_enqueue(run: &BenchRun, seconds: u64) -> Result<(BenchReport, BenchReport)> {
    let cluster = StoreCluster::start::<1>(run, SHARDS)?;
    let seconds = seconds.to_string();
    let enqueue = ["enqueue", "--warmup", "3", "--seconds", &seconds];
    let streamed = cluster.bench(&enqueue)?;
    let one_at_a_time = ["--connections", "1", "--in-flight", "1", "--batch", "1"];
    let single = cluster.bench(&[&enqueue[..], &one_at_a_time].concat())?;
    Ok((streamed, single))
}

/// The median time of writing 4 KiB to a file of constant size and syncing it, in microseconds.
fn measure_bare_write_us(run: &BenchRun) -> Result<f64> {
    let scratch = run.scratch_dir()?;
    let file = File::create(scratch.path().join("writes"))?;
    let block = [b'x'; BLOCK_BYTES];
    let write = |n: u64| file.write_all_at(&block, n % FILE_BLOCKS * BLOCK_BYTES as u64);
    (0..FILE_BLOCKS).try_for_each(write)?;
    file.sync_all()?;
    let mut samples = Vec::new();
    for n in 0..WRITES {
        let started = Instant::now();
        write(n)?;
        file.sync_data()?;
        samples.push(started.elapsed());
    }
    Ok(percentile(&mut samples, 0.5).as_secs_f64() * 1e6)
}

fn measure_redis(run: &BenchRun, duration: Duration) -> Result<Option<Throughput>> {
    let scratch = run.scratch_dir()?;
    let Some(server) = RedisServer::start(scratch.path(), DURABLE)? else { return Ok(None) };
    let mut sent = 0;
    let push = |client: &mut RedisClient| {
        for n in sent..sent + REDIS_IN_FLIGHT {
            client.push_message(mix(n) % REDIS_STREAMS)?;
        }
        sent += REDIS_IN_FLIGHT;
        Ok(REDIS_IN_FLIGHT)
    };
    server.measure_load(REDIS_CONNECTIONS, duration, push).map(Some)
}
