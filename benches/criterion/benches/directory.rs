//! The calls of an embedded store's `Directory`, with the system's allocator and bodies of 256 bytes.
//!
//! In a *round*, each device connects, sends one message, takes one, and acknowledges it. A benchmark
//! times one of these calls, for all devices. It also prints the CPU time of the whole process, and its
//! highest number of threads.

use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use criterion::{Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use futures::executor::block_on;
use futures::future::try_join_all;
use rustix::time::{ClockId, clock_gettime};
use switchboard_engine::directory::{Gateway, blocking};
use switchboard_engine::{Directory, DirectoryError, Durability, Options, Store};

const BODY: [u8; 256] = [7; 256];
const CALLS: [&str; 4] = ["connect", "send", "next", "ack"];

/// Adds up the cost of one of the [`CALLS`].
#[derive(Default)]
struct CallMeter {
    measured_call: &'static str,
    rounds: u64,
    wall_time: Duration,
    cpu_time: Duration,
    threads_max: usize,
}

impl CallMeter {
    fn run<T>(&mut self, call: &str, work: impl FnOnce() -> Result<T, DirectoryError>) -> T {
        let cpu_before = read_cpu_time();
        let started = Instant::now();
        let result = work().expect(call);
        if call == self.measured_call {
            self.wall_time += started.elapsed();
            self.cpu_time += read_cpu_time() - cpu_before;
            let threads = fs::read_dir("/proc/self/task").map_or(0, Iterator::count);
            self.threads_max = self.threads_max.max(threads);
        }
        result
    }

    /// A new one for each round.
    fn message_id(&self) -> u128 {
        self.rounds.into()
    }
}

fn read_cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().expect("a positive time")
}

fn name_users(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("user-{number}")).collect()
}

/// The user to whom user `index` writes.
fn neighbour(users: &[String], index: usize) -> &str {
    &users[(index + 1) % users.len()]
}

/// Divides the indexes below `count` among `threads`, and returns the results in order.
fn call_on_threads<T: Send>(
    threads: usize,
    count: usize,
    call: impl Fn(usize) -> Result<T, DirectoryError> + Sync,
) -> Result<Vec<T>, DirectoryError> {
    let call_part = |part: usize| -> Vec<_> {
        (count * part / threads..count * (part + 1) / threads).map(&call).collect()
    };
    thread::scope(|scope| {
        let others = Vec::from_iter((1..threads).map(|part| scope.spawn(move || call_part(part))));
        let mut results = call_part(0);
        for other in others {
            results.extend(other.join().expect("a caller"));
        }
        results.into_iter().collect()
    })
}

fn run_blocking_round(
    gateway: &blocking::Gateway,
    users: &[String],
    threads: usize,
    meter: &mut CallMeter,
) {
    let count = users.len();
    let id = meter.message_id();
    let issued_at = SystemTime::now();
    let connect = |index: usize| gateway.connect((&users[index], 1), issued_at);
    let connections = meter.run("connect", || call_on_threads(threads, count, connect));
    let send = |index: usize| connections[index].send(id, neighbour(users, index), BODY);
    meter.run("send", || call_on_threads(threads, count, send));
    let next = |index: usize| Ok(connections[index].next()?.expect("a message"));
    let messages = meter.run("next", || call_on_threads(threads, count, next));
    let ack = |index: usize| connections[index].ack(&messages[index]);
    meter.run("ack", || call_on_threads(threads, count, ack));
    close_blocking(connections);
}

/// Waits for the last release, so that the next round does not pay for any.
fn close_blocking(mut connections: Vec<blocking::Connection>) {
    let last = connections.pop().expect("a connection");
    drop(connections);
    last.close().expect("close");
}

fn run_async_round(gateway: &Gateway, users: &[String], meter: &mut CallMeter) {
    let id = meter.message_id();
    let issued_at = SystemTime::now();
    let connects = users.iter().map(|user| gateway.connect((user, 1), issued_at));
    let connections = meter.run("connect", || block_on(try_join_all(connects)));
    let sends =
        connections.iter().enumerate().map(|(at, it)| it.send(id, neighbour(users, at), BODY));
    meter.run("send", || block_on(try_join_all(sends)));
    let nexts = connections.iter().map(|connection| connection.next());
    let messages = meter.run("next", || block_on(try_join_all(nexts)));
    let acks =
        connections.iter().zip(messages.iter().flatten()).map(|(it, message)| it.ack(message));
    let acked = meter.run("ack", || block_on(try_join_all(acks)));
    assert_eq!(acked.len(), users.len(), "a message is missing");
    meter.run("close", || block_on(try_join_all(connections.into_iter().map(|it| it.close()))));
}

/// Each call gets a new store. `start` returns what runs a round on it.
fn bench_calls<R: FnMut(&mut CallMeter)>(
    criterion: &mut Criterion,
    name: &str,
    durability: Durability,
    devices: usize,
    start: impl Fn(Store) -> R,
) {
    let mut group = criterion.benchmark_group(format!("directory/{name}"));
    group.throughput(Throughput::Elements(devices as u64));
    group.sampling_mode(SamplingMode::Flat).sample_size(10);
    for call in CALLS {
        let mut meter = CallMeter { measured_call: call, ..CallMeter::default() };
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let open = || Store::open_with(&dir, Options::default(), durability).expect("a store");
        let mut run_round = None;
        group.bench_function(call, |bencher| {
            let run_round = run_round.get_or_insert_with(|| start(open()));
            bencher.iter_custom(|rounds| {
                let before = meter.wall_time;
                for _ in 0..rounds {
                    run_round(&mut meter);
                    meter.rounds += 1;
                }
                meter.wall_time - before
            });
        });
        if meter.rounds > 0 {
            let calls = meter.rounds as f64 * devices as f64;
            let wall_us = meter.wall_time.as_secs_f64() * 1e6 / calls;
            let cpu_us = meter.cpu_time.as_secs_f64() * 1e6 / calls;
            let threads = meter.threads_max;
            println!("{name}/{call}: {wall_us:.2} us, {cpu_us:.2} us of CPU, {threads} threads\n");
        }
    }
    group.finish();
}

fn bench_blocking(criterion: &mut Criterion) {
    for (name, durability, threads, devices) in [
        ("blocking, mapped", Durability::Mapped, 1, 1_000),
        ("blocking, synced, 1 thread", Durability::Synced, 1, 50),
        ("blocking, synced, 32 threads", Durability::Synced, 32, 1_024),
    ] {
        bench_calls(criterion, name, durability, devices, |store| {
            let gateway = store.directory().gateway("edge").expect("a gateway");
            let users = name_users(devices);
            move |meter| {
                // A blocking gateway does not keep its store open.
                let _open = &store;
                run_blocking_round(&gateway, &users, threads, meter);
            }
        });
    }
}

fn bench_async(criterion: &mut Criterion) {
    let devices = 1_000;
    for (name, durability) in
        [("async, mapped", Durability::Mapped), ("async, synced", Durability::Synced)]
    {
        bench_calls(criterion, name, durability, devices, |store| {
            let gateway = block_on(Directory::from(store).gateway("edge")).expect("a gateway");
            let users = name_users(devices);
            move |meter| run_async_round(&gateway, &users, meter)
        });
    }
}

criterion_group!(benches, bench_blocking, bench_async);
criterion_main!(benches);
