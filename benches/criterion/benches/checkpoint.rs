//! Writes a checkpoint of 100,000 sessions and 100,000 queued messages of 256 bytes. The bodies are
//! copied too.
//!
//! redb and fjall write the same messages in one durable transaction. The baseline writes and syncs
//! the same number of bytes. Neither the peers nor the baseline have sessions.

use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use switchboard_benches::peers::embedded_queues::{NewMessage, PEER_QUEUES, PeerQueue};
use switchboard_benches::workload::{BODY_BYTES, ShardDriver, claim, message, user};
use switchboard_engine::internal::fs::{Files, OpenMode, RealFiles};
use switchboard_engine::{Rules, internal::Command};

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const USERS: u64 = 100_000;
const MESSAGES: u64 = 100_000;
const WRITE_BYTES: usize = 1 << 20;

fn time_checkpoint() -> Duration {
    let dir = tempfile::tempdir().expect("a directory");
    let mut driver = ShardDriver::new(dir.path(), Rules::default(), true).expect("a shard");
    driver.apply((0..USERS).map(claim)).expect("claims");
    let enqueue = |n| Command::Enqueue(message(n, n % USERS));
    driver.apply((0..MESSAGES).map(enqueue)).expect("messages");
    let started = Instant::now();
    driver.checkpoint().expect("checkpoint");
    started.elapsed()
}

fn time_enqueue(peer: &PeerQueue) -> Duration {
    let dir = tempfile::tempdir().expect("a directory");
    let queue = (peer.open)(dir.path()).expect("open");
    let body = [b'x'; BODY_BYTES];
    let message = |n| NewMessage { to: user(n % USERS), seq: n + 1, expires_at_ms: 0, body: &body };
    let messages: Vec<_> = (0..MESSAGES).map(message).collect();
    let started = Instant::now();
    queue.enqueue(&messages).expect("enqueue");
    started.elapsed()
}

fn time_bare_write() -> Duration {
    let dir = tempfile::tempdir().expect("a directory");
    let file = RealFiles.open(&dir.path().join("bare"), OpenMode::CreateNew).expect("a file");
    let bytes = vec![1; WRITE_BYTES];
    let started = Instant::now();
    for offset in (0..MESSAGES as usize * BODY_BYTES).step_by(WRITE_BYTES) {
        file.write_at(&bytes, offset as u64).expect("write");
    }
    file.sync_data().expect("sync");
    started.elapsed()
}

fn bench(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, time: impl Fn() -> Duration) {
    group.bench_function(name, |bencher| {
        bencher.iter_custom(|iterations| (0..iterations).map(|_| time()).sum());
    });
}

fn bench_checkpoints(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("checkpoint/100,000 sessions and messages");
    group.throughput(Throughput::Elements(MESSAGES)).sample_size(10);
    bench(&mut group, "switchboard", time_checkpoint);
    bench(&mut group, "bare write and sync of the bodies", time_bare_write);
    for peer in PEER_QUEUES {
        bench(&mut group, peer.name, || time_enqueue(peer));
    }
    group.finish();
}

criterion_group!(benches, bench_checkpoints);
criterion_main!(benches);
