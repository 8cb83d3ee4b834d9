//! Measures the life cycle of messages in a mailbox, with a single caller: 64 messages of 256 bytes
//! are sent concurrently, read with their bodies, and acknowledged with one call.

use std::time::SystemTime;

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use futures::executor::block_on;
use futures::future::try_join_all;
use switchboard_benches::peers::embedded_queues::{NewMessage, PEER_QUEUES, PeerQueue};
use switchboard_benches::workload::{BODY_BYTES, device, send_messages, user};
use switchboard_engine::{Directory, Options, Store};

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const MESSAGES: u64 = 64;
const USERS: u64 = 10_000;

fn bench_store(group: &mut BenchmarkGroup<'_, WallTime>) {
    let dir = tempfile::tempdir().expect("a directory");
    let directory = Directory::from(Store::open(dir.path(), Options::default()).expect("a store"));
    let gateway = block_on(directory.gateway("edge")).expect("a gateway");
    let logins = (0..USERS).map(|n| gateway.connect(device(n), SystemTime::now()));
    let connections = block_on(try_join_all(logins)).expect("connect");
    let mut iteration = 0;
    group.bench_function("switchboard", |bencher| {
        bencher.iter(|| {
            let first = iteration * MESSAGES;
            let to = iteration % USERS;
            send_messages(&directory, first..first + MESSAGES, |_| to).expect("send");
            let connection = &connections[to as usize];
            let mut last_seq = 0;
            for _ in 0..MESSAGES {
                last_seq = block_on(connection.next()).expect("next").expect("a message").seq();
            }
            block_on(connection.ack_up_to(last_seq)).expect("ack");
            iteration += 1;
        });
    });
}

fn bench_queue(group: &mut BenchmarkGroup<'_, WallTime>, peer: &PeerQueue) {
    let dir = tempfile::tempdir().expect("a directory");
    let queue = (peer.open)(dir.path()).expect("open");
    let body = [b'x'; BODY_BYTES];
    let mut iteration = 0;
    group.bench_function(peer.name, |bencher| {
        bencher.iter(|| {
            let first = iteration * MESSAGES + 1;
            let to = user(iteration % USERS);
            let message = |seq| NewMessage { to, seq, expires_at_ms: 0, body: &body };
            let batch: Vec<_> = (first..first + MESSAGES).map(message).collect();
            queue.enqueue(&batch).expect("enqueue");
            let mut messages = Vec::new();
            queue.fetch(&to, &mut messages).expect("fetch");
            assert_eq!(messages.len() as u64, MESSAGES);
            queue.ack(&messages).expect("ack");
            iteration += 1;
        });
    });
}

fn bench_mailboxes(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("mailbox/enqueue, fetch, ack 64, fsynced");
    group.throughput(Throughput::Elements(MESSAGES)).sample_size(20);
    bench_store(&mut group);
    for peer in PEER_QUEUES {
        bench_queue(&mut group, peer);
    }
    group.finish();
}

criterion_group!(benches, bench_mailboxes);
criterion_main!(benches);
