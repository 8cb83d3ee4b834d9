//! An etcd cluster of three nodes, which could store sessions in place of Switchboard.
//!
//! The load puts values of 48 bytes. Each value is attached to one of a hundred leases, just as
//! each session belongs to a gateway. The client declares the few gRPC messages that it needs, so
//! that no generated code is required.

mod failover;
mod gets;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

use super::server::{PeerProcess, free_addresses};
use crate::{callers::call_from_tasks, measure::Throughput, run::BenchRun};

pub use failover::measure_failover;
pub(crate) use gets::measure_gets;

pub(super) const PROGRAM: &str = "etcd";
const NODES: usize = 3;
const CONNECTIONS: usize = 8;
const LEASES: usize = 100;
const LEASE_TTL_SECONDS: i64 = 86_400;
pub(crate) const VALUE_BYTES: usize = 48;
/// As many as `switchboard bench claim` has users.
pub(crate) const KEYS: u64 = 100_000;
/// Shares no factor with [`KEYS`], so that the keys of a transaction differ, as etcd demands.
const KEY_STRIDE: u64 = 61_803;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an election may take.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between attempts while there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const PUT: &str = "/etcdserverpb.KV/Put";
const TRANSACTION: &str = "/etcdserverpb.KV/Txn";
const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";

/// Measures puts with `requests` in flight. A request with several puts is a transaction.
pub fn measure_puts(
    run: &BenchRun,
    requests: usize,
    puts_per_request: usize,
    duration: Duration,
) -> Result<Throughput> {
    let scratch = run.scratch_dir()?;
    let cluster = EtcdCluster::start(scratch.path())?;
    let runtime = tokio::runtime::Runtime::new()?;
    let leases = runtime.block_on(grant_leases(cluster.client_addresses[0]))?;
    let load = Arc::new(PutLoad { leases, puts_per_request, next_put: AtomicU64::new(0) });
    let put_for = |duration| {
        runtime.block_on(put_values(&cluster.client_addresses, &load, requests, duration))
    };
    // Warm-up.
    put_for(duration / 4)?;
    let pids: Vec<u32> = cluster.servers.iter().map(PeerProcess::pid).collect();
    Throughput::measure(&pids, |latencies| {
        *latencies = put_for(duration)?;
        Ok((latencies.len() * puts_per_request) as u64)
    })
}

struct EtcdCluster {
    servers: Vec<PeerProcess>,
    client_addresses: [SocketAddr; NODES],
    peer_addresses: [SocketAddr; NODES],
    dir: PathBuf,
}

impl EtcdCluster {
    /// Starts all nodes.
    fn start(dir: &Path) -> Result<Self> {
        let client_addresses = free_addresses()?;
        let peer_addresses = free_addresses()?;
        let servers = Vec::new();
        let mut cluster = Self { servers, client_addresses, peer_addresses, dir: dir.to_owned() };
        for node in 0..NODES {
            let server = cluster.start_node(node)?;
            cluster.servers.push(server);
        }
        for (server, address) in cluster.servers.iter_mut().zip(client_addresses) {
            server.wait_listening(address)?;
        }
        Ok(cluster)
    }

    fn start_node(&self, node: usize) -> Result<PeerProcess> {
        let peers = self.peer_addresses.iter().enumerate();
        let peers = peers.map(|(node, address)| format!("e{node}=http://{address}"));
        let peers = peers.collect::<Vec<_>>().join(",");
        let dir = self.dir.join(format!("e{node}"));
        std::fs::create_dir_all(&dir)?;
        let client_url = format!("http://{}", self.client_addresses[node]);
        let peer_url = format!("http://{}", self.peer_addresses[node]);
        let mut command = Command::new(PROGRAM);
        command.arg("--data-dir").arg(dir.join("data"));
        command.args(["--name", &format!("e{node}"), "--initial-cluster", &peers]);
        command.args(["--listen-client-urls", &client_url]);
        command.args(["--advertise-client-urls", &client_url]);
        command.args(["--listen-peer-urls", &peer_url]);
        command.args(["--initial-advertise-peer-urls", &peer_url]);
        command.args(["--initial-cluster-state", "new", "--log-level", "error"]);
        PeerProcess::start(&mut command, &dir)
    }

    /// Starts a killed node.
    fn restart(&mut self, node: usize) -> Result<()> {
        let mut server = self.start_node(node)?;
        server.wait_listening(self.client_addresses[node])?;
        self.servers[node] = server;
        Ok(())
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
    #[prost(int64, tag = "3")]
    lease: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

#[derive(Clone, PartialEq, prost::Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    request_put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnResponse {}

#[derive(Clone, PartialEq, prost::Message)]
struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    ttl: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LeaseGrantResponse {
    #[prost(int64, tag = "2")]
    id: i64,
}

fn endpoint(address: SocketAddr) -> Result<Endpoint> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .tcp_nodelay(true)
        .timeout(ANSWER_TIMEOUT))
}

async fn call<Request, Response>(
    channel: &Channel,
    path: &'static str,
    request: Request,
) -> Result<Response>
where
    Request: prost::Message + Send + Sync + 'static,
    Response: prost::Message + Default + Send + Sync + 'static,
{
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await?;
    let codec = tonic_prost::ProstCodec::<Request, Response>::default();
    let path = PathAndQuery::from_static(path);
    Ok(grpc.unary(tonic::Request::new(request), path, codec).await?.into_inner())
}

/// Creates all leases, as soon as the cluster has a leader.
async fn grant_leases(address: SocketAddr) -> Result<Vec<i64>> {
    let channel = endpoint(address)?.connect().await?;
    let started = Instant::now();
    let mut leases = Vec::new();
    while leases.len() < LEASES {
        let request = LeaseGrantRequest { ttl: LEASE_TTL_SECONDS };
        match call(&channel, LEASE_GRANT, request).await {
            Ok(LeaseGrantResponse { id }) => leases.push(id),
            Err(_) if started.elapsed() < LEADER_TIMEOUT => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error.context("etcd granted no lease")),
        }
    }
    Ok(leases)
}

/// What all callers of a measurement share.
struct PutLoad {
    leases: Vec<i64>,
    puts_per_request: usize,
    next_put: AtomicU64,
}

impl PutLoad {
    async fn send_request(&self, channel: &Channel) -> Result<()> {
        let count = self.puts_per_request as u64;
        let first = self.next_put.fetch_add(count, Ordering::Relaxed);
        if count == 1 {
            let PutResponse {} = call(channel, PUT, self.build_put(first)).await?;
            return Ok(());
        }
        let operation = |number| RequestOp { request_put: Some(self.build_put(number)) };
        let success = (first..first + count).map(operation).collect();
        let TxnResponse {} = call(channel, TRANSACTION, TxnRequest { success }).await?;
        Ok(())
    }

    fn build_put(&self, number: u64) -> PutRequest {
        let user = number * KEY_STRIDE % KEYS;
        PutRequest {
            key: key_of(user),
            value: vec![b'v'; VALUE_BYTES],
            lease: self.leases[user as usize % self.leases.len()],
        }
    }
}

/// Keeps `requests` in flight for `duration`, and returns the latency of each.
async fn put_values(
    addresses: &[SocketAddr],
    load: &Arc<PutLoad>,
    requests: usize,
    duration: Duration,
) -> Result<Vec<Duration>> {
    let channels = connect_callers(addresses, requests).await?;
    let callers = channels.into_iter().map(|channel| (channel, Arc::clone(load))).collect();
    let put = |(channel, load): (Channel, Arc<PutLoad>), _| async move {
        load.send_request(&channel).await
    };
    call_from_tasks(callers, duration, put).await
}

/// Returns a channel for each caller. They share [`CONNECTIONS`].
async fn connect_callers(addresses: &[SocketAddr], callers: usize) -> Result<Vec<Channel>> {
    let mut channels = Vec::new();
    for address in addresses.iter().cycle().take(CONNECTIONS) {
        channels.push(endpoint(*address)?.connect().await?);
    }
    Ok(channels.into_iter().cycle().take(callers).collect())
}

/// One of the [`KEYS`].
pub(crate) fn key_of(number: u64) -> Vec<u8> {
    format!("user:{:012}", number % KEYS).into_bytes()
}
