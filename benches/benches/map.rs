//! The session map, compared with hash maps that could replace it: random look-ups among a million
//! users with two devices, and inserts. All of them run on one thread.

use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use switchboard_benches::peers::session_tables::{DashMap, LockedMaps, Papaya, Scc, SessionTable};
use switchboard_benches::workload::{
    ShardDriver, UserName,
    messenger_users::{device_number, fill_bare_map, sign_up_all},
    mix, user,
};
use switchboard_engine::Rules;

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

/// Users in the map during look-ups.
const USERS: u64 = 1_000_000;
/// Users inserted in each iteration of the insert benchmark.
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
    connection_of: impl Fn(&UserName, u16) -> Option<u64>,
) {
    let mut step = 0;
    group.bench_function(name, |bencher| {
        bencher.iter(|| {
            step += 1;
            let n = mix(step) % USERS;
            let connection = connection_of(&user(n), device_number(n, n % 2));
            assert!(connection.is_some(), "a session is missing");
            connection
        });
    });
}

fn bench_table_lookup<T: SessionTable>(group: &mut BenchmarkGroup<'_, WallTime>, name: &str) {
    let table: T = new_filled_table(USERS);
    bench_lookup(group, name, |user, device| table.connection_of(user, device));
}

fn bench_lookups(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("map/look-up");
    group.throughput(Throughput::Elements(1));
    let (_dir, mut driver) = new_driver();
    driver.apply(sign_up_all(USERS)).expect("users");
    let connection_of =
        |user: &UserName, device| Some(driver.shard().session(user, device)?.connection_id);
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
    group.bench_function("switchboard", |bencher| {
        bencher.iter_custom(|iterations| {
            let mut total = Duration::ZERO;
            for _ in 0..iterations {
                let started = Instant::now();
                let _map = fill_bare_map(INSERTS);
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
