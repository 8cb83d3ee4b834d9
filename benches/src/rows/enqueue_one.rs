//! C6: enqueues on a single node. Each message is durable before it is answered.
//!
//! A store node and `switchboard bench enqueue` run on the same machine. First it
//! sends batches of messages of 256 bytes. The peers get as many messages in flight: Redis (`XADD`,
//! `appendfsync always`) with a connection and a pipeline for each batch, and NATS with one replica
//! and `sync_interval: always`. Then one message is sent at a time, to Switchboard and to Redis.
//! The target for its latency rests on a bare write of 4 KiB and its `fdatasync`.
//!
//! The users have keys and a device list.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{DEEP, LoadDepth, SHALLOW};
use crate::deployment::{StoreCluster, bench_users::start_with_keys};
use crate::entry::{ReportEntry, cost, load};
use crate::measure::{Throughput, percentile};
use crate::peers::PeerOutcome;
use crate::peers::nats::{self, SyncMode};
use crate::peers::redis::{DURABLE, RedisClient, RedisServer};
use crate::run::BenchRun;
use crate::workload::mix;

const WARM_UP_SECONDS: u64 = 3;
const SECONDS: u64 = 5;
/// Number of bare writes that are measured.
const WRITES: u64 = 2_000;
const BLOCK_BYTES: usize = 4096;
/// Size, in blocks, of the file that the bare writes go to.
const FILE_BLOCKS: u64 = 1024;
/// What one message at a time may take beyond a bare sync, in microseconds.
const SINGLE_OVERHEAD_US: f64 = 150.0;
const SINGLE: LoadDepth = LoadDepth { batches: 1, batch_items: 1 };
const REDIS_STREAMS: u64 = 100_000;
const ENQUEUED: &str = "messages stored, one node, synced";

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    run.print_progress("C6: bare writes");
    let write_us = measure_bare_write_us(run)?;
    run.print_progress("C6: messages");
    let seconds = run.scaled_seconds(SECONDS);
    let cluster = start_with_keys::<1>(run, StoreCluster::DEFAULT_SHARDS)?;
    let bench = |depth: LoadDepth, warm_up| {
        cluster.bench(&depth.arguments("enqueue", warm_up, seconds)).map(|run| run.throughput())
    };
    let deep = bench(DEEP, run.scaled_seconds(WARM_UP_SECONDS))?;
    let shallow = bench(SHALLOW, 1)?;
    let single = bench(SINGLE, 1)?;
    drop(cluster);
    let duration = Duration::from_secs(seconds);
    run.print_progress("C6: Redis");
    let [redis, shallow_redis, single_redis] = [DEEP, SHALLOW, SINGLE]
        .map(|depth| PeerOutcome::of_redis("XADD, synced", measure_redis(run, depth, duration)));
    run.print_progress("C6: NATS");
    let [nats, shallow_nats] = [DEEP, SHALLOW].map(|depth| {
        let figures = nats::measure_publishing(run, 1, SyncMode::Always, depth.items(), duration);
        PeerOutcome::new("NATS R1, synced", figures)
    });
    Ok(vec![
        load("C6.rate", DEEP.describe(ENQUEUED), deep).peer_load(&redis).target_times_peer(2.5),
        load("C6.nats", DEEP.describe(ENQUEUED), deep).peer_load(&nats),
        cost("C6.cpu", "server CPU per message", deep.cpu_us, "us").peer(&redis, |run| run.cpu_us),
        cost("C6.p99", "latency of a batch at that load, p99", deep.p99_ms, "ms")
            .peer(&redis, |run| run.p99_ms),
        load("C6.few", SHALLOW.describe(ENQUEUED), shallow)
            .peer_load(&shallow_redis)
            .target_times_peer(1.7),
        load("C6.few.nats", SHALLOW.describe(ENQUEUED), shallow).peer_load(&shallow_nats),
        load("C6.one", SINGLE.describe(ENQUEUED), single)
            .peer_load(&single_redis)
            .target_times_peer(0.9),
        cost("C6.single", "latency of one message at a time, p50", single.p50_ms * 1e3, "us")
            .baseline("bare write and sync of 4 KiB", write_us)
            .target((write_us + SINGLE_OVERHEAD_US).round()),
    ])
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

fn measure_redis(run: &BenchRun, depth: LoadDepth, duration: Duration) -> Result<Throughput> {
    let scratch = run.scratch_dir()?;
    let server = RedisServer::start(scratch.path(), DURABLE)?;
    let mut sent = 0;
    let batch = depth.batch_items as u64;
    let push = |client: &mut RedisClient| {
        for n in sent..sent + batch {
            client.push_message(mix(n) % REDIS_STREAMS)?;
        }
        sent += batch;
        Ok(batch)
    };
    server.measure_load(depth.batches, duration, push)
}
