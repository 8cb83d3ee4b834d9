//! C14: how long writes fail after a node is killed with SIGKILL. The killed node is the one that
//! leads the most shards.
//!
//! On three store nodes with default settings and 16 shards, messages are sent to one user in each
//! shard, one at a time. An outage lasts until every shard has acknowledged a message that was sent
//! after the kill. The peer is etcd on three nodes, whose leader is killed while one client writes.

use std::time::Duration;

use anyhow::Result;

use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost};
use crate::measure::percentile;
use crate::peers::{PeerOutcome, etcd};
use crate::run::BenchRun;

const KILLS: u64 = 11;
const SHARDS: u32 = 16;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let kills = run.scaled(KILLS).max(1);
    run.print_progress(format_args!("C14: {kills} kills"));
    let mut cluster = StoreCluster::start::<3>(run, SHARDS)?;
    let failovers = tokio::runtime::Runtime::new()?.block_on(cluster.measure_failovers(kills))?;
    let outages: Vec<_> = failovers.iter().map(|failover| failover.outage).collect();
    drop(cluster);
    run.print_progress("C14: etcd");
    let scratch = run.scratch_dir()?;
    let etcd = PeerOutcome::of_etcd("three nodes", etcd::measure_failover(scratch.path(), kills));
    let entry = |id: &str, description: &str, quantile: f64, target_ms: f64| {
        let ms = |outages: &Vec<Duration>| {
            percentile(&mut outages.clone(), quantile).as_secs_f64() * 1e3
        };
        cost(id, description, ms(&outages), "ms").target(target_ms).peer(&etcd, ms)
    };
    let median = format!("time until all shards accept writes after a kill, median of {kills}");
    Ok(vec![
        entry("C14.median", &median, 0.5, 800.0),
        entry("C14.worst", "the longest of these times", 1.0, 1_200.0),
    ])
}
