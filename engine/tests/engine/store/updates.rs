//! Updates: beside other writes of their key, and those that write nothing.

use std::{
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    thread,
};

use futures::{FutureExt as _, executor::block_on};
use switchboard_engine::{AsyncStore, Batch, UpdateAction, internal::parse_integer};

use super::values::{SECOND, start};

#[test]
fn an_update_gets_its_turn_beside_increments_and_loses_none() {
    const WRITERS: usize = 4;
    let (store, _) = start();
    let is_done = AtomicBool::new(false);
    let counted = AtomicI64::new(0);
    let mut collected = 0;
    let mut calls_max = 0;
    thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    store.values().increment("requests", 1, None).unwrap();
                    counted.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..10 {
            let mut calls = 0;
            let mut taken = 0;
            let reset = |old: Option<&[u8]>| {
                calls += 1;
                is_done.fetch_or(calls > 100, Ordering::Relaxed);
                taken = old.and_then(parse_integer).unwrap_or(0);
                // Work that lasts longer than an increment.
                (0..5).for_each(|_| _ = store.put("other", "v", None).unwrap());
                Some("0")
            };
            store.values().update("requests", None, reset).unwrap();
            collected += taken;
            calls_max = calls_max.max(calls);
        }
        is_done.store(true, Ordering::Relaxed);
    });
    // Each writer may have one increment in flight when the key is reserved.
    assert!(calls_max <= 3 + WRITERS, "{calls_max} calls");
    let rest = store.values().increment("requests", 0, None).unwrap();
    assert_eq!(collected + rest, counted.into_inner());
}

#[test]
fn writes_wait_for_an_async_update_that_has_had_two_conflicts() {
    let store = AsyncStore::from(start().0);
    let mut batch = Batch::new();
    batch.put("other", "v", None).increment("k", 1, None);
    let mut waiting = store.apply(&batch).boxed();
    let mut calls = 0;
    let change = |_: Option<&[u8]>| {
        calls += 1;
        thread::scope(|scope| {
            scope.spawn(|| {
                if calls <= 2 {
                    block_on(store.put("k", "0", None)).unwrap();
                } else {
                    assert!((&mut waiting).now_or_never().is_none());
                    block_on(store.put("unrelated", "v", None)).unwrap();
                }
            });
        });
        Some("10")
    };
    block_on(store.update("k", None, change)).unwrap();
    block_on(waiting).unwrap();
    assert_eq!(*block_on(store.get("k")).unwrap().unwrap(), *b"11");
}

#[test]
fn an_update_that_waits_for_a_write_of_its_key_loses_its_reservation() {
    let (store, _) = start();
    let mut calls = 0;
    let change = |old: Option<&[u8]>| {
        calls += 1;
        if calls <= 3 {
            store.values().increment("k", 1, None).unwrap();
        }
        Some([old.unwrap_or_default(), b"0"].concat())
    };
    assert_eq!(store.values().update("k", None, change).unwrap().unwrap(), b"30");
}

#[test]
fn a_kept_value_is_not_written_and_none_still_deletes() {
    let (store, _) = start();
    let values = store.values();
    let keep = |_: Option<&[u8]>| UpdateAction::<&str>::Keep;
    store.put("k", "v", SECOND).unwrap();
    let before = store.state_hash();
    assert_eq!(values.modify("k", None, keep).unwrap(), UpdateAction::Keep);
    assert_eq!(values.modify("missing", None, keep).unwrap(), UpdateAction::Keep);
    assert_eq!(store.state_hash(), before);

    let put = UpdateAction::Put("w");
    assert_eq!(values.modify("k", None, |_| put).unwrap(), put);
    assert_eq!(values.update("k", None, |_| None::<&str>).unwrap(), None);
    assert!(store.get("k").unwrap().is_none());

    let store = AsyncStore::from(store);
    block_on(store.modify("k", None, |_| put)).unwrap();
    block_on(store.modify("k", None, keep)).unwrap();
    assert_eq!(*block_on(store.get("k")).unwrap().unwrap(), *b"w");
    block_on(store.modify("k", None, |_| UpdateAction::<&str>::Delete)).unwrap();
    assert!(block_on(store.get("k")).unwrap().is_none());
}

#[test]
#[cfg(feature = "serde")]
fn a_typed_value_can_be_kept() {
    let (store, _) = start();
    let raise_to = |new: u32| {
        move |old| if old < Some(new) { UpdateAction::Put(new) } else { UpdateAction::Keep }
    };
    assert_eq!(store.values().modify_json("k", None, raise_to(5)).unwrap(), UpdateAction::Put(5));
    assert_eq!(store.values().modify_json("k", None, raise_to(4)).unwrap(), UpdateAction::Keep);
    let store = AsyncStore::from(store);
    assert_eq!(block_on(store.modify_json("k", None, raise_to(3))).unwrap(), UpdateAction::Keep);
    assert_eq!(block_on(store.get_json("k")).unwrap(), Some(5));
}
