//! An etcd cluster of three nodes, which could store sessions in place of Switchboard.
//!
//! The load puts values of 48 bytes. Each value is attached to one of a hundred leases, just as
//! each session belongs to a gateway. The client declares the few gRPC messages that it needs, so
//! that no generated code is required.

mod failover;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

use super::server::{PeerProcess, free_addresses};
use crate::{measure::Throughput, workload::mix};

pub use failover::measure_failover;

const NODES: usize = 3;
const CONNECTIONS: usize = 8;
/// Number of `Put` requests in flight. etcd is fastest with this number on the reference machine.
const IN_FLIGHT: usize = 256;
const LEASES: usize = 100;
const LEASE_TTL_SECONDS: i64 = 86_400;
const VALUE_BYTES: usize = 48;
const KEYS: u64 = 1_000_000;
/// How long an election may take.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between attempts while there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const PUT: &str = "/etcdserverpb.KV/Put";
const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";

/// Measures `Put` requests. Returns `None` if etcd is not installed.
pub fn measure_puts(dir: &Path, duration: Duration) -> Result<Option<Throughput>> {
    let Some(cluster) = EtcdCluster::start(dir)? else { return Ok(None) };
    let runtime = tokio::runtime::Runtime::new()?;
    let leases = runtime.block_on(grant_leases(cluster.client_addresses[0]))?;
    let put_for =
        |duration| runtime.block_on(put_values(&cluster.client_addresses, &leases, duration));
    // Warm-up.
    put_for(duration / 4)?;
    let pids: Vec<u32> = cluster.servers.iter().map(PeerProcess::pid).collect();
    Throughput::measure(&pids, || put_for(duration)).map(Some)
}

struct EtcdCluster {
    servers: Vec<PeerProcess>,
    client_addresses: [SocketAddr; NODES],
    peer_addresses: [SocketAddr; NODES],
    dir: PathBuf,
}

impl EtcdCluster {
    /// Starts all nodes. Returns `None` if etcd is not installed.
    fn start(dir: &Path) -> Result<Option<Self>> {
        let (client_addresses, peer_addresses) = (free_addresses()?, free_addresses()?);
        let servers = Vec::new();
        let mut cluster = Self { servers, client_addresses, peer_addresses, dir: dir.to_owned() };
        for node in 0..NODES {
            let Some(server) = cluster.start_node(node)? else { return Ok(None) };
            cluster.servers.push(server);
        }
        for (server, address) in cluster.servers.iter_mut().zip(client_addresses) {
            server.wait_listening(address)?;
        }
        Ok(Some(cluster))
    }

    fn start_node(&self, node: usize) -> Result<Option<PeerProcess>> {
        let peers = self.peer_addresses.iter().enumerate();
        let peers = peers.map(|(node, address)| format!("e{node}=http://{address}"));
        let peers = peers.collect::<Vec<_>>().join(",");
        let dir = self.dir.join(format!("e{node}"));
        std::fs::create_dir_all(&dir)?;
        let client_url = format!("http://{}", self.client_addresses[node]);
        let peer_url = format!("http://{}", self.peer_addresses[node]);
        let mut command = Command::new("etcd");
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
        let mut server = self.start_node(node)?.context("etcd is not installed any more")?;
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
    Ok(Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true))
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

/// Sends `Put` requests for `duration`, and returns how many succeeded.
async fn put_values(addresses: &[SocketAddr], leases: &[i64], duration: Duration) -> Result<u64> {
    let mut channels = Vec::new();
    for address in addresses.iter().cycle().take(CONNECTIONS) {
        channels.push(endpoint(*address)?.connect().await?);
    }
    let (next, end) = (Arc::new(AtomicU64::new(0)), Instant::now() + duration);
    let leases: Arc<[i64]> = leases.into();
    let mut callers = Vec::new();
    for channel in channels.iter().cycle().take(IN_FLIGHT) {
        let (channel, next, leases) = (channel.clone(), Arc::clone(&next), Arc::clone(&leases));
        callers.push(tokio::spawn(async move {
            let mut puts = 0;
            while Instant::now() < end {
                let user = mix(next.fetch_add(1, Ordering::Relaxed)) % KEYS;
                let request = PutRequest {
                    key: format!("user:{user:012}").into_bytes(),
                    value: vec![b'v'; VALUE_BYTES],
                    lease: leases[user as usize % leases.len()],
                };
                let _: PutResponse = call(&channel, PUT, request).await?;
                puts += 1;
            }
            anyhow::Ok(puts)
        }));
    }
    let mut puts = 0;
    for caller in callers {
        puts += caller.await.map_err(|error| anyhow!("a caller of etcd failed: {error}"))??;
    }
    Ok(puts)
}
