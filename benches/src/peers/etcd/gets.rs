//! Reads of single keys. They are linearizable, which is etcd's default.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use tonic::transport::Channel;

use super::{EtcdCluster, KEYS, PutLoad, call, connect_callers, grant_leases, key_of};
use crate::peers::server::PeerProcess;
use crate::{callers::call_from_tasks, measure::Throughput, run::BenchRun};

const RANGE: &str = "/etcdserverpb.KV/Range";
/// The keys are created by this many transactions at a time, each with this many puts.
const FILL_REQUESTS: usize = 20;
const FILL_PUTS: usize = 100;

#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(int64, tag = "4")]
    count: i64,
}

pub(crate) fn measure_gets(
    run: &BenchRun,
    requests: usize,
    duration: Duration,
) -> Result<Throughput> {
    let scratch = run.scratch_dir()?;
    let cluster = EtcdCluster::start(scratch.path())?;
    let runtime = tokio::runtime::Runtime::new()?;
    let leases = runtime.block_on(grant_leases(cluster.client_addresses[0]))?;
    let channels = runtime.block_on(connect_callers(&cluster.client_addresses, requests))?;
    let load = PutLoad { leases, puts_per_request: FILL_PUTS, next_put: 0.into() };
    for _ in (0..KEYS).step_by(FILL_REQUESTS * FILL_PUTS) {
        let requests = (0..FILL_REQUESTS).map(|_| load.send_request(&channels[0]));
        runtime.block_on(try_join_all(requests))?;
    }
    let get_for = |duration| runtime.block_on(call_from_tasks(channels.clone(), duration, get));
    // Warm-up.
    get_for(duration / 4)?;
    let pids: Vec<u32> = cluster.servers.iter().map(PeerProcess::pid).collect();
    Throughput::measure(&pids, |latencies| {
        *latencies = get_for(duration)?;
        Ok(latencies.len() as u64)
    })
}

async fn get(channel: Channel, number: u64) -> Result<()> {
    let RangeResponse { count } =
        call(&channel, RANGE, RangeRequest { key: key_of(number) }).await?;
    ensure!(count == 1, "etcd lacks a key");
    Ok(())
}
