//! C8: session claims on a three-node cluster. Each claim is durable on a majority before it is
//! answered.
//!
//! Three store nodes and the load generator share a disk and the cores. Claims travel in batches,
//! as gateways send them. The peer is etcd on three nodes, with as many puts of 48 bytes in flight,
//! each attached to a lease. It gets them once as single requests, and once with a transaction for
//! each batch.
//!
//! The users have keys and a device list.

use std::time::Duration;

use anyhow::Result;

use super::{DEEP, LoadDepth, SHALLOW};
use crate::deployment::{StoreCluster, bench_users::start_with_keys};
use crate::entry::{ReportEntry, cost, load};
use crate::peers::{PeerOutcome, etcd};
use crate::run::BenchRun;

const SECONDS: u64 = 5;
/// Long enough for every node to become a shard leader and to create its log segments.
const WARM_UP_SECONDS: u64 = 8;
const CLAIMS: &str = "sessions claimed, three nodes, synced on a majority";

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let seconds = run.scaled_seconds(SECONDS);
    run.print_progress("C8: claims");
    let cluster = start_with_keys::<3>(run, StoreCluster::DEFAULT_SHARDS)?;
    let deep = DEEP.arguments("claim", run.scaled_seconds(WARM_UP_SECONDS), seconds);
    let deep = cluster.bench(&deep)?.throughput();
    let shallow = cluster.bench(&SHALLOW.arguments("claim", 1, seconds))?.throughput();
    drop(cluster);
    let measure_etcd = |setup: &str, requests, puts_per_request| {
        run.print_progress(format_args!("C8: etcd, {setup}, {requests} requests in flight"));
        let duration = Duration::from_secs(seconds);
        PeerOutcome::of_etcd(setup, etcd::measure_puts(run, requests, puts_per_request, duration))
    };
    let puts = |depth: LoadDepth| measure_etcd("single puts", depth.items(), 1);
    let transactions =
        |depth: LoadDepth| measure_etcd("transactions", depth.batches, depth.batch_items);
    let etcd = puts(DEEP);
    Ok(vec![
        load("C8.rate", DEEP.describe(CLAIMS), deep).peer_load(&etcd),
        load("C8.rate.txn", DEEP.describe(CLAIMS), deep).peer_load(&transactions(DEEP)),
        load("C8.times", "the same, relative to the peer", deep)
            .peer_load(&etcd)
            .target_times_peer(18.0),
        cost("C8.cpu", "CPU of all nodes per claim", deep.cpu_us, "us")
            .peer(&etcd, |run| run.cpu_us),
        cost("C8.p99", "latency at that load, p99", deep.p99_ms, "ms")
            .peer(&etcd, |run| run.p99_ms),
        load("C8.few", SHALLOW.describe(CLAIMS), shallow).peer_load(&puts(SHALLOW)),
        load("C8.few.txn", SHALLOW.describe(CLAIMS), shallow).peer_load(&transactions(SHALLOW)),
    ])
}
