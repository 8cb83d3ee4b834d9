//! The cost of applying commands to a shard. Only the backlog has a log, from which it reads the bodies.
//!
//! The baseline for claims is a map of 64 hash tables, each with a lock. The baseline for messages
//! is a hash table of queues. Neither has ordering, deduplication, session checks or replies.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use foldhash::fast::FixedState;
use switchboard_benches::peers::session_tables::{LockedMaps, SessionTable, UserValue};
use switchboard_benches::workload::{
    BODY_BYTES, ShardDriver, UserName, claim, device, message, user,
};
use switchboard_engine::{
    Rules,
    internal::{Ack, Command},
};

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const USERS: u64 = 100_000;
/// Commands per iteration. They are applied as one log entry.
const COMMANDS: u64 = 1_000;

fn new_driver(dir: &tempfile::TempDir) -> ShardDriver {
    ShardDriver::new(dir.path(), Rules::default(), false).expect("a shard")
}

fn bench_claims(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply/claim again");
    group.throughput(Throughput::Elements(COMMANDS));
    let dir = tempfile::tempdir().expect("a directory");
    let mut driver = new_driver(&dir);
    driver.apply((0..USERS).map(claim)).expect("claims");
    let mut next = 0;
    group.bench_function("switchboard", |bencher| {
        bencher.iter(|| {
            driver.apply((next..next + COMMANDS).map(|n| claim(n % USERS))).expect("claims");
            next += COMMANDS;
        });
    });
    let table = LockedMaps::presized(USERS as usize);
    group.bench_function("64 locks around hashbrown", |bencher| {
        bencher.iter(|| {
            for n in next..next + COMMANDS {
                table.insert(user(n % USERS), UserValue::without_details(n));
            }
            next += COMMANDS;
        });
    });
    group.finish();
}

fn bench_messages(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply/enqueue and ack");
    group.throughput(Throughput::Elements(COMMANDS));
    let dir = tempfile::tempdir().expect("a directory");
    let mut driver = new_driver(&dir);
    let body = Bytes::from(vec![b'x'; BODY_BYTES]);
    let mut next = 0;
    group.bench_function("switchboard", |bencher| {
        bencher.iter(|| {
            let batch = next..next + COMMANDS / 2;
            let enqueue = |n| Command::Enqueue(message(n, n % USERS));
            let ack = |n| {
                let device = device(n % USERS);
                Command::Ack(Ack { device, epoch: 0, up_to_seq: u64::MAX, seqs: Vec::new() })
            };
            driver.apply(batch.clone().map(enqueue).chain(batch.map(ack))).expect("apply");
            next += COMMANDS / 2;
        });
    });
    let mut queues: hashbrown::HashMap<UserName, VecDeque<Bytes>, FixedState> = Default::default();
    group.bench_function("queues in hashbrown", |bencher| {
        bencher.iter(|| {
            let batch = next..next + COMMANDS / 2;
            for n in batch.clone() {
                let copy = Bytes::copy_from_slice(&body);
                queues.entry(user(n % USERS)).or_default().push_back(copy);
            }
            batch.for_each(|n| drop(queues.remove(&user(n % USERS))));
            next += COMMANDS / 2;
        });
    });
    group.finish();
}

/// Fills 100 mailboxes with 10 messages each, and drains them. Times only one of the two phases.
fn bench_backlog(criterion: &mut Criterion) {
    const MAILBOXES: u64 = COMMANDS / 10;
    let mut group = criterion.benchmark_group("apply/backlog, logged");
    group.throughput(Throughput::Elements(COMMANDS)).sample_size(20);
    for (phase, name) in ["enqueue", "drain"].into_iter().enumerate() {
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|iterations| {
                let dir = tempfile::tempdir().expect("a directory");
                let mut driver =
                    ShardDriver::new(dir.path(), Rules::default(), true).expect("a shard");
                let mut durations = [Duration::ZERO; 2];
                for round in 0..iterations {
                    let started = Instant::now();
                    let numbers = round * COMMANDS..(round + 1) * COMMANDS;
                    let messages = numbers.map(|n| Command::Enqueue(message(n, n % MAILBOXES)));
                    driver.apply(messages).expect("messages");
                    let filled = Instant::now();
                    drain(&mut driver, MAILBOXES);
                    durations[0] += filled - started;
                    durations[1] += filled.elapsed();
                }
                durations[phase]
            });
        });
    }
    group.finish();
}

/// Fetches and acknowledges the messages of the first `users`.
fn drain(driver: &mut ShardDriver, users: u64) {
    let mut acks = Vec::new();
    for device in (0..users).map(device) {
        let page = driver.shard().fetch(&device, 0, usize::MAX, usize::MAX).expect("a page");
        acks.push(Command::Ack(Ack { device, epoch: 0, up_to_seq: page.tail, seqs: Vec::new() }));
    }
    driver.apply(acks).expect("acks");
}

criterion_group!(benches, bench_claims, bench_messages, bench_backlog);
criterion_main!(benches);
