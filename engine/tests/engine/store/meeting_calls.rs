//! Calls that meet: dropped futures, competing updates, and scans beside batches.

use std::{
    sync::{
        Arc, Barrier,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
};

use futures::{FutureExt as _, executor::block_on};
use switchboard_engine::{
    AsyncStore, Batch, Expiry, ManualClock, Options, Store, UpdateExpiry,
    internal::{fs::sim::SimFiles, parse_integer},
};

use super::{
    START_MS,
    calls::open_mapped,
    open,
    values::{SECOND, start},
};

fn append(old: Option<&[u8]>) -> Option<Vec<u8>> {
    Some([old.unwrap_or_default(), b"x"].concat())
}

#[test]
fn a_scan_shows_nothing_older_than_a_batch_that_it_has_shown() {
    let (store, _dir) = open_mapped();
    let is_done = AtomicBool::new(false);
    let mut batch = Batch::new();
    for key in 0..40 {
        batch.increment([key], 1, None);
    }
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let page = store.values().scan("", None, 100).unwrap();
                assert!(page.iter().map(|value| parse_integer(value)).is_sorted());
            }
        });
        let applied = (0..2_000).try_for_each(|_| store.values().apply(&batch).map(drop));
        is_done.store(true, Ordering::Relaxed);
        applied.unwrap();
    });
}

#[test]
fn an_iterator_forgets_what_it_has_read_ahead_of_a_batch() {
    let (store, _) = start();
    for key in ["a", "b", "d", "e"] {
        store.put(key, "old", None).unwrap();
    }
    let mut values = store.values().iter().map(Result::unwrap);
    assert_eq!(values.nth(1).unwrap().key(), b"b");
    let mut batch = Batch::new();
    store.values().apply(batch.put("c", "new", None).delete("d").put("e", "new", None)).unwrap();
    let rest: Vec<_> = values.map(|value| [value.key(), &value].concat()).collect();
    assert_eq!(rest, [b"cnew", b"enew"]);
}

#[test]
fn threads_and_futures_that_update_one_key_take_turns() {
    let store = AsyncStore::from(start().0);
    let attempts = Arc::new(AtomicUsize::new(0));
    let counter = attempts.clone();
    let change = move |old: Option<&[u8]>| {
        counter.fetch_add(1, Ordering::Relaxed);
        append(old)
    };
    let update_twice = async |_| {
        store.update("k", None, change.clone()).await.unwrap();
        let change = change.clone();
        store.run(|store| store.values().update("k", None, change)).await.unwrap();
    };
    block_on(futures::future::join_all((0..50).map(update_twice)));
    assert_eq!(block_on(store.get("k")).unwrap().unwrap().len(), 100);
    assert!(attempts.load(Ordering::Relaxed) <= 200, "{attempts:?}");
}

#[test]
fn an_update_that_waits_for_another_one_loses_its_turn() {
    let (store, _) = start();
    let change = |old: Option<&[u8]>| {
        if old.is_none() {
            store.values().update("k", None, append).unwrap();
        }
        append(old)
    };
    assert_eq!(store.values().update("k", None, change).unwrap().unwrap(), b"xx");
}

#[test]
fn an_update_gives_a_lifetime_to_a_value_that_has_expired_meanwhile() {
    let (store, clock) = start();
    store.put("k", "old", SECOND).unwrap();
    let change = |old: Option<&[u8]>| {
        clock.advance(SECOND);
        append(old)
    };
    store.values().update("k", UpdateExpiry::if_new(5 * SECOND), change).unwrap();
    let value = store.get("k").unwrap().unwrap();
    assert_eq!(&*value, b"x");
    assert_eq!(value.info().expires_at_ms(), Some(START_MS + 7_000));
}

#[test]
fn a_blocking_sliding_read_renews_beside_a_write() {
    let (store, _) = start();
    let barrier = Barrier::new(2);
    for _ in 0..100 {
        store.put("k", "v", SECOND).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                barrier.wait();
                store.put("k", "w", Expiry::Keep).unwrap();
            });
            barrier.wait();
            store.values().get_sliding("k", 60 * SECOND).unwrap();
        });
        assert_eq!(
            store.get("k").unwrap().unwrap().info().expires_at_ms(),
            Some(START_MS + 60_000)
        );
    }
}

#[test]
fn a_sliding_read_writes_once_a_hundredth_of_the_lifetime_has_passed() {
    let (store, clock) = start();
    let two_weeks = 14 * 24 * 3_600 * SECOND;
    store.put("k", "v", two_weeks).unwrap();
    let read_expiry =
        || store.values().get_sliding("k", two_weeks).unwrap().unwrap().info().expires_at_ms();
    let first = read_expiry();
    for _ in 0..100 {
        clock.advance(two_weeks / 10_000);
        assert_eq!(read_expiry(), first);
    }
    clock.advance(SECOND);
    assert!(read_expiry() > first);
}

#[test]
fn a_blocking_call_does_not_overtake_a_dropped_write() {
    let (store, _dir) = open_mapped();
    let store = AsyncStore::from(store);
    for _ in 0..100 {
        let _ = store.put("k", [1; 5_000], None).now_or_never();
        assert!(block_on(store.run(|store| store.delete("k"))).unwrap());
    }
}

#[test]
fn a_close_frees_the_directory_although_a_dropped_read_still_runs() {
    let (store, dir) = open_mapped();
    for key in 0..20_000_u32 {
        store.put(key.to_be_bytes(), "v", None).unwrap();
    }
    let mut store = AsyncStore::from(store);
    for _ in 0..5 {
        let _ = store.scan("", None, usize::MAX).now_or_never();
        block_on(store.close()).unwrap();
        store = Store::open(&dir, Options::default()).unwrap().into();
    }
}

#[test]
fn a_failed_sync_may_have_taken_effect_and_a_refusal_has_not() {
    let files = SimFiles::new(1);
    let store = open(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
    store.put("k", "v", None).unwrap();
    assert!(!store.values().increment("k", 1, None).unwrap_err().may_have_taken_effect());
    files.crash_at(files.operations() + 1);
    assert!(store.put("k", "w", None).unwrap_err().may_have_taken_effect());
}

#[test]
fn a_namespace_is_listed_until_its_last_value_expires() {
    let (store, clock) = start();
    for key in 0..20 {
        store.values().in_namespace("b").put([key], "", SECOND).unwrap();
        store.values().in_namespace("aa").put([key], "", (key < 19).then_some(SECOND)).unwrap();
    }
    assert_eq!(store.values().namespaces().unwrap(), [&b"aa"[..], b"b"]);
    clock.advance(SECOND);
    assert_eq!(store.values().namespaces().unwrap(), [b"aa"]);
}
