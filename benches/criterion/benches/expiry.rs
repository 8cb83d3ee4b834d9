//! Removes 20,000 expired messages from a store with 40,000 messages.
//!
//! Switchboard applies a log entry whose timestamp is past their expiry. This needs no sync,
//! because every replica removes the messages when it applies that entry. The peers scan an index
//! that is ordered by expiry time, and remove the messages in one durable transaction.

use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use switchboard_benches::peers::embedded_queues::{NewMessage, PEER_QUEUES, PeerQueue};
use switchboard_benches::workload::{BODY_BYTES, STAMP_MS, ShardDriver, message, user};
use switchboard_engine::{
    Rules,
    internal::{Command, limits::EXPIRY_ROUND_MS},
};

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const MESSAGES: u64 = 40_000;
const USERS: u64 = 4_000;
const SHORT_TTL_MS: u64 = 10_000;
const LONG_TTL_MS: u64 = 1_000_000_000;

/// Every other message expires soon.
fn ttl_ms(n: u64) -> u64 {
    if n.is_multiple_of(2) { SHORT_TTL_MS } else { LONG_TTL_MS }
}

fn time_shard() -> Duration {
    let dir = tempfile::tempdir().expect("a directory");
    let mut driver = ShardDriver::new(dir.path(), Rules::default(), false).expect("a shard");
    let enqueue = |n| {
        let mut message = message(n, n % USERS);
        message.ttl_ms = ttl_ms(n);
        Command::Enqueue(message)
    };
    driver.apply((0..MESSAGES).map(enqueue)).expect("messages");
    driver.stamp_ms += SHORT_TTL_MS + EXPIRY_ROUND_MS;
    let started = Instant::now();
    driver.apply([Command::Tick]).expect("a tick");
    let elapsed = started.elapsed();
    assert_eq!(driver.shard().stats().messages, MESSAGES / 2);
    elapsed
}

fn time_queue(peer: &PeerQueue) -> Duration {
    let dir = tempfile::tempdir().expect("a directory");
    let queue = (peer.open)(dir.path()).expect("open");
    let body = [b'x'; BODY_BYTES];
    let message = |n| NewMessage {
        to: user(n % USERS),
        seq: n + 1,
        expires_at_ms: STAMP_MS + ttl_ms(n),
        body: &body,
    };
    let messages: Vec<_> = (0..MESSAGES).map(message).collect();
    queue.enqueue(&messages).expect("enqueue");
    let started = Instant::now();
    let expired = queue.remove_expired(STAMP_MS + SHORT_TTL_MS).expect("expiry");
    let elapsed = started.elapsed();
    assert_eq!(expired as u64, MESSAGES / 2);
    elapsed
}

fn bench(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, time: impl Fn() -> Duration) {
    group.bench_function(name, |bencher| {
        bencher.iter_custom(|iterations| (0..iterations).map(|_| time()).sum());
    });
}

fn bench_expiry(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("expiry/20,000 of 40,000 messages");
    group.throughput(Throughput::Elements(MESSAGES / 2)).sample_size(10);
    bench(&mut group, "switchboard", time_shard);
    for peer in PEER_QUEUES {
        bench(&mut group, peer.name, || time_queue(peer));
    }
    group.finish();
}

criterion_group!(benches, bench_expiry);
criterion_main!(benches);
