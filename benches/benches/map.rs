//! The session map, compared with hash maps that could replace it: random look-ups among a million
//! sessions of users with 16-byte names, and inserts. All of them run on one thread.

use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use switchboard_benches::peers::session_tables::{DashMap, LockedMaps, Papaya, Scc, SessionTable};
use switchboard_benches::workload::{ShardDriver, UserName, claim, mix, user};
use switchboard_engine::{PRIMARY_DEVICE, Rules};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Sessions in the map during look-ups.
const SESSIONS: u64 = 1_000_000;
/// Sessions inserted in each iteration of the insert benchmark.
const INSERTS: u64 = 100_000;

fn new_filled_table<T: SessionTable>(sessions: u64) -> T {
    let table = T::new_empty();
    table.fill(sessions);
    table
}

fn new_driver() -> (tempfile::TempDir, ShardDriver) {
    let dir = tempfile::tempdir().expect("a directory");
    let driver = ShardDriver::new(dir.path(), Rules::default(), false).expect("a shard");
    (dir, driver)
}

fn bench_lookup(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    connection_of: impl Fn(&UserName) -> Option<u64>,
) {
    let mut step = 0;
    group.bench_function(name, |bencher| {
        bencher.iter(|| {
            step += 1;
            let connection = connection_of(&user(mix(step) % SESSIONS));
            assert!(connection.is_some(), "a session is missing");
            connection
        });
    });
}

fn bench_table_lookup<T: SessionTable>(group: &mut BenchmarkGroup<'_, WallTime>, name: &str) {
    let table: T = new_filled_table(SESSIONS);
    bench_lookup(group, name, |user| table.connection_of(user));
}

fn bench_lookups(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("map/look-up");
    group.throughput(Throughput::Elements(1));
    let (_dir, mut driver) = new_driver();
    driver.apply((0..SESSIONS).map(claim)).expect("claims");
    let connection_of =
        |user: &UserName| Some(driver.shard().session(user, PRIMARY_DEVICE)?.connection_id);
    bench_lookup(&mut group, "switchboard", connection_of);
    drop(driver);
    bench_table_lookup::<LockedMaps>(&mut group, "64 locks around hashbrown");
    bench_table_lookup::<Papaya>(&mut group, "papaya");
    bench_table_lookup::<DashMap>(&mut group, "dashmap");
    bench_table_lookup::<Scc>(&mut group, "scc");
    group.finish();
}

fn bench_table_inserts<T: SessionTable>(group: &mut BenchmarkGroup<'_, WallTime>, name: &str) {
    group.bench_function(name, |bencher| {
        bencher.iter_custom(|iterations| {
            let mut total = Duration::ZERO;
            for _ in 0..iterations {
                let started = Instant::now();
                let table: T = new_filled_table(INSERTS);
                total += started.elapsed();
                drop(table);
            }
            total
        });
    });
}

fn bench_inserts(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("map/insert");
    group.throughput(Throughput::Elements(INSERTS)).sample_size(10);
    group.bench_function("switchboard, by claims", |bencher| {
        bencher.iter_custom(|iterations| {
            let mut total = Duration::ZERO;
            for _ in 0..iterations {
                let (_dir, mut driver) = new_driver();
                let started = Instant::now();
                driver.apply((0..INSERTS).map(claim)).expect("claims");
                total += started.elapsed();
            }
            total
        });
    });
    bench_table_inserts::<LockedMaps>(&mut group, "64 locks around hashbrown");
    bench_table_inserts::<Papaya>(&mut group, "papaya");
    bench_table_inserts::<DashMap>(&mut group, "dashmap");
    bench_table_inserts::<Scc>(&mut group, "scc");
    group.finish();
}

criterion_group!(benches, bench_lookups, bench_inserts);
criterion_main!(benches);
