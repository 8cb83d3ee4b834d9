//! C5: look-ups of users over gRPC streams, in batches of 64.
//!
//! A store node with 16 shards and `switchboard bench locate` run on the same machine. The node
//! checks its leader leases for each batch. There are two connections, each with 16 batches in
//! flight; the SDK combines queued batches into one gRPC message. Growth is measured with 0.25 and
//! 4 times as many sessions. The peer is Redis with 50 connections, where each `MGET` reads 64
//! values of 48 bytes.

use std::time::Duration;

use anyhow::Result;

use crate::deployment::{BenchReport, StoreCluster};
use crate::entry::{ReportEntry, cost, rate};
use crate::measure::Throughput;
use crate::peers::redis::{IN_MEMORY, RedisClient, RedisServer};
use crate::run::BenchRun;
use crate::workload::{mix, user};

const SECONDS: u64 = 6;
const SHARDS: u32 = 16;
const SESSIONS: u64 = 400_000;
const BATCH_USERS: u64 = 64;
const REDIS: &str = "Redis MGET 64";
const REDIS_CONNECTIONS: usize = 50;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let (seconds, sessions) = (run.scaled_seconds(SECONDS), run.scaled(SESSIONS));
    let bench_locate = |sessions: u64| -> Result<BenchReport> {
        run.print_progress(format_args!("C5: {sessions} sessions"));
        let (sessions, seconds) = (sessions.to_string(), seconds.to_string());
        let load = ["locate", "--users", &sessions, "--seconds", &seconds, "--warmup", "2"];
        StoreCluster::start::<1>(run, SHARDS)?.bench(&load)
    };
    let reports =
        [bench_locate(sessions / 4)?, bench_locate(sessions)?, bench_locate(sessions * 4)?];
    run.print_progress("C5: Redis");
    let redis = measure_redis(run, sessions, Duration::from_secs(seconds))?;
    let costs = reports.each_ref().map(|report| 1e6 / report.number("items_per_s"));
    let report = &reports[1];
    let compared_rate = |id: &str, description: &str| {
        rate(id, description, report.number("items_per_s")).peer_throughput(REDIS, redis)
    };
    let cpu = report.number("server_cpu_us_per_item");
    let p99 = report.number("latency_ms.p99");
    Ok(vec![
        compared_rate("C5.rate", "users located by stream, batches of 64").target(1_700_000.0),
        compared_rate("C5.times", "the same, relative to the peer").target_times_peer(2.0),
        cost("C5.cpu", "server CPU per user", cpu, "us").target(0.6).peer_throughput(REDIS, redis),
        cost("C5.p99", "latency of a batch at that load, p99", p99, "ms"),
        ReportEntry::growth("C5.growth", "cost with 1/4 and 4 x the sessions", costs),
    ])
}

fn measure_redis(run: &BenchRun, keys: u64, duration: Duration) -> Result<Option<Throughput>> {
    let scratch = run.scratch_dir()?;
    let Some(server) = RedisServer::start(scratch.path(), IN_MEMORY)? else { return Ok(None) };
    let mut client = server.connect()?;
    client.run_batches(keys, |client, n| client.push(&[b"SET", &user(n), &[b'v'; 48]]))?;
    let mut read = 0;
    let push = |client: &mut RedisClient| {
        let users: Vec<_> = (read..read + BATCH_USERS).map(|n| user(mix(n) % keys)).collect();
        let mut command: Vec<&[u8]> = vec![b"MGET"];
        command.extend(users.iter().map(<[u8; 16]>::as_slice));
        read += BATCH_USERS;
        client.push(&command)?;
        Ok(BATCH_USERS)
    };
    server.measure_load(REDIS_CONNECTIONS, duration, push).map(Some)
}
