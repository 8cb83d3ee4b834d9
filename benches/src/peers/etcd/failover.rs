//! Measures how long etcd accepts no writes after its leader was killed with SIGKILL.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::{
    EtcdCluster, LEADER_TIMEOUT, PUT, PutRequest, PutResponse, VALUE_BYTES, call, endpoint,
};

/// After this time, a call is repeated on the next node, as etcd's client does.
const CALL_TIMEOUT: Duration = Duration::from_millis(250);
/// Pause between writes, which is the resolution of the measurement.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// Pause before each kill.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

#[derive(Clone, PartialEq, prost::Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<StatusHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// Kills the leader several times. Returns the duration of each outage. An outage lasts until the
/// cluster acknowledges a write sent after the kill.
pub fn measure_failover(dir: &Path, kills: u64) -> Result<Vec<Duration>> {
    let mut cluster = EtcdCluster::start(dir)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let channels: Vec<Channel> = {
        let _in_runtime = runtime.enter();
        let addresses = cluster.client_addresses.iter();
        addresses.map(|address| Ok(endpoint(*address)?.connect_lazy())).collect::<Result<_>>()?
    };
    let start = Instant::now();
    let last_write_us = Arc::new(AtomicU64::new(0));
    let writer = runtime.spawn(write_forever(channels.clone(), start, Arc::clone(&last_write_us)));
    let mut outages = Vec::new();
    for _ in 0..kills {
        std::thread::sleep(SETTLE_TIME);
        let leader = runtime.block_on(find_leader(&channels))?;
        let killed = start.elapsed();
        cluster.servers[leader].kill()?;
        while last_write_us.load(Ordering::Acquire) <= killed.as_micros() as u64 {
            let is_late = start.elapsed() > killed + LEADER_TIMEOUT;
            ensure!(!is_late, "etcd accepted no writes for {LEADER_TIMEOUT:?} after a kill");
            std::thread::sleep(Duration::from_millis(1));
        }
        outages.push(start.elapsed() - killed);
        cluster.restart(leader)?;
    }
    writer.abort();
    Ok(outages)
}

/// Writes values one at a time. Records in `last_write_us` when the last acknowledged write was
/// sent, in microseconds after `start`.
async fn write_forever(channels: Vec<Channel>, start: Instant, last_write_us: Arc<AtomicU64>) {
    let mut node = 0;
    loop {
        let sent = start.elapsed();
        let request =
            PutRequest { key: b"probe".to_vec(), value: vec![b'v'; VALUE_BYTES], lease: 0 };
        let put = call::<_, PutResponse>(&channels[node], PUT, request);
        match timeout(CALL_TIMEOUT, put).await {
            Ok(Ok(_)) => last_write_us.store(sent.as_micros() as u64, Ordering::Release),
            Ok(Err(_)) | Err(_) => node = (node + 1) % channels.len(),
        }
        sleep(WRITE_INTERVAL).await;
    }
}

/// Returns the index of the leader in `channels`.
async fn find_leader(channels: &[Channel]) -> Result<usize> {
    let started = Instant::now();
    while started.elapsed() < LEADER_TIMEOUT {
        for (node, channel) in channels.iter().enumerate() {
            let status = call(channel, STATUS, StatusRequest {});
            if let Ok(Ok(StatusResponse { header: Some(header), leader })) =
                timeout(CALL_TIMEOUT, status).await
                && header.member_id == leader
            {
                return Ok(node);
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
    None.with_context(|| format!("etcd had no leader for {LEADER_TIMEOUT:?}"))
}
