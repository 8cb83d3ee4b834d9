//! C7: enqueues on a three-node cluster. Each message is durable on a majority before it is
//! answered.
//!
//! Three store nodes and the load generator share a disk and the cores. The SDK sends batches of
//! messages of 256 bytes to the leaders of their shards. Latency is also measured in an open loop, at
//! two thirds of the highest rate. Growth is measured with 4, 16 and 64 shards. The peer is NATS with
//! three replicas on three servers and as many messages in flight, with and without a sync before
//! each acknowledgement.
//!
//! The users have keys and a device list.

use std::time::Duration;

use anyhow::Result;

use super::{DEEP, LoadDepth, SHALLOW};
use crate::deployment::{StoreCluster, bench_users::start_with_keys};
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::PeerOutcome;
use crate::peers::nats::{self, SyncMode};
use crate::run::BenchRun;

const SECONDS: u64 = 6;
const GROWING_SHARDS: [u32; 3] = [4, 16, 64];
/// Long enough for every node to become a shard leader and to create its log segments.
const WARM_UP_SECONDS: u64 = 8;
const ENQUEUED: &str = "messages stored, three nodes, synced on a majority";

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let seconds = run.scaled_seconds(SECONDS);
    let start_and_load = |shards: u32| -> Result<(StoreCluster, Throughput)> {
        run.print_progress(format_args!("C7: {shards} shards"));
        let cluster = start_with_keys::<3>(run, shards)?;
        let arguments = DEEP.arguments("enqueue", run.scaled_seconds(WARM_UP_SECONDS), seconds);
        let figures = cluster.bench(&arguments)?.throughput();
        Ok((cluster, figures))
    };
    let mut costs = [0.0; 3];
    for (cost, shards) in costs.iter_mut().zip(GROWING_SHARDS) {
        *cost = 1e6 / start_and_load(shards)?.1.per_second;
    }
    let (cluster, deep) = start_and_load(StoreCluster::DEFAULT_SHARDS)?;
    let mut open_loop = DEEP.arguments("enqueue", 1, seconds);
    let open_rate = (deep.per_second * 2.0 / 3.0).ceil();
    open_loop.push(format!("--rate={open_rate}"));
    let open_loop = cluster.bench(&open_loop)?.throughput();
    let shallow = cluster.bench(&SHALLOW.arguments("enqueue", 1, seconds))?.throughput();
    drop(cluster);
    let measure_nats = |name, sync, depth: LoadDepth| {
        run.print_progress(format_args!("C7: {}", depth.describe(name)));
        let duration = Duration::from_secs(seconds);
        PeerOutcome::new(name, nats::measure_publishing(run, 3, sync, depth.items(), duration))
    };
    let synced = |depth| measure_nats("NATS R3, synced", SyncMode::Always, depth);
    let nats = synced(DEEP);
    let unsynced =
        measure_nats("NATS R3, not durable: synced every 2 min", SyncMode::Periodic, DEEP);
    let compared = |id: &str, description: &str, unit: &str, figure: fn(&Throughput) -> f64| {
        cost(id, description, figure(&deep), unit).peer(&nats, figure)
    };
    let open = format!("latency of a batch at {open_rate} messages per second, p99");
    Ok(vec![
        load("C7.rate", DEEP.describe(ENQUEUED), deep).peer_load(&nats),
        load("C7.default", DEEP.describe(ENQUEUED), deep).peer_load(&unsynced),
        load("C7.times", "the same, relative to the peer", deep)
            .peer_load(&nats)
            .target_times_peer(4.0),
        compared("C7.cpu", "CPU of all nodes per message", "us", |run| run.cpu_us),
        compared("C7.p99", "latency at that load, p99", "ms", |run| run.p99_ms),
        compared("C7.p50", "latency at that load, p50", "ms", |run| run.p50_ms),
        load("C7.few", SHALLOW.describe(ENQUEUED), shallow)
            .peer_load(&synced(SHALLOW))
            .target_times_peer(2.5),
        load("C7.paced", format!("{ENQUEUED}, two thirds of the highest rate"), open_loop),
        cost("C7.open", open, open_loop.p99_ms, "ms").target(25.0),
        ReportEntry::growth("C7.growth", "cost with 4 or 64 shards instead of 16", costs),
    ])
}
