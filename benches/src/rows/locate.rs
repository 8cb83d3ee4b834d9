//! C5: look-ups of users over gRPC streams, with 32 batches of 64 users in flight.
//!
//! A store node and `switchboard bench locate` run on the same machine. The node
//! checks its leader leases for each batch. The SDK combines queued batches into one gRPC message.
//! Each user has two connected devices with keys, a device list and a push token. Growth is measured
//! with a quarter and a sixteenth of the users. The peer is Redis with a connection for each batch, on
//! which `MGET` reads 64 values, each with two sessions of 48 bytes.

use std::time::Duration;

use anyhow::Result;

use super::DEEP;
use crate::deployment::{StoreCluster, bench_users::add_keys_and_second_devices};
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::PeerOutcome;
use crate::peers::redis::{IN_MEMORY, RedisClient, RedisServer};
use crate::run::BenchRun;
use crate::workload::{mix, user};

const WARM_UP_SECONDS: u64 = 2;
const SECONDS: u64 = 5;
const USERS: u64 = 400_000;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let seconds = run.scaled_seconds(SECONDS);
    let users = run.scaled(USERS);
    let bench_locate = |users: u64| -> Result<Throughput> {
        run.print_progress(format_args!("C5: {users} users"));
        let mut arguments = DEEP.arguments("locate", run.scaled(WARM_UP_SECONDS), seconds);
        arguments.push(format!("--users={users}"));
        let cluster = StoreCluster::start::<1>(run, StoreCluster::DEFAULT_SHARDS)?;
        let runtime = tokio::runtime::Runtime::new()?;
        let _gateway =
            runtime.block_on(add_keys_and_second_devices(&cluster.addresses(), users))?;
        Ok(cluster.bench(&arguments)?.throughput())
    };
    let sizes = [bench_locate(users / 16)?, bench_locate(users / 4)?, bench_locate(users)?];
    run.print_progress("C5: Redis");
    let redis = measure_redis(run, users, Duration::from_secs(seconds));
    let redis = PeerOutcome::of_redis("MGET", redis);
    let own = sizes[2];
    let costs = sizes.map(|size| 1e6 / size.per_second);
    Ok(vec![
        load("C5.rate", DEEP.describe("look-ups, one node"), own).peer_load(&redis),
        load("C5.times", "the same, relative to the peer", own)
            .peer_load(&redis)
            .target_times_peer(2.0),
        cost("C5.cpu", "server CPU per user", own.cpu_us, "us").peer(&redis, |run| run.cpu_us),
        cost("C5.p99", "latency of a batch at that load, p99", own.p99_ms, "ms")
            .peer(&redis, |run| run.p99_ms),
        ReportEntry::growth("C5.growth", "cost with 1/16, 1/4 and all of the users", costs),
    ])
}

fn measure_redis(run: &BenchRun, keys: u64, duration: Duration) -> Result<Throughput> {
    let scratch = run.scratch_dir()?;
    let server = RedisServer::start(scratch.path(), IN_MEMORY)?;
    let mut client = server.connect()?;
    client.run_batches(keys, |client, n| client.push(&[b"SET", &user(n), &[b'v'; 2 * 48]]))?;
    let mut read = 0;
    let batch = DEEP.batch_items as u64;
    let push = |client: &mut RedisClient| {
        let users: Vec<_> = (read..read + batch).map(|n| user(mix(n) % keys)).collect();
        let mut command: Vec<&[u8]> = vec![b"MGET"];
        command.extend(users.iter().map(<[u8; 16]>::as_slice));
        read += batch;
        client.push(&command)?;
        Ok(batch)
    };
    server.measure_load(DEEP.batches, duration, push)
}
