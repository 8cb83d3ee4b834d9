//! A process forks while it has a store open. A fork copies the locks that other tests hold, so each
//! test runs alone.

use std::{
    io::{self, Read as _, Write as _},
    panic::{self, AssertUnwindSafe},
    thread,
    time::{Duration, SystemTime},
};

use futures::executor::block_on;
use switchboard_engine::{
    AsyncStore, Clock as _, DeviceId, DirectoryError, Durability, Options, Store, StoreError,
    SystemClock, ValueError, WriteMethod, directory::ConnectionEnd, internal::StoreCommands as _,
};

use super::{expired::AT_ONCE, message, run_alone, values::SECOND};

// SAFETY: the signatures are those of POSIX. `alarm` and `_exit` take no pointer and accept any number.
unsafe extern "C" {
    safe fn alarm(seconds: u32) -> u32;
    safe fn _exit(code: i32) -> !;
    fn fork() -> i32;
    fn waitpid(process: i32, status: *mut i32, options: i32) -> i32;
}

/// Calls `work` in a forked child, with its copy of `inherited`. Returns `inherited` and the child.
fn fork_with<T>(inherited: T, work: impl FnOnce(T)) -> (T, i32) {
    // SAFETY: the child runs only `work`, and never returns to the test harness.
    let child = unsafe { fork() };
    assert!(child >= 0);
    if child == 0 {
        // Ends a child that hangs.
        alarm(60);
        let outcome = panic::catch_unwind(AssertUnwindSafe(|| work(inherited)));
        _exit(outcome.is_err().into());
    }
    (inherited, child)
}

fn expect_success(child: i32) {
    let mut status = -1;
    // SAFETY: `status` is valid for the call.
    assert_eq!(unsafe { waitpid(child, &raw mut status, 0) }, child);
    assert_eq!(status, 0, "the child has failed or hangs");
}

#[track_caller]
fn expect_forked<T>(result: Result<T, ValueError>) {
    assert!(matches!(result, Err(error @ ValueError::Forked) if !error.may_have_taken_effect()));
}

#[track_caller]
fn expect_closed<T>(result: Result<T, StoreError>) {
    assert!(matches!(result.err(), Some(StoreError::Closed)));
}

fn try_all_calls(store: &Store) {
    let values = store.values();
    let bob = DeviceId::new("bob", 1);
    expect_forked(store.get("bob"));
    expect_forked(store.put("bob", "v", None));
    expect_forked(store.delete("bob"));
    expect_forked(values.get_sliding("bob", SECOND));
    expect_forked(values.update("bob", None, |_| Some("v")));
    expect_forked(values.scan("", None, 10));
    expect_forked(values.clear());
    expect_forked(values.count());
    expect_forked(values.namespaces());
    expect_forked(values.watch(""));
    expect_forked(values.keep_expired(SECOND));
    expect_forked(values.take_expired(AT_ONCE));
    assert_eq!(values.iter().count(), 1, "one error");
    expect_closed(store.claim(&bob, 1, 1));
    expect_closed(store.release(&bob, 0));
    expect_closed(store.enqueue(&[message(1, &bob, b"hello")]));
    expect_closed(store.fetch(&bob, 0, 10));
    expect_closed(store.stat(&bob));
    expect_closed(store.erase("bob"));
    expect_closed(store.sync());
    expect_closed(store.checkpoint());
    expect_closed(store.compact());
    assert!(store.back_up(io::sink()).is_err() && store.usage().is_err());
    assert!(store.session(b"bob", 1).is_none() && store.locate(b"bob").sessions.is_empty());
    store.step_upkeep();
}

#[test]
fn a_forked_child_is_refused_and_changes_no_file() {
    run_alone("a_forked_child_is_refused_and_changes_no_file", || {
        for durability in [Durability::Synced, Durability::Mapped] {
            let dir = tempfile::tempdir().unwrap();
            let store = Store::open_with(&dir, Options::default(), durability).unwrap();
            store.put("bob", "logged in", None).unwrap();
            store.claim(&DeviceId::new("bob", 1), 1, 1).unwrap();
            let watch = store.values().watch("").unwrap();
            let (store, dropping) = fork_with(store, |store| {
                try_all_calls(&store);
                expect_forked(watch.wait(Duration::MAX));
            });
            let (store, closing) = fork_with(store, |store| expect_closed(store.close()));
            store.put("alice", "logged in", None).unwrap();
            expect_success(dropping);
            expect_success(closing);

            assert!(Store::open(&dir, Options::default()).is_err(), "the parent keeps its lock");
            store.put("carol", "logged in", None).unwrap();
            store.close().unwrap();
            assert_eq!(Store::open(&dir, Options::default()).unwrap().values().count().unwrap(), 3);
        }
    });
}

#[test]
fn a_forked_child_is_refused_by_an_async_store_and_can_open_its_own() {
    run_alone("a_forked_child_is_refused_by_an_async_store_and_can_open_its_own", || {
        let dir = tempfile::tempdir().unwrap();
        let store = AsyncStore::from(Store::open(&dir, Options::default()).unwrap());
        // The pool of threads then has an idle one.
        block_on(store.count()).unwrap();
        let mut watch = block_on(store.watch("")).unwrap();
        let (mut parent_has_closed, mut on_close) = io::pipe().unwrap();
        let (store, child) = fork_with(store, |store| {
            block_on(async {
                expect_forked(store.get("k").await);
                expect_forked(store.put("k", "v", None).await);
                expect_forked(store.update("k", None, |_| Some("v")).await);
                expect_forked(store.count().await);
                expect_forked(store.watch("").await);
                assert!(watch.wait().await.is_err());
                store.run(try_all_calls).await;
                expect_closed(store.close().await);

                parent_has_closed.read_exact(&mut [0]).unwrap();
                let own = AsyncStore::from(Store::open(&dir, Options::default()).unwrap());
                own.put("k", "of the child", None).await.unwrap();
                assert_eq!(own.count().await.unwrap(), 1);
                own.close().await.unwrap();
            });
        });
        block_on(store.close()).unwrap();
        on_close.write_all(&[0]).unwrap();
        expect_success(child);
        let store = Store::open(&dir, Options::default()).unwrap();
        assert_eq!(*store.get("k").unwrap().unwrap(), *b"of the child");
    });
}

#[test]
fn a_daemon_opens_the_store_that_its_parent_has_left_open() {
    run_alone("a_daemon_opens_the_store_that_its_parent_has_left_open", || {
        let dir = tempfile::tempdir().unwrap();
        let (mut result, mut on_success) = io::pipe().unwrap();
        let (mut parent_has_ended, mut on_end) = io::pipe().unwrap();
        let ((), parent) = fork_with((), |()| {
            let store = Store::open(&dir, Options::default()).unwrap();
            store.put("k", "v", None).unwrap();
            let (store, _daemon) = fork_with(store, |store| {
                drop(store);
                parent_has_ended.read_exact(&mut [0]).unwrap();
                let store = Store::open(&dir, Options::default()).unwrap();
                on_success.write_all(&store.get("k").unwrap().unwrap()).unwrap();
            });
            std::mem::forget(store);
        });
        expect_success(parent);
        drop(on_success);
        on_end.write_all(&[0]).unwrap();
        let mut found = String::new();
        result.read_to_string(&mut found).unwrap();
        assert_eq!(found, "v");
    });
}

fn small_options() -> Options {
    let mut options = Options::default();
    options.log.segment_bytes = 64 << 10;
    options.log.method = WriteMethod::Buffered;
    options
}

#[test]
fn the_sleeping_threads_of_a_parent_do_not_disturb_the_store_of_a_child() {
    run_alone("the_sleeping_threads_of_a_parent_do_not_disturb_the_store_of_a_child", || {
        let root = tempfile::tempdir().unwrap();
        let open = |name: String| Store::open(root.path().join(name), small_options()).unwrap();
        let inherited: Vec<Store> = (0..4).map(|n| open(format!("parent {n}"))).collect();
        inherited.iter().for_each(|store| store.compact().unwrap());
        for worker in 0..8 {
            let ((), child) = fork_with((), |()| {
                let store = open(format!("child {worker}"));
                let count =
                    || (0..20).for_each(|_| _ = store.values().increment("n", 1, None).unwrap());
                thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(count)));
                assert_eq!(*store.get("n").unwrap().unwrap(), *b"80");
                store.close().unwrap();
            });
            expect_success(child);
        }
    });
}

#[test]
fn children_come_and_go_while_the_parent_writes() {
    run_alone("children_come_and_go_while_the_parent_writes", || {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open_with(&dir, small_options(), Durability::Mapped).unwrap();
        let increment = || store.values().increment("n", 1, None).unwrap();
        let counted = thread::scope(|scope| {
            let forker = scope.spawn(|| {
                (0..20).for_each(|_| expect_success(fork_with(&store, try_all_calls).1));
            });
            while !forker.is_finished() {
                increment();
            }
            increment()
        });
        store.close().unwrap();
        let store = Store::open(&dir, small_options()).unwrap();
        assert_eq!(store.values().increment("n", 0, None).unwrap(), counted);
    });
}

#[test]
fn a_forked_child_cannot_use_the_directory_and_ends_no_session() {
    run_alone("a_forked_child_cannot_use_the_directory_and_ends_no_session", || {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir, Options::default()).unwrap();
        let directory = store.directory();
        let issued_at =
            SystemTime::UNIX_EPOCH + Duration::from_millis(SystemClock::new().unix_ms());
        let gateway = directory.gateway("edge").unwrap();
        let bob = gateway.connect(("bob", 1), issued_at).unwrap();
        let watch = directory.watch(["bob"]).unwrap();
        let ((_gateway, bob, _watch), child) =
            fork_with((gateway, bob, watch), |(gateway, bob, mut watch)| {
                let errors = [
                    bob.next().err(),
                    bob.send(1, "bob", "").err(),
                    watch.next().err(),
                    directory.locate("bob").err(),
                    directory.revoke("bob").err(),
                    directory.gateway("other").err(),
                    gateway.connect(("ann", 1), issued_at).err(),
                    gateway.close().err(),
                ];
                assert!(errors.iter().all(|it| matches!(it, Some(DirectoryError::Forked))));
                assert_eq!(bob.ended(), ConnectionEnd::Closed);
            });
        expect_success(child);
        bob.send(1, "bob", "hello").unwrap();
        assert_eq!(bob.next().unwrap().unwrap().body(), "hello");
    });
}
