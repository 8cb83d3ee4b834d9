//! A store of three nodes with the default settings: a Raft commit, and a look-up and a claim by
//! gRPC. The nodes and the client run in this process, and talk over loopback. A commit is answered
//! when two nodes have synced it.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use futures::future::try_join_all;
use switchboard_api::NO_ADDRESS;
use switchboard_api::v1::{DeviceRef, ItemStatus, Read, claim_request, register_request::Kind};
use switchboard_benches::workload::{BODY_BYTES, mix, user};
use switchboard_harness::free_addresses;
use switchboard_replicated::{ClusterOptions, ReplicatedStore};
use switchboard_sdk::{Client, ClientOptions, Lease, Load, Registration};
use tokio::runtime::Runtime;

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const NODES: usize = 3;
/// Each has a session. Also the number of keys.
const USERS: u64 = 10_000;
/// The numbers of items in flight.
const BATCHES: [u64; 2] = [1, 64];
const FILL_BATCH: u64 = 500;
const VALUE: [u8; BODY_BYTES] = [b'v'; BODY_BYTES];
const TTL: Duration = Duration::from_secs(3_600);

async fn start_nodes(dir: &Path) -> Vec<ReplicatedStore> {
    let addresses = free_addresses(NODES).expect("free ports");
    let peers: Vec<(u64, String)> = (1..).zip(addresses.iter().map(ToString::to_string)).collect();
    let starts = peers.iter().map(|(id, _)| {
        let data = dir.join(format!("node-{id}"));
        ReplicatedStore::start(ClusterOptions::new(*id, data, peers.clone()))
    });
    try_join_all(starts).await.expect("a cluster")
}

/// A registered gateway, which claims the sessions of the users in turn.
struct BenchGateway {
    client: Client,
    registration: Registration,
    lease: Lease,
    /// The store answers a claim for a known connection without a commit, so each has a new one.
    next_connection_id: u64,
}

impl BenchGateway {
    async fn register(nodes: &[ReplicatedStore]) -> Self {
        let addresses: Vec<_> = nodes.iter().map(|node| node.address().to_string()).collect();
        let client = Client::connect(&addresses, ClientOptions::default()).expect("a client");
        let registration =
            Registration::start(client.clone(), "bench", NO_ADDRESS, Kind::Gateway, Load::default)
                .expect("a valid name");
        let lease = *registration.lease().wait_for(Lease::is_held).await.expect("a lease");
        Self { client, registration, lease, next_connection_id: 1 }
    }

    async fn claim(&mut self, count: u64) {
        let first = self.next_connection_id;
        self.next_connection_id += count;
        let items = (first..first + count).map(claim_item).collect();
        let Lease { gateway_id, incarnation, .. } = self.lease;
        let results = self.client.claim(gateway_id, incarnation, items).await.expect("claims");
        assert!(results.iter().all(|result| result.status() == ItemStatus::Ok));
    }

    async fn locate(&self, first: u64, count: u64) {
        let users = (first..first + count).map(|number| user_name(mix(number))).collect();
        let located = self.client.locate(users, Read::Lease).await.expect("a look-up");
        assert!(located.results.iter().all(|result| result.sessions.len() == 1));
    }
}

fn user_name(number: u64) -> Bytes {
    Bytes::copy_from_slice(&user(number % USERS))
}

fn claim_item(connection_id: u64) -> claim_request::Item {
    let device = DeviceRef { user: user_name(connection_id), device: 1 };
    claim_request::Item { device: Some(device), connection_id, ..Default::default() }
}

/// The puts go to each node in turn, so a third of them goes to the leader and the rest is forwarded.
fn bench_commits(criterion: &mut Criterion, runtime: &Runtime, nodes: &[ReplicatedStore]) {
    let mut group = criterion.benchmark_group("three nodes/Raft commit of puts");
    let mut next = 0;
    for count in BATCHES {
        group.throughput(Throughput::Elements(count));
        group.bench_function(format!("{count} at once"), |bencher| {
            bencher.iter(|| {
                let puts = (next..next + count).map(|number| {
                    let node = &nodes[number as usize % NODES];
                    node.put(user(number % USERS), VALUE, TTL)
                });
                runtime.block_on(try_join_all(puts)).expect("puts");
                next += count;
            });
        });
    }
    group.finish();
}

fn bench_directory(criterion: &mut Criterion, runtime: &Runtime, nodes: &[ReplicatedStore]) {
    let mut gateway = runtime.block_on(BenchGateway::register(nodes));
    for _ in 0..USERS / FILL_BATCH {
        runtime.block_on(gateway.claim(FILL_BATCH));
    }
    let mut group = criterion.benchmark_group("three nodes/by gRPC");
    let mut next = 0;
    for count in BATCHES {
        group.throughput(Throughput::Elements(count));
        group.bench_function(format!("look-up of {count}"), |bencher| {
            bencher.iter(|| {
                runtime.block_on(gateway.locate(next, count));
                next += count;
            });
        });
        group.bench_function(format!("claim of {count}"), |bencher| {
            bencher.iter(|| runtime.block_on(gateway.claim(count)));
        });
    }
    group.finish();
    runtime.block_on(gateway.registration.deregister());
}

fn bench_cluster(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().expect("a directory");
    let runtime = Runtime::new().expect("a runtime");
    let nodes = runtime.block_on(start_nodes(dir.path()));
    bench_commits(criterion, &runtime, &nodes);
    bench_directory(criterion, &runtime, &nodes);
    let closes = nodes.into_iter().map(ReplicatedStore::close);
    runtime.block_on(try_join_all(closes)).expect("a clean stop");
}

criterion_group!(benches, bench_cluster);
criterion_main!(benches);
