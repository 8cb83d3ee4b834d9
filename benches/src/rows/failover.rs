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
pub(super) const SHARDS: u32 = 16;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let outages = measure_outages(run, &mut StoreCluster::start::<3>(run, SHARDS)?)?;
    run.print_progress("C14: etcd");
    let scratch = run.scratch_dir()?;
    let etcd_outages = etcd::measure_failover(scratch.path(), outages.len() as u64);
    let etcd = PeerOutcome::of_etcd("three nodes", etcd_outages);
    let add_peer = |(entry, quantile): (ReportEntry, f64)| {
        entry.peer(&etcd, |outages| percentile_ms(outages, quantile))
    };
    Ok(describe_outages("C14", &outages).map(add_peer).into())
}

pub(super) fn measure_outages(run: &BenchRun, cluster: &mut StoreCluster) -> Result<Vec<Duration>> {
    let kills = run.scaled(KILLS).max(1);
    run.print_progress(format_args!("C14: {kills} kills"));
    let failovers = tokio::runtime::Runtime::new()?.block_on(cluster.measure_failovers(kills))?;
    Ok(failovers.iter().map(|failover| failover.outage).collect())
}

/// The entries for the median and for the longest outage, each with its quantile.
pub(super) fn describe_outages(row: &str, outages: &[Duration]) -> [(ReportEntry, f64); 2] {
    let describe = |name: &str, description: &str, quantile: f64, target_ms: f64| {
        let ms = percentile_ms(outages, quantile);
        (cost(&format!("{row}.{name}"), description, ms, "ms").target(target_ms), quantile)
    };
    let kills = outages.len();
    let median = format!("time until all shards accept writes after a kill, median of {kills}");
    [
        describe("median", &median, 0.5, 800.0),
        describe("worst", "the longest of these times", 1.0, 1_200.0),
    ]
}

fn percentile_ms(outages: &[Duration], quantile: f64) -> f64 {
    percentile(&mut outages.to_vec(), quantile).as_secs_f64() * 1e3
}
