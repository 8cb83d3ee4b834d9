//! On which threads the calls of the embedded directory run.

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{Arc, Barrier, Mutex},
    thread,
    time::{Duration, SystemTime},
};

use futures::{FutureExt as _, executor::block_on, future::try_join_all};
use switchboard_engine::{
    AsyncStore, Clock, Directory, DirectoryError, Durability, ManualClock, Options, Store,
    directory::Connection,
};

use super::{
    START_MS,
    calls::open_mapped,
    directory::{fresh_login_time, login_time},
    values::start,
};

/// Each commit and each fetch reads the clock, so this learns the names of their threads.
#[derive(Debug)]
struct WatchedClock {
    clock: ManualClock,
    threads: Mutex<BTreeSet<String>>,
}

impl Clock for WatchedClock {
    fn unix_ms(&self) -> u64 {
        self.threads.lock().unwrap().insert(name_this_thread());
        self.clock.unix_ms()
    }

    fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }
}

fn name_this_thread() -> String {
    thread::current().name().unwrap_or_default().to_owned()
}

fn connect_all(directory: &Directory, count: usize, issued_at: SystemTime) -> Vec<Connection> {
    let gateway = block_on(directory.gateway("edge")).unwrap();
    let logins = (0..count).map(|user| gateway.connect((format!("user-{user}"), 1), issued_at));
    block_on(try_join_all(logins)).unwrap()
}

#[test]
fn a_blocking_call_runs_on_the_thread_of_its_caller() {
    for durability in [Durability::Synced, Durability::Mapped] {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::at_unix_ms(START_MS);
        let clock = Arc::new(WatchedClock { clock, threads: Mutex::default() });
        let options = Options { clock: clock.clone(), ..Options::default() };
        let store = Store::open_with(&dir, options, durability).unwrap();
        let directory = store.directory();
        let gateway = directory.gateway("edge").unwrap();
        directory.send(("alice", 1), 1, "bob", "in a file").unwrap();
        store.checkpoint().unwrap();
        let bob = gateway.connect(("bob", 1), login_time()).unwrap();
        bob.ack(&bob.next().unwrap().unwrap()).unwrap();
        assert!(directory.devices("bob").unwrap()[0].is_connected);
        bob.close().unwrap();
        directory.erase("bob").unwrap();

        let mut threads = clock.threads.lock().unwrap().clone();
        threads.remove("store-upkeep");
        assert_eq!(threads, [name_this_thread()].into());
    }
}

#[test]
fn an_async_read_from_memory_is_ready_at_once() {
    let directory = Directory::from(start().0);
    let connection = connect_all(&directory, 1, login_time()).remove(0);
    block_on(directory.send(("alice", 1), 1, "user-0", "hello")).unwrap();
    assert_eq!(connection.next().now_or_never().unwrap().unwrap().unwrap().body(), "hello");
    let devices = directory.devices("user-0").now_or_never().unwrap().unwrap();
    assert_eq!(devices[0].waiting_messages, 1);
}

#[test]
fn a_message_that_an_async_read_has_found_expired_stays_expired() {
    let (store, clock) = start();
    let store = AsyncStore::from(store);
    let directory = store.directory();
    let connection = connect_all(&directory, 1, login_time()).remove(0);
    let ttl = Duration::from_millis(100);
    let read_log_time = || block_on(store.run(|store| store.stats().log_time_ms));

    block_on(directory.send_with_ttl(("alice", 1), 1, "user-0", "brief", ttl)).unwrap();
    block_on(directory.send(("alice", 1), 2, "user-0", "lasting")).unwrap();
    clock.advance(ttl);
    assert_eq!(block_on(connection.next()).unwrap().unwrap().body(), "lasting");
    assert_eq!(read_log_time(), START_MS + 100);

    block_on(directory.send_with_ttl(("alice", 1), 3, "user-0", "brief", ttl)).unwrap();
    clock.advance(ttl);
    assert_eq!(block_on(directory.devices("user-0")).unwrap()[0].waiting_messages, 1);
    assert_eq!(read_log_time(), START_MS + 200);
}

#[test]
#[cfg(target_os = "linux")]
fn a_login_storm_needs_no_threads_and_reads_from_the_disk_need_few() {
    use switchboard_engine::internal::read_pool::READ_THREADS_MAX;

    let count_threads = || std::fs::read_dir("/proc/self/task").unwrap().count();
    super::run_alone("a_login_storm_needs_no_threads_and_reads_from_the_disk_need_few", || {
        let without_store = count_threads();
        let (store, _dir) = open_mapped();
        let blocking = store.directory();
        for user in 0..1_000 {
            blocking.send(("alice", 1), 1, format!("user-{user}"), "in a file").unwrap();
        }
        store.checkpoint().unwrap();
        let store = AsyncStore::from(store);
        let connections = connect_all(&store.directory(), 3_000, fresh_login_time());
        let (with_mail, empty) = connections.split_at(1_000);
        // One thread may still remove the files of the log.
        let permanent = without_store + 5 + 1;

        assert!(empty.iter().all(|connection| connection.next().now_or_never().is_none()));
        assert!(count_threads() <= permanent, "{} threads", count_threads());

        let messages = block_on(try_join_all(with_mail.iter().map(Connection::next))).unwrap();
        assert_eq!(messages.iter().flatten().count(), 1_000);
        block_on(try_join_all((0..1_000).map(|_| store.scan("", None, 10)))).unwrap();
        assert!(count_threads() <= permanent + READ_THREADS_MAX, "{} threads", count_threads());
    });
}

#[test]
fn readers_that_have_stalled_during_a_read_from_the_disk_hold_up_no_other() {
    let (store, _) = start();
    for user in 0..200 {
        store.directory().send(("alice", 1), 1, format!("user-{user}"), "in a file").unwrap();
    }
    store.checkpoint().unwrap();
    let connections = connect_all(&store.into(), 200, login_time());
    let (last, stalled) = connections.split_last().unwrap();
    for connection in stalled {
        let _ = pin!(connection.next()).now_or_never();
    }
    assert_eq!(block_on(last.next()).unwrap().unwrap().body(), "in a file");
}

#[test]
fn a_store_closes_beside_threads_whose_calls_overlap() {
    const THREADS: u16 = 8;
    let (store, _) = start();
    let directory = store.directory();
    let have_begun = Barrier::new(usize::from(THREADS) + 1);
    let call_until_closed = || {
        have_begun.wait();
        loop {
            if let Err(error) = directory.send(("alice", 1), 1, "bob", "") {
                return assert!(matches!(error, DirectoryError::Closed), "{error}");
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(call_until_closed);
        }
        have_begun.wait();
        directory.send(("alice", 1), 2, "bob", "").unwrap();
        store.close().unwrap();
    });
}
