//! The real memory of a process with a store, with the system's allocator.

use std::{ops::Range, path::Path, process::Command, sync::Arc, thread};

use switchboard_engine::{
    DeviceId, Durability, ManualClock, Options, Store,
    internal::{Ack, MachineMemory, StoreCommands as _, log::WriterMode},
};

use super::{START_MS, message, run_alone};

const SESSIONS: u64 = 32_000;
const SESSION_BYTES: usize = 2_000;
const WORKERS: u64 = 4;
/// Names the directory that a test fills, instead of running.
const FIRST_RUN_DIR: &str = "SWITCHBOARD_TEST_FIRST_RUN";

/// The store has no threads, so its upkeep runs only when a test says so.
fn options() -> Options {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let mut options = Options { clock, checkpoint_bytes: u64::MAX, ..Options::default() };
    options.log.writer = WriterMode::Stepped;
    options.log.segment_bytes = 8 << 20;
    options
}

fn open(dir: &Path) -> Store {
    Store::open_with(dir, options(), Durability::Mapped).unwrap()
}

fn resident_kib() -> u64 {
    MachineMemory::find("/".as_ref()).resident_bytes().unwrap() >> 10
}

/// The most that the process has ever had, without the pages of files.
fn peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let read = |name| {
        let line = status.lines().find(|line| line.starts_with(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
    };
    read("VmHWM:") - read("RssFile:") - read("RssShmem:")
}

/// Saves the sessions of `users` in a scattered order.
fn save(store: &Store, users: Range<u64>, bytes: usize) {
    for user in users {
        let key = format!("session:{}", user * 7_919 % SESSIONS);
        store.put(key, &[7; 4_096][..bytes], None).unwrap();
    }
}

/// The workers take turns, so that the result does not depend on how they are scheduled.
fn save_on_workers(store: &Store, users: Range<u64>, bytes: usize) {
    if users.is_empty() {
        return;
    }
    let share_end = users.end.min(users.start + SESSIONS / WORKERS);
    thread::scope(|scope| {
        scope.spawn(|| {
            save(store, users.start..share_end, bytes);
            // This thread lives on, so the allocator gives the next one another arena.
            save_on_workers(store, share_end..users.end, bytes);
        });
    });
}

/// Runs `test` alone, on a store that another process has filled.
fn run_after_restart(name: &str, test: impl FnOnce(Store)) {
    if let Some(dir) = std::env::var_os(FIRST_RUN_DIR) {
        let store = open(dir.as_ref());
        save(&store, 0..SESSIONS, SESSION_BYTES);
        return store.checkpoint().unwrap();
    }
    run_alone(name, || {
        let dir = tempfile::tempdir().unwrap();
        let mut first_run = Command::new(std::env::current_exe().unwrap());
        assert!(
            first_run.arg(name).env(FIRST_RUN_DIR, dir.path()).output().unwrap().status.success()
        );
        test(open(dir.path()));
    });
}

#[test]
fn memory_stays_when_other_threads_renew_all_values_after_a_restart() {
    run_after_restart(
        "memory_stays_when_other_threads_renew_all_values_after_a_restart",
        |store| {
            let at_start = resident_kib();
            save_on_workers(&store, 0..SESSIONS, SESSION_BYTES);
            assert_eq!(store.usage().unwrap().keys, SESSIONS);
            assert!(
                resident_kib() * 10 < at_start * 13,
                "{at_start} KiB became {}",
                resident_kib()
            );
        },
    );
}

#[test]
fn memory_follows_values_that_shrink_and_is_not_needed_twice_meanwhile() {
    run_after_restart(
        "memory_follows_values_that_shrink_and_is_not_needed_twice_meanwhile",
        |store| {
            let at_start = resident_kib();
            // The others stay, and would hold most pages of the allocator.
            save_on_workers(&store, 0..SESSIONS / 2, 10);
            let before = resident_kib();
            let state = store.state_hash();
            std::fs::write("/proc/self/clear_refs", "5").unwrap();
            thread::scope(|scope| drop(scope.spawn(|| store.step_upkeep())));

            let value_kib = store.usage().unwrap().memory_bytes >> 10;
            assert!(peak_kib() < before + value_kib / 3, "{before} KiB became {}", peak_kib());
            assert!(resident_kib() < at_start * 3 / 4, "{at_start} KiB became {}", resident_kib());
            assert_eq!(store.state_hash(), state);
        },
    );
}

const RECIPIENTS: u64 = 70_000;

fn list_recipients(first: u64) -> impl Iterator<Item = DeviceId> {
    (first..first + 500).map(|user| DeviceId::new(format!("user-{user}"), 1))
}

/// Queues ten messages for each recipient. Ids and the log's cache take hardly any memory.
fn open_with_messages(dir: &Path) -> Store {
    let mut options = options();
    options.rules.dedup_ids_max = 10_000;
    options.log.recent_bytes_max = 1 << 20;
    let store = Store::open_with(dir, options, Durability::Mapped).unwrap();
    for id in 0..10 {
        for first in (0..RECIPIENTS).step_by(500) {
            let messages = list_recipients(first).map(|device| message(id, &device, b""));
            store.enqueue(&Vec::from_iter(messages)).unwrap();
        }
    }
    store
}

/// `fill` returns something large, and `free` has to give most of its memory back.
fn check_memory_comes_back<T, Kept>(fill: impl FnOnce() -> T, free: impl FnOnce(T) -> Kept) {
    let at_start = resident_kib();
    let filled = fill();
    // The program's own blocks lie above those of the store, so that glibc returns none by itself.
    let _own_blocks = std::hint::black_box(Vec::from_iter((0..100).map(|_| vec![1_u8; 50_000])));
    let full = resident_kib();
    let _kept = free(filled);
    let left = resident_kib();
    assert!(left < at_start + (full - at_start) / 2, "{at_start}, then {full}, then {left} KiB");
}

#[test]
fn memory_comes_back_after_a_drain() {
    run_alone("memory_comes_back_after_a_drain", || {
        let dir = tempfile::tempdir().unwrap();
        let drain = |store: Store| {
            for first in (0..RECIPIENTS).step_by(500) {
                let ack = |device| Ack { device, epoch: 0, up_to_seq: u64::MAX, seqs: Vec::new() };
                store.ack_batch(&Vec::from_iter(list_recipients(first).map(ack))).unwrap();
            }
            for _ in 0..6 {
                store.step_upkeep();
            }
            store
        };
        check_memory_comes_back(|| open_with_messages(dir.path()), drain);
    });
}

#[test]
fn memory_comes_back_after_a_close() {
    run_alone("memory_comes_back_after_a_close", || {
        let dir = tempfile::tempdir().unwrap();
        check_memory_comes_back(|| open_with_messages(dir.path()), |store| store.close().unwrap());
    });
}

#[test]
fn memory_comes_back_after_a_dropped_snapshot() {
    run_alone("memory_comes_back_after_a_dropped_snapshot", || {
        let dir = tempfile::tempdir().unwrap();
        let _store = open_with_messages(dir.path());
        check_memory_comes_back(|| Store::open_snapshot(&dir, options()).unwrap(), drop);
    });
}
