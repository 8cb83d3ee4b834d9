//! The session map, compared with hash maps that could replace it: random look-ups among a million
//! users with two devices. All of them run on one thread.

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use switchboard_benches::peers::session_tables::{LockedMaps, SessionTable};
use switchboard_benches::workload::{
    ShardDriver,
    messenger_users::{device_number, sign_up_all},
    mix, sized_user,
};
use switchboard_engine::Rules;

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const USERS: u64 = 1_000_000;
const BATCH_USERS: usize = 64;

fn new_driver() -> (tempfile::TempDir, ShardDriver) {
    let dir = tempfile::tempdir().expect("a directory");
    let driver = ShardDriver::new(dir.path(), Rules::default(), false).expect("a shard");
    (dir, driver)
}

fn bench_lookup<const N: usize>(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    connection_of: impl Fn(&[u8; N], u16) -> Option<u64>,
) {
    let mut step = 0;
    group.bench_function(name, |bencher| {
        bencher.iter(|| {
            step += 1;
            let n = mix(step) % USERS;
            let connection = connection_of(&sized_user(n), device_number(n, n % 2));
            assert!(connection.is_some(), "a session is missing");
            connection
        });
    });
}

fn bench_table_lookup<const N: usize, T: SessionTable<N>>(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
) {
    let table = T::presized(USERS as usize);
    table.fill(USERS);
    bench_lookup(group, name, |user, device| table.connection_of(user, device));
}

fn bench_lookups<const N: usize>(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group(format!("map/look-up, names of {N} bytes"));
    group.throughput(Throughput::Elements(1));
    let (_dir, mut driver) = new_driver();
    driver.apply(sign_up_all::<N>(USERS)).expect("users");
    let connection_of =
        |user: &[u8; N], device| Some(driver.shard().session(user, device)?.connection_id);
    bench_lookup(&mut group, "switchboard", connection_of);
    let mut step = 0;
    group.throughput(Throughput::Elements(BATCH_USERS as u64));
    group.bench_function("switchboard, batch", |bencher| {
        bencher.iter(|| {
            let names: [[u8; N]; BATCH_USERS] = std::array::from_fn(|_| {
                step += 1;
                sized_user(mix(step) % USERS)
            });
            let names = names.each_ref().map(|name| name.as_slice());
            driver.shard().locate_devices(&names, |devices| drop(std::hint::black_box(devices)));
        });
    });
    group.throughput(Throughput::Elements(1));
    drop(driver);
    bench_table_lookup::<N, LockedMaps<N>>(&mut group, "64 locks around hashbrown");
    #[cfg(feature = "peers")]
    {
        use switchboard_benches::peers::session_tables::{DashMap, Papaya, Scc};
        bench_table_lookup::<N, Papaya<N>>(&mut group, "papaya");
        bench_table_lookup::<N, DashMap<N>>(&mut group, "dashmap");
        bench_table_lookup::<N, Scc<N>>(&mut group, "scc");
    }
    group.finish();
}

criterion_group!(benches, bench_lookups::<16>, bench_lookups::<36>);
criterion_main!(benches);
