//! Opens the data of a killed process: 100,000 messages of 256 bytes in 10,000 mailboxes, enqueued
//! 500 at a time. All files are in the page cache.

use std::path::Path;
use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use switchboard_benches::peers::embedded_queues::{NewMessage, PEER_QUEUES, PeerQueue};
use switchboard_benches::workload::{BODY_BYTES, device, send_messages, user};
use switchboard_engine::{Directory, Options, Store};

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const MESSAGES: u64 = 100_000;
const USERS: u64 = 10_000;
const BATCH_MESSAGES: u64 = 500;

fn bench_store(group: &mut BenchmarkGroup<'_, WallTime>, dir: &Path) {
    let directory = Directory::from(Store::open(dir, Options::default()).expect("a store"));
    for first in (0..MESSAGES).step_by(BATCH_MESSAGES as usize) {
        send_messages(&directory, first..first + BATCH_MESSAGES, |n| n % USERS).expect("send");
    }
    drop(directory);
    bench_open(group, "switchboard", || {
        let store = Store::open(dir, Options::default()).expect("open again");
        assert_eq!(store.directory().peek(device(0), 0).expect("peek").len(), 10);
        store
    });
}

fn bench_queue(group: &mut BenchmarkGroup<'_, WallTime>, peer: &PeerQueue, dir: &Path) {
    let queue = (peer.open)(dir).expect("open");
    let body = [b'x'; BODY_BYTES];
    for first in (0..MESSAGES).step_by(BATCH_MESSAGES as usize) {
        let message =
            |n| NewMessage { to: user(n % USERS), seq: n + 1, expires_at_ms: 0, body: &body };
        let batch: Vec<_> = (first..first + BATCH_MESSAGES).map(message).collect();
        queue.enqueue(&batch).expect("enqueue");
    }
    drop(queue);
    bench_open(group, peer.name, || {
        let queue = (peer.open)(dir).expect("open again");
        let mut messages = Vec::new();
        queue.fetch(&user(0), &mut messages).expect("fetch");
        assert_eq!(messages.len(), 10);
        queue
    });
}

/// Measures `open`, which also fetches one mailbox. The time to close the store is not included.
fn bench_open<T>(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, open: impl Fn() -> T) {
    group.bench_function(name, |bencher| {
        bencher.iter_custom(|iterations| {
            let mut total = Duration::ZERO;
            for _ in 0..iterations {
                let started = Instant::now();
                let opened = open();
                total += started.elapsed();
                drop(opened);
            }
            total
        });
    });
}

fn bench_recovery(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("recovery/100,000 messages");
    group.throughput(Throughput::Elements(MESSAGES)).sample_size(10);
    let scratch = || tempfile::tempdir().expect("a directory");
    bench_store(&mut group, scratch().path());
    for peer in PEER_QUEUES {
        bench_queue(&mut group, peer, scratch().path());
    }
    group.finish();
}

criterion_group!(benches, bench_recovery);
criterion_main!(benches);
