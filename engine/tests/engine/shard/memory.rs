//! What keeps the memory of a shard near that of its values.

use std::{
    cell::Cell,
    io::{self, Read, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::{FutureExt as _, StreamExt as _};
use switchboard_engine::{
    Expiry, ImportError, Rules,
    internal::{
        ChangeQueueOptions, Command, Shard, ShardOptions, ShardRange, SharedChangeLimit, ValueKey,
        ValueOperation::{self, Delete, Put},
        WriteValue,
    },
};

use super::support::{LogDriver, TestReplica};

fn key(number: u32) -> ValueKey {
    ValueKey::new(b"", b"web", format!("{number:05}").as_bytes()).unwrap()
}

fn put(byte: u8, len: usize) -> ValueOperation {
    Put(vec![byte; len].into())
}

fn write_all(
    driver: &mut LogDriver,
    replicas: &[&TestReplica],
    numbers: impl Iterator<Item = u32>,
    operation: &ValueOperation,
) {
    let write = |n| Command::WriteValue(WriteValue::new(key(n), operation.clone(), Expiry::Never));
    for commands in Vec::from_iter(numbers.map(write)).chunks(50) {
        driver.propose(replicas, commands);
    }
}

/// Returns a replica with older values, its leader, and an export of the leader.
fn replica_behind_its_leader() -> (TestReplica, TestReplica, Vec<u8>) {
    let [replica, leader] = [1, 2].map(|seed| TestReplica::new(seed, ShardOptions::default()));
    let mut driver = LogDriver::initialize(&[&replica, &leader], Rules::default());
    write_all(&mut driver, &[&replica, &leader], 0..500, &put(1, 1_000));
    write_all(&mut driver, &[&leader], 0..500, &put(2, 1_000));
    let mut export = Vec::new();
    leader.shard.export(&mut export).unwrap();
    (replica, leader, export)
}

/// Calls its function before each read.
struct ObservedReader<'a, F>(&'a [u8], F);

impl<F: FnMut(usize)> Read for ObservedReader<'_, F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.1(self.0.len());
        self.0.read(bytes)
    }
}

#[test]
fn an_import_in_place_frees_the_old_values_before_it_reads_the_new_ones() {
    let (replica, leader, export) = replica_behind_its_leader();
    let shard = &replica.shard;
    let mut checks = 0;
    let check = |bytes_left| {
        if bytes_left + 1_000 < export.len() {
            assert_eq!(shard.value_stats().memory_bytes, 0);
            assert!(!shard.owns_value(&key(0)), "no reader may take the value for missing");
            assert!(!shard.has_handed_over(ShardRange::ALL));
            checks += 1;
        }
    };
    shard.import_in_place(&mut ObservedReader(&export, check), &|_| false).unwrap();
    assert!(checks > 0 && shard.owns_value(&key(0)));
    assert_eq!(shard.state_hash(), leader.shard.state_hash());
    assert_eq!(replica.reopen_after_power_cut().shard.state_hash(), leader.shard.state_hash());
}

#[test]
fn a_failed_import_in_place_leaves_the_files_whole() {
    let (replica, _, export) = replica_behind_its_leader();
    let before = replica.shard.state_hash();
    replica.shard.checkpoint().unwrap();
    assert!(replica.shard.import_in_place(&mut &export[..export.len() / 2], &|_| false).is_err());
    assert!(replica.shard.checkpoint().is_err(), "the empty state must not be saved");
    replica.shard.compact().unwrap();
    assert_eq!(replica.reopen().shard.state_hash(), before);
}

#[test]
fn an_import_in_place_goes_on_after_each_write_that_finds_the_disk_full() {
    let [replica, leader] = [1, 2].map(|seed| TestReplica::new(seed, ShardOptions::default()));
    let mut driver = LogDriver::initialize(&[&replica, &leader], Rules::default());
    write_all(&mut driver, &[&leader], 0..100, &put(1, 1_000));
    for number in 100..120 {
        write_all(&mut driver, &[&leader], number..=number, &put(2, 10_000));
    }
    let mut export = Vec::new();
    leader.shard.export(&mut export).unwrap();
    let used = replica.files.used();
    let capacity = AtomicU64::new(used);
    replica.files.set_capacity(Some(used));
    let add_room = |_: &(dyn std::error::Error + 'static)| {
        assert!(replica.shard.checkpoint().is_err(), "a checkpoint does not wait for the import");
        replica.files.set_capacity(Some(capacity.fetch_add(32 << 10, Ordering::Relaxed)));
        true
    };
    replica.shard.import_in_place(&mut &export[..], &add_room).unwrap();
    assert!(capacity.into_inner() > used + 100_000, "the import has waited several times");

    replica.files.set_capacity(None);
    let mut again = Vec::new();
    replica.reopen_after_power_cut().shard.export(&mut again).unwrap();
    assert_eq!(
        Shard::verify_export(leader.shard.group(), &mut &again[..]).unwrap(),
        Shard::verify_export(leader.shard.group(), &mut &export[..]).unwrap()
    );
}

#[test]
fn an_import_in_place_loses_nothing_to_a_sync_that_finds_the_disk_full() {
    let leader = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&leader], Rules::default());
    for number in 0..20 {
        write_all(&mut driver, &[&leader], number..=number, &put(2, 10_000));
    }
    let mut export = Vec::new();
    leader.shard.export(&mut export).unwrap();
    let verify = |export: &[u8]| Shard::verify_export(leader.shard.group(), &mut &*export).unwrap();
    let undisturbed = TestReplica::new(1, ShardOptions::default());
    let before = undisturbed.files.operations();
    undisturbed.shard.import_in_place(&mut &export[..], &|_| false).unwrap();
    let retries = Cell::new(0);
    for operation in 1..=undisturbed.files.operations() - before {
        let replica = TestReplica::new(operation, ShardOptions::default());
        replica.files.lack_space_at_sync(replica.files.operations() + operation);
        let should_retry = |_: &(dyn std::error::Error + 'static)| {
            retries.update(|count| count + 1);
            retries.get() < 1_000
        };
        replica.shard.import_in_place(&mut &export[..], &should_retry).unwrap();
        let mut again = Vec::new();
        replica.reopen_after_power_cut().shard.export(&mut again).unwrap();
        assert_eq!(verify(&again), verify(&export), "operation {operation}");
    }
    assert!(retries.get() > 4, "{retries:?}");
}

#[test]
fn an_older_export_frees_nothing() {
    let (replica, leader, _) = replica_behind_its_leader();
    let before = leader.shard.state_hash();
    let mut older = Vec::new();
    replica.shard.export(&mut older).unwrap();
    let refused = leader.shard.import_in_place(&mut &older[..], &|_| false);
    assert!(matches!(refused, Err(ImportError::Behind { .. })), "{refused:?}");
    assert_eq!(leader.shard.state_hash(), before);
}

/// Calls its function with the output so far, after each write.
struct ObservedWriter<F>(Vec<u8>, F);

impl<F: FnMut(&[u8])> Write for ObservedWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice(bytes);
        self.1(&self.0);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn an_export_does_not_keep_replaced_values_until_its_end() {
    let [leader, copy] = [1, 2].map(|seed| TestReplica::new(seed, ShardOptions::default()));
    let mut driver = LogDriver::initialize(&[&leader], Rules::default());
    write_all(&mut driver, &[&leader], 0..5_000, &put(1, 100));
    let hash = leader.shard.state_hash();
    let mut has_replaced = false;
    let replace_last_values = |output: &[u8]| {
        if output.len() > 10_000 && !std::mem::replace(&mut has_replaced, true) {
            write_all(&mut driver, &[&leader], 4_500..5_000, &put(2, 100));
        }
    };
    let mut export = ObservedWriter(Vec::new(), replace_last_values);
    leader.shard.export(&mut export).unwrap();
    let find = |name: &[u8]| export.0.windows(name.len()).position(|it| it == name).unwrap();
    assert!(find(b"04999") < find(b"04000"));
    copy.shard.import(&mut &export.0[..]).unwrap();
    assert_eq!(copy.shard.state_hash(), hash);
}

fn defragment(shard: &Shard) {
    std::iter::successors(Some(0), |cursor| shard.defragment_values(*cursor)).for_each(drop);
}

#[test]
fn holes_come_from_shifting_sizes_and_end_with_a_defragmentation() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    write_all(&mut driver, &[&replica], 0..1_000, &put(1, 200));
    // A block is reused only after the readers of all threads have left it.
    let hole_bytes = loop {
        let before = replica.shard.value_hole_bytes();
        write_all(&mut driver, &[&replica], 0..1_000, &put(2, 200));
        write_all(&mut driver, &[&replica], 0..100, &Delete);
        write_all(&mut driver, &[&replica], 0..100, &put(2, 200));
        assert!(before < 4 << 20, "values of the same size fill the holes");
        if replica.shard.value_hole_bytes() == before {
            break before;
        }
    };
    write_all(&mut driver, &[&replica], 0..900, &put(3, 400));
    assert!((900 * 200..900 * 300).contains(&(replica.shard.value_hole_bytes() - hole_bytes)));

    let before = (replica.shard.state_hash(), replica.shard.value_stats());
    defragment(&replica.shard);
    assert_eq!(replica.shard.value_hole_bytes(), 0);
    assert_eq!((replica.shard.state_hash(), replica.shard.value_stats()), before);
}

#[test]
fn queues_that_share_a_limit_keep_a_little_room_and_give_theirs_back() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let unread_bytes = Arc::new(AtomicU64::new(0));
    let start_queue = || {
        let mut options = ChangeQueueOptions::default();
        options.shared_limit = Some(SharedChangeLimit::new(unread_bytes.clone(), 1));
        replica.shard.queue_changes(ValueKey::new(b"", b"web", b"").unwrap(), options)
    };
    let mut unread = start_queue();
    let mut read = start_queue();
    for _ in 0..15 {
        write_all(&mut driver, &[&replica], 0..1_000, &put(1, 200));
        let sizes =
            std::iter::from_fn(|| read.next().now_or_never()).map(|it| it.unwrap().1.size());
        assert_eq!(sizes.sum::<usize>(), 1_000 * 200);
    }
    assert!(unread.next().now_or_never().unwrap().is_none());
    assert_eq!(unread_bytes.load(Ordering::Relaxed), 0);

    write_all(&mut driver, &[&replica], 0..1, &put(1, 200));
    assert!(unread_bytes.load(Ordering::Relaxed) > 0);
    drop(read);
    assert_eq!(unread_bytes.load(Ordering::Relaxed), 0);
}
