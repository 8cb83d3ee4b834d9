//! Measures the calls on values in a mapped store with a million keys, and the indexes that it could
//! have used instead of its own (`docs/design/shard.md#values`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};
use crossbeam_skiplist::SkipMap;
use parking_lot::RwLock;
use switchboard_benches::workload::{BODY_BYTES, UserName, mix, user};
use switchboard_engine::{Batch, Durability, Options, Store};

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const KEYS: u64 = 1_000_000;
const VALUE: [u8; BODY_BYTES] = [b'v'; BODY_BYTES];
const TTL: Duration = Duration::from_secs(3_600);

/// Measures `call` with random keys that exist.
fn bench_keys<T>(criterion: &mut Criterion, name: &str, mut call: impl FnMut(UserName) -> T) {
    let mut number = 0;
    criterion.bench_function(name, |bencher| {
        bencher.iter(|| {
            number += 1;
            call(user(mix(number) % KEYS))
        });
    });
}

fn fill<T>(put: impl Fn(UserName) -> T) {
    (0..KEYS).for_each(|number| drop(put(user(number))));
}

fn bench_values(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open_with(&dir, Options::default(), Durability::Mapped).expect("a store");
    let values = store.values();
    fill(|key| values.put(key, VALUE, TTL).expect("put"));
    bench_keys(criterion, "values/get", |key| values.get(key).expect("get").expect("a value")[0]);
    bench_keys(criterion, "values/scan for one key", |key| values.range(key..).next());
    bench_keys(criterion, "values/100 backwards", |key| {
        values.range(..key).rev().take(100).count()
    });
    bench_keys(criterion, "values/put", |key| values.put(key, VALUE, TTL).expect("put"));
    bench_keys(criterion, "values/touch", |key| values.touch(key, TTL).expect("touch"));
    bench_keys(criterion, "values/update", |key| {
        values.update(key, TTL, |_| Some(VALUE)).expect("update")
    });
    bench_keys(criterion, "values/batch of a delete and a put", |key| {
        values.apply(Batch::new().delete(key).put(key, VALUE, TTL)).expect("batch")
    });
}

/// The indexes alone, without versions, expiry or a log.
fn bench_indexes(criterion: &mut Criterion) {
    let record = || Arc::<[u8]>::from(VALUE);
    let list = SkipMap::new();
    fill(|key| drop(list.insert(key, record())));
    bench_keys(criterion, "index/skip list/get", |key| list.get(&key).expect("a value").value()[0]);
    bench_keys(criterion, "index/skip list/put", |key| drop(list.insert(key, record())));
    let tree = RwLock::new(BTreeMap::new());
    fill(|key| tree.write().insert(key, record()));
    bench_keys(criterion, "index/locked B-tree/get", |key| tree.read()[&key][0]);
    bench_keys(criterion, "index/locked B-tree/put", |key| tree.write().insert(key, record()));
    let table = papaya::HashMap::with_hasher(foldhash::fast::RandomState::default());
    fill(|key| table.pin().insert(key, record()).is_some());
    bench_keys(criterion, "index/papaya/get", |key| table.pin().get(&key).expect("a value")[0]);
    bench_keys(criterion, "index/papaya/put", |key| table.pin().insert(key, record()).is_some());
}

criterion_group!(benches, bench_values, bench_indexes);
criterion_main!(benches);
