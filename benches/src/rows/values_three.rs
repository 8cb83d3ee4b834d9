//! C21: values on a three-node cluster, with one put or get in each gRPC call.
//!
//! Three store nodes and the callers share a disk and the cores. There are 100,000 keys with 48 bytes
//! each. A put has an expiry and a request id, and is durable on a majority before it is answered. The
//! peer is etcd on three nodes, with the same keys and as many calls in flight; its puts are attached to
//! leases. Gets are linearizable: Switchboard relies on the leader's lease, and etcd asks a majority.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchboard_api::v1::{ValueRef, ValueWrite};
use switchboard_sdk::{Client, ClientOptions};

use crate::callers::call_from_tasks;
use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::etcd::{self, KEYS, VALUE_BYTES, key_of};
use crate::peers::{PeerOutcome, value_store::TTL};
use crate::run::BenchRun;

const SECONDS: u64 = 5;
/// Long enough for every node to become a shard leader and to create its log segments.
const WARM_UP_SECONDS: u64 = 8;
const CALLERS: usize = 256;
const FILL_BATCH: u64 = 1_000;
const READY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let duration = Duration::from_secs(run.scaled_seconds(SECONDS));
    let (puts, gets) = measure_cluster(run, duration)?;
    run.print_progress("C21: etcd");
    let loads = [
        ("put", 6.0, puts, etcd::measure_puts(run, CALLERS, 1, duration)),
        ("get", 10.0, gets, etcd::measure_gets(run, CALLERS, duration)),
    ];
    let mut entries = Vec::new();
    for (call, times_peer, own, etcd) in loads {
        let id = format!("C21.{call}");
        let etcd = PeerOutcome::of_etcd("three nodes", etcd);
        let rate = load(&id, format!("{call}s, three nodes, {CALLERS} calls in flight"), own);
        let cpu =
            cost(&format!("{id}.cpu"), format!("CPU of all nodes per {call}"), own.cpu_us, "us");
        entries.push(rate.peer_load(&etcd).target_times_peer(times_peer));
        entries.push(cpu.peer(&etcd, |run| run.cpu_us));
    }
    Ok(entries)
}

fn measure_cluster(run: &BenchRun, duration: Duration) -> Result<(Throughput, Throughput)> {
    let cluster = StoreCluster::start::<3>(run, StoreCluster::DEFAULT_SHARDS)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let callers = vec![runtime.block_on(connect_and_fill(&cluster))?; CALLERS];
    let put_for = |duration| runtime.block_on(call_from_tasks(callers.clone(), duration, put));
    let get_for = |duration| runtime.block_on(call_from_tasks(callers.clone(), duration, get));
    let measure = |call_for: &dyn Fn(Duration) -> Result<Vec<Duration>>, warm_up| {
        call_for(warm_up)?;
        Throughput::measure(&cluster.pids(), |latencies| {
            *latencies = call_for(duration)?;
            Ok(latencies.len() as u64)
        })
    };
    let warm_up = Duration::from_secs(run.scaled_seconds(WARM_UP_SECONDS));
    Ok((measure(&put_for, warm_up)?, measure(&get_for, duration / 4)?))
}

async fn connect_and_fill(cluster: &StoreCluster) -> Result<Client> {
    let addresses: Vec<String> = cluster.addresses().split(',').map(str::to_owned).collect();
    let client = Client::connect(&addresses, ClientOptions::default())?;
    client.ready(READY_TIMEOUT).await?;
    for first in (0..KEYS).step_by(FILL_BATCH as usize) {
        let puts = (first..first + FILL_BATCH).map(build_put).collect();
        let refusal = client.write_values(puts).await?.iter().find_map(|it| it.refusal());
        ensure!(refusal.is_none(), "a put was refused: {refusal:?}");
    }
    Ok(client)
}

fn build_put(number: u64) -> ValueWrite {
    ValueWrite::put(ValueRef::new(key_of(number)), vec![b'v'; VALUE_BYTES]).with_ttl(TTL)
}

async fn put(client: Client, number: u64) -> Result<()> {
    client.write_value(build_put(number)).await?;
    Ok(())
}

async fn get(client: Client, number: u64) -> Result<()> {
    client.get_value(ValueRef::new(key_of(number))).await?.map(drop).context("a key is missing")
}
