//! C20lib: what session libraries send beside `SET`, by 50 clients of `redis-benchmark`: `HSET` of one
//! field of a random hash, and a script that frees a random lock. About 1 in 20 locks is free already.

use std::net::SocketAddr;

use anyhow::Result;

use super::values_redis::{RESP_SETTINGS, run_benchmark};
use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, load};
use crate::measure::Throughput;
use crate::peers::PeerOutcome;
use crate::peers::redis::{DURABLE, RedisClient, RedisServer};
use crate::peers::value_store::VALUE;
use crate::run::BenchRun;

const REQUESTS: u64 = 50_000;
const UNLOCK: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end";
/// The id and the description of each load.
const LOADS: [(&str, &str); 2] = [("hset", "HSET"), ("unlock", "a script that frees a lock")];

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let one = measure_cluster::<1>(run)?;
    let three = measure_cluster::<3>(run)?;
    let redis = PeerOutcome::of_redis("synced", measure_redis(run));
    let mut entries = Vec::new();
    for (index, (id, description)) in LOADS.into_iter().enumerate() {
        for (suffix, system, figures) in [("", "one node", one), (".three", "three nodes", three)] {
            let entry = load(
                &format!("C20lib.{id}{suffix}"),
                format!("{description}, 50 clients"),
                figures[index],
            );
            let mut entry = entry.system(system).peer(&redis, |it| it[index].per_second);
            entry.peer_load = redis.figures.as_ref().ok().map(|it| it[index]);
            entries.push(entry);
        }
    }
    Ok(entries)
}

fn measure_cluster<const NODES: usize>(run: &BenchRun) -> Result<[Throughput; 2]> {
    run.print_progress(format_args!("C20lib: {NODES} nodes"));
    let cluster = StoreCluster::start_with_settings::<NODES>(
        run,
        StoreCluster::DEFAULT_SHARDS,
        &RESP_SETTINGS,
    )?;
    measure_server(run, cluster.resp_addresses()?[0], &cluster.pids())
}

fn measure_redis(run: &BenchRun) -> Result<[Throughput; 2]> {
    let scratch = run.scratch_dir()?;
    let redis = RedisServer::start(scratch.path(), DURABLE)?;
    measure_server(run, redis.address, &[redis.pid()])
}

fn measure_server(run: &BenchRun, address: SocketAddr, pids: &[u32]) -> Result<[Throughput; 2]> {
    let requests = run.scaled(REQUESTS);
    let locks = run.scaled(10 * REQUESTS);
    RedisClient::connect(address)?.run_batches(locks, |client, number| {
        client.push(&[b"SET", format!("lock:{number:012}").as_bytes(), b"owner"])
    })?;
    let range = locks.to_string();
    let value = "v".repeat(VALUE.len());
    let measure = |command: &[&str]| {
        run_benchmark(address, pids, requests, [&["-c", "50", "-r", &range], command].concat())
    };
    Ok([
        measure(&["HSET", "session:__rand_int__", "data", &value])?,
        measure(&["EVAL", UNLOCK, "1", "lock:__rand_int__", "owner"])?,
    ])
}
