//! Disk use follows the live data, and deleted data leaves the files.

use std::{path::Path, sync::Arc, time::Duration};

use switchboard_engine::{
    DeviceId, Durability, ManualClock, Options, Store, StoreError, ValueError,
    internal::{
        Enqueue, StoreCommands as _,
        fs::{Files as _, sim::SimFiles},
        limits::{COMPACTION_AFTER_OPEN, COMPACTION_DELAY_ROUNDS, COMPACTION_INTERVAL},
        log::WriterMode,
    },
};

use super::{START_MS, fetch_bodies, is_disk_full, message, noise, options};

pub(super) const SEGMENT_BYTES: u64 = 64 * 1024;
const HOUR: Duration = Duration::from_secs(3600);

pub(super) fn stepped_options(files: &SimFiles, clock: &Arc<ManualClock>) -> Options {
    let mut options = Options { checkpoint_bytes: SEGMENT_BYTES, ..options(files, clock) };
    options.log.writer = WriterMode::Stepped;
    options
}

fn start() -> (Store, SimFiles, Arc<ManualClock>) {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    (Store::open("/store", stepped_options(&files, &clock)).unwrap(), files, clock)
}

pub(super) fn stay_idle(store: &Store) {
    (0..2 * COMPACTION_DELAY_ROUNDS).for_each(|_| store.step_upkeep());
}

fn contains(content: &[u8], text: &str) -> bool {
    content.windows(text.len()).any(|part| part == text.as_bytes())
}

pub(super) fn is_on_disk(files: &SimFiles, text: &str) -> bool {
    files.paths().iter().any(|path| contains(&files.content(path).unwrap(), text))
}

fn is_in_dir(dir: &Path, text: &str) -> bool {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        if path.is_dir() {
            is_in_dir(&path, text)
        } else {
            contains(&std::fs::read(path).unwrap(), text)
        }
    })
}

#[test]
fn a_store_with_one_small_value_stays_small() {
    let (mut store, files, clock) = start();
    store.put("session", "alice", HOUR).unwrap();
    for round in 0..500 {
        store.values().touch("session", HOUR).unwrap();
        assert!(files.used() < 6 * SEGMENT_BYTES, "{:?}", files.paths());
        // The count survives a restart.
        if round > 250 && round % 5 == 0 {
            drop(store);
            store = Store::open("/store", stepped_options(&files, &clock)).unwrap();
        }
    }
}

#[test]
fn an_idle_store_gives_back_the_space_of_deleted_and_expired_data() {
    for (len, expires) in [(3_000, false), (9_000, false), (900, true), (9_000, true)] {
        let (store, files, clock) = start();
        let bob = DeviceId::new("bob", 1);
        let count = 900_000 / len as u64;
        store.put("kept", [1; 9_000], None).unwrap();
        for n in 0..count {
            store.values().of_user("ann").put(n.to_le_bytes(), noise(n, len), HOUR).unwrap();
            store.enqueue(&[Enqueue { ttl_ms: 1_000, ..message(n, &bob, &[7; 100]) }]).unwrap();
        }
        stay_idle(&store);
        assert!(files.used() > 900_000);
        if expires {
            clock.advance(HOUR);
            // The last few values are freed a second later.
            store.step_upkeep();
            clock.advance(Duration::from_secs(1));
        } else {
            store.values().of_user("ann").delete_all().unwrap();
            store.purge(&bob, "test").unwrap();
        }
        stay_idle(&store);
        assert!(files.used() < 2 * SEGMENT_BYTES + 20_000, "{len}: {:?}", files.paths());
        assert_eq!(*store.get("kept").unwrap().unwrap(), [1; 9_000]);

        let operations = files.operations();
        clock.advance(COMPACTION_INTERVAL);
        stay_idle(&store);
        assert_eq!(files.operations(), operations, "without a change, nothing is written");
    }
}

/// Small values are in the checkpoint, which then is larger than the configured reserve.
#[test]
fn a_store_that_refuses_writes_accepts_them_again_after_some_deletes() {
    for len in [3_000, 9_000] {
        let files = SimFiles::new(1);
        let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
        let mut options = stepped_options(&files, &clock);
        options.log.reserve_bytes = 6 * SEGMENT_BYTES;
        files.set_capacity(Some(3 << 20));
        let store = Store::open("/store", options).unwrap();
        let put = |n: u32| match store.put(n.to_le_bytes(), noise(n.into(), len), None) {
            Err(ValueError::Store(error)) if is_disk_full(&error) => false,
            result => result.unwrap() > 0,
        };
        let mut count = 0;
        while put(count) || {
            stay_idle(&store);
            put(count)
        } {
            count += 1;
        }
        assert!(count as usize * len > 1 << 20, "{count} values of {len} bytes");
        for n in (0..count).step_by(5) {
            assert!(store.delete(n.to_le_bytes()).unwrap());
        }
        stay_idle(&store);
        assert!((count..count + count / 20).all(put), "{count} values of {len} bytes");
    }
}

#[test]
fn deleted_data_leaves_all_files_in_time() {
    let (store, files, clock) = start();
    let bob = DeviceId::new("bob", 1);
    for (round, wait) in [COMPACTION_AFTER_OPEN, COMPACTION_INTERVAL].into_iter().enumerate() {
        let round = round as u64 * 10;
        let values = store.values().of_user("ann");
        values.put("small", "secret", None).unwrap();
        values.put("large", "secret".repeat(1_000), None).unwrap();
        store.put("expiring", "secret".repeat(1_000), wait / 2).unwrap();
        store.enqueue(&[message(round + 1, &DeviceId::new("ann", 1), b"secret")]).unwrap();
        // These share the files of the others, and fill most of them.
        store.enqueue(&[message(round + 2, &bob, &[1; 9_000])]).unwrap();
        for n in 0..5 {
            store.put([n], [n; 9_000], None).unwrap();
        }
        store.checkpoint().unwrap();
        values.put("in the log", "secret", None).unwrap();
        store.erase("ann").unwrap();
        store.checkpoint().unwrap();
        assert!(is_on_disk(&files, "secret"));
        clock.advance(wait);
        store.step_upkeep();
        assert!(!is_on_disk(&files, "secret"));
    }
    assert_eq!(fetch_bodies(&store, &bob).len(), 2);
}

#[test]
fn deleted_and_expired_data_leaves_the_files_of_a_program_with_only_short_runs() {
    let (store, files, clock) = start();
    let open = || Store::open("/store", stepped_options(&files, &clock)).unwrap();
    store.values().of_user("ann").put("note", "secret", None).unwrap();
    store.put("cart", "fleeting", 30 * HOUR).unwrap();
    store.erase("ann").unwrap();
    drop(store);
    for hour in 1..=54 {
        clock.advance(HOUR);
        assert_eq!(open().get("cart").unwrap().is_some(), hour < 30);
        assert_eq!(is_on_disk(&files, "secret"), hour < 12, "after {hour} hours");
    }
    assert!(!is_on_disk(&files, "fleeting"));
}

#[test]
fn an_opening_compacts_only_a_store_that_has_changed() {
    let (store, files, clock) = start();
    store.put("key", "value", None).unwrap();
    store.compact().unwrap();
    drop(store);
    let list_marks = || {
        let mut paths = files.paths();
        paths.retain(|path| path.extension().is_some_and(|it| it == "compacted"));
        paths
    };
    let before = list_marks();
    assert_eq!(before.len(), 1);
    clock.advance(10 * COMPACTION_INTERVAL);
    drop(Store::open("/store", stepped_options(&files, &clock)).unwrap());
    assert_eq!(list_marks(), before);
}

#[test]
fn a_store_without_a_mark_is_compacted_at_its_first_writable_opening() {
    let (store, files, clock) = start();
    store.put("key", "secret", None).unwrap();
    store.delete("key").unwrap();
    drop(store);
    for path in files.paths() {
        if path.extension().is_some_and(|it| it == "compacted") {
            files.remove(&path).unwrap();
        }
    }
    drop(Store::open_read_only("/store", stepped_options(&files, &clock)).unwrap());
    assert!(is_on_disk(&files, "secret"));
    drop(Store::open("/store", stepped_options(&files, &clock)).unwrap());
    assert!(!is_on_disk(&files, "secret"));
}

#[test]
fn a_call_to_compact_also_empties_spare_segments_and_the_mapped_tail() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Options { checkpoint_bytes: 3 * SEGMENT_BYTES, ..Options::default() };
    options.log.segment_bytes = SEGMENT_BYTES;
    let store = Store::open_with(&dir, options, Durability::Mapped).unwrap();
    for _ in 0..200 {
        store.put("key", "secret".repeat(1_000), None).unwrap();
    }
    store.put("key", "public", None).unwrap();
    store.compact().unwrap();
    assert!(!is_in_dir(dir.path(), "secret") && is_in_dir(dir.path(), "public"));
}

#[test]
fn the_thread_of_a_store_frees_expired_values() {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = Store::open("/store", options(&files, &clock)).unwrap();
    store.put("key", "value", HOUR).unwrap();
    clock.advance(HOUR);
    super::wait_until(|| store.value_stats().values == 0);
}

/// The compaction replaces a checkpoint by one with the same name.
#[test]
fn a_compaction_loses_nothing_whichever_operation_fails() {
    type Fault = fn(&SimFiles, u64);
    for fault in [SimFiles::crash_at, SimFiles::fail_sync_at, SimFiles::fail_write_at] as [Fault; 3]
    {
        for operation in 1..60 {
            let files = SimFiles::new(operation);
            let options = stepped_options(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
            let store = Store::open("/store", options.clone()).unwrap();
            for n in 0..3 {
                store.put([n], [n; 5_000], None).unwrap();
            }
            store.checkpoint().unwrap();
            store.delete([1]).unwrap();
            store.checkpoint().unwrap();
            let hash = store.state_hash();
            let at = files.operations() + operation;
            fault(&files, at);
            let _: Result<(), StoreError> = store.compact();
            assert!(operation < 59 || files.operations() < at, "each operation has failed once");
            drop(store);
            if operation % 2 == 0 {
                files.power_cut()
            } else {
                files.kill()
            }
            let store = Store::open("/store", options).unwrap();
            assert_eq!(store.state_hash(), hash);
            assert_eq!(*store.get([2]).unwrap().unwrap(), [2; 5_000]);
        }
    }
}

#[test]
fn short_runs_that_never_finish_a_checkpoint_keep_a_bounded_log() {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    for run in 0..100_u8 {
        let store = Store::open("/store", stepped_options(&files, &clock)).unwrap();
        // The process ends as soon as its write has begun a checkpoint.
        files.watch(|operation| operation.path.starts_with("/store/checkpoints"));
        store.put("cached file", [run; 12_000], None).unwrap();
        files.kill();
        drop(store);
        files.watch(|_| false);
        assert!(files.used() < 8 * SEGMENT_BYTES, "run {run}: {:?}", files.paths());
    }
    let store = Store::open("/store", stepped_options(&files, &clock)).unwrap();
    assert_eq!(*store.get("cached file").unwrap().unwrap(), [99; 12_000]);
}

#[test]
fn runs_that_write_nothing_or_clear_their_writes_leave_a_small_store() {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    for run in 0..200 {
        let store = Store::open("/store", stepped_options(&files, &clock)).unwrap();
        if run >= 150 {
            store.values().in_namespace("jobs").put("job", [7; 9_000], None).unwrap();
            store.values().in_namespace("jobs").clear().unwrap();
        }
        files.kill();
        drop(store);
        assert!(files.used() < 6 * SEGMENT_BYTES, "run {run}: {:?}", files.paths());
    }
}
