//! Devices read their backlogs through the `Directory`, and acknowledge each message alone.
//!
//! 10,000 messages of 256 bytes wait, either for one device or for 100 devices with 100 each. One
//! device reads at a time, with 50 acknowledgements in flight. The figure is the CPU time for a
//! message: of this process with an embedded store, and of the nodes otherwise. The two depths take
//! turns, and each figure is the median of five runs.

use std::time::{Instant, SystemTime};

use anyhow::{Context, Result};
use futures::future::try_join_all;
use switchboard_engine::directory::{Gateway, SYSTEM_USER};
use switchboard_engine::{Directory, Options, Store};
use switchboard_sdk::{Client, ClientOptions};
use tokio::runtime::Runtime;

use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost};
use crate::measure::Throughput;
use crate::run::BenchRun;
use crate::workload::BODY_BYTES;

const MESSAGES: u64 = 10_000;
const SHORT_BACKLOG: u64 = 100;
const ACKS_IN_FLIGHT: u64 = 50;
const RUNS: u64 = 5;
/// The target for the long backlog, as a multiple of the cost in short ones.
const TIMES_SHORT: f64 = 2.0;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let runtime = Runtime::new()?;
    let scratch = run.scratch_dir()?;
    let embedded = Directory::from(Store::open(scratch.path(), Options::default())?);
    let pids = [std::process::id()];
    let mut entries = vec![compare_depths(run, &runtime, "embedded", &embedded, &pids)?];
    drop(embedded);
    let one = StoreCluster::start::<1>(run, StoreCluster::DEFAULT_SHARDS)?;
    entries.push(compare_in_cluster(run, &runtime, "one", &one)?);
    drop(one);
    let three = StoreCluster::start::<3>(run, StoreCluster::DEFAULT_SHARDS)?;
    entries.push(compare_in_cluster(run, &runtime, "three", &three)?);
    Ok(entries)
}

fn compare_in_cluster(
    run: &BenchRun,
    runtime: &Runtime,
    name: &str,
    cluster: &StoreCluster,
) -> Result<ReportEntry> {
    let addresses: Vec<String> = cluster.addresses().split(',').map(str::to_owned).collect();
    let connect =
        async { Client::connect(&addresses, ClientOptions::default()).map(Directory::from) };
    let directory = runtime.block_on(connect)?;
    compare_depths(run, runtime, name, &directory, &cluster.pids())
}

fn compare_depths(
    run: &BenchRun,
    runtime: &Runtime,
    name: &str,
    directory: &Directory,
    pids: &[u32],
) -> Result<ReportEntry> {
    run.print_progress(format_args!("C9acks: {name}"));
    let gateway = runtime.block_on(directory.gateway("backlog"))?;
    let measure_depth = |round: u64, depth: u64| {
        let users = Vec::from_iter((0..MESSAGES / depth).map(|n| format!("{round}-{depth}-{n}")));
        for user in &users {
            runtime.block_on(fill_mailbox(directory, user, depth))?;
        }
        Throughput::measure(pids, |latencies| {
            for user in &users {
                let started = Instant::now();
                runtime.block_on(drain_mailbox(&gateway, user, depth))?;
                latencies.push(started.elapsed());
            }
            Ok(MESSAGES)
        })
    };
    let mut long_runs = Vec::new();
    let mut short_runs = Vec::new();
    for round in 0..run.scaled(RUNS).max(1) {
        long_runs.push(measure_depth(round, MESSAGES)?);
        short_runs.push(measure_depth(round, SHORT_BACKLOG)?);
    }
    let long_us = Throughput::median_of(&long_runs).cpu_us;
    let short_us = Throughput::median_of(&short_runs).cpu_us;
    let place = if name == "embedded" { name.to_owned() } else { format!("cluster of {name}") };
    let description = format!("CPU per message of one backlog of 10,000, {place}");
    let entry = cost(&format!("C9acks.{name}"), description, long_us, "us");
    Ok(entry.baseline("100 backlogs of 100", short_us).target((TIMES_SHORT * short_us).floor()))
}

async fn fill_mailbox(directory: &Directory, user: &str, messages: u64) -> Result<()> {
    let send = |id: u64| directory.send((SYSTEM_USER, 1), id.into(), user, [b'x'; BODY_BYTES]);
    try_join_all((0..messages).map(send)).await?;
    Ok(())
}

async fn drain_mailbox(gateway: &Gateway, user: &str, messages: u64) -> Result<()> {
    let connection = gateway.connect((user, 1), SystemTime::now()).await?;
    for _ in 0..messages / ACKS_IN_FLIGHT {
        let mut received = Vec::new();
        for _ in 0..ACKS_IN_FLIGHT {
            received.push(connection.next().await?.context("the connection has ended")?);
        }
        try_join_all(received.iter().map(|message| connection.ack(message))).await?;
    }
    Ok(connection.close().await?)
}
