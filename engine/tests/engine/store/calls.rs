//! Batches, updates, sliding lifetimes and typed values, from threads and from futures.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures::{FutureExt as _, executor::block_on, future::join_all};
use switchboard_engine::{
    AsyncStore, Batch, Durability, Expiry, Options, Store, ValueChange, ValueError,
    internal::{
        limits::{BATCH_WRITES_MAX, USER_VALUES_MAX, VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX},
        parse_integer,
    },
};

use super::values::{SECOND, start};

pub(super) fn open_mapped() -> (Store, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Store::open_with(&dir, Options::default(), Durability::Mapped).unwrap(), dir)
}

#[test]
fn a_refused_batch_changes_nothing_and_tells_no_watcher() {
    let (store, _dir) = open_mapped();
    let version = store.put("text", "a", None).unwrap();
    store.set_value_memory_limit(10_000);
    let watch = store.values().watch("").unwrap();
    let refuse = |add: &dyn Fn(&mut Batch)| {
        let mut batch = Batch::new();
        add(batch.put("new", "v", None).delete("gone"));
        store.values().apply(&batch).unwrap_err()
    };
    let conflict = refuse(&|it| _ = it.require_version("text", version + 1));
    assert!(matches!(conflict, ValueError::Conflict { version: found } if found == version));
    assert!(matches!(refuse(&|it| _ = it.increment("text", 1, None)), ValueError::NotAnInteger));
    assert!(matches!(refuse(&|it| _ = it.of_user("").delete("k")), ValueError::NoUser));
    let fill = |it: &mut Batch, count: usize, bytes| {
        (0..count).for_each(|n| _ = it.put(n.to_string(), vec![0; bytes], None));
    };
    assert!(matches!(refuse(&|it| fill(it, 3, 4_000)), ValueError::MemoryFull { .. }));
    assert!(matches!(refuse(&|it| fill(it, 2, VALUE_BYTES_MAX)), ValueError::TooLong(_)));
    let too_many = refuse(&|it| fill(it, BATCH_WRITES_MAX - 1, 0));
    assert!(matches!(too_many, ValueError::TooManyWrites { count: 1_025 }));
    assert!(watch.wait(Duration::ZERO).unwrap().is_none());
    assert_eq!(store.values().count().unwrap(), 1);
}

#[test]
fn the_largest_batch_fits_into_a_new_store() {
    let (store, _dir) = open_mapped();
    let mut batch = Batch::new();
    let name = [b'n'; 64];
    (0..BATCH_WRITES_MAX).for_each(|n| _ = batch.put(format!("{n:768}"), "", Duration::MAX));
    let values = store.values().of_user(&name).in_namespace(&name);
    values.apply(&batch).unwrap();
    assert_eq!(values.clear().unwrap(), BATCH_WRITES_MAX as u64);
}

#[test]
fn a_batch_cannot_give_a_user_too_many_values() {
    let (store, _dir) = open_mapped();
    let values = store.values().of_user("ann");
    for first in (0..USER_VALUES_MAX).step_by(BATCH_WRITES_MAX) {
        let mut batch = Batch::new();
        (first..).take(BATCH_WRITES_MAX).for_each(|n| _ = batch.put(n.to_be_bytes(), "", None));
        values.apply(&batch).unwrap();
    }
    let mut batch = Batch::new();
    assert!(matches!(values.put("more", "", None), Err(ValueError::UserFull)));
    assert!(matches!(values.apply(batch.put("more", "", None)), Err(ValueError::UserFull)));
    values.apply(batch.delete(0_u64.to_be_bytes())).expect("the batch also makes room");
    values.in_namespace("other").put("more", "", None).unwrap();
    values.put("more", "again", None).expect("it adds no value");
    values.delete("more").unwrap();
    values.put("last", "", None).expect("the deletion has made room");
    assert!(matches!(values.put("more", "", None), Err(ValueError::UserFull)));
}

#[test]
fn a_reader_never_sees_half_of_a_batch() {
    let (store, _dir) = open_mapped();
    let is_done = AtomicBool::new(false);
    let read = |key: &str| store.get(key).unwrap().map_or(0, |it| parse_integer(&it).unwrap());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert!(read("k00") <= read("k99"));
            }
        });
        let mut batch = Batch::new();
        (0..100).for_each(|n| _ = batch.increment(format!("k{n:02}"), 1, None));
        (0..300).for_each(|_| _ = store.values().apply(&batch));
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!(read("k50"), 300);
}

#[test]
fn concurrent_updates_lose_none() {
    let (store, _dir) = open_mapped();
    let append = |old: Option<&[u8]>| Some([old.unwrap_or_default(), b"x"].concat());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..200).for_each(|_| _ = store.values().update("k", None, append)));
        }
    });
    assert_eq!(store.get("k").unwrap().unwrap().len(), 800);
}

#[test]
fn a_sliding_lifetime_starts_again_with_each_read_and_most_reads_write_nothing() {
    let (store, clock) = start();
    let ttl = 100 * SECOND;
    let values = store.values();
    values.put("k", "v", ttl).unwrap();
    values.put("longer", "v", 9 * ttl).unwrap();
    for _ in 0..5 {
        clock.advance(ttl - SECOND);
        let renewed = values.get_sliding("k", ttl).unwrap().unwrap();
        let applied = store.state_hash().0;
        assert_eq!(values.get_sliding("k", ttl).unwrap().unwrap().info(), renewed.info());
        values.get_sliding("longer", ttl).unwrap().unwrap();
        assert_eq!(store.state_hash().0, applied);
    }
    clock.advance(ttl);
    assert!(values.get_sliding("k", ttl).unwrap().is_none());
    assert!(values.get("longer").unwrap().is_some());
}

#[test]
fn clearing_a_namespace_leaves_its_neighbours_and_the_values_of_users() {
    let (store, _dir) = open_mapped();
    let web = store.values().in_namespace("web");
    let others = [store.values(), store.values().in_namespace("wec"), web.of_user("ann")];
    others.iter().for_each(|values| _ = values.put("k", "v", None));
    (0..2_000).for_each(|n| _ = web.put(format!("{n:VALUE_KEY_BYTES_MAX$}"), "", None));
    assert_eq!((web.clear().unwrap(), web.count().unwrap()), (2_000, 0));
    assert!(others.iter().all(|values| values.iter().count() == 1));
}

#[test]
fn an_iterator_goes_on_while_its_own_thread_writes_and_yields_nothing_expired() {
    let (store, clock) = start();
    (0..40_u8).for_each(|n| _ = store.put([n], "", if n < 30 { None } else { Some(SECOND) }));
    let delete = |value: Result<switchboard_engine::Value, _>| {
        clock.advance(SECOND / 25);
        assert!(store.delete(value.unwrap().key()).unwrap());
    };
    assert_eq!(store.values().iter().map(delete).count(), 30);
    let mut too_long = store.values().prefix([0; VALUE_KEY_BYTES_MAX + 1]);
    assert!(
        matches!(too_long.next(), Some(Err(ValueError::TooLong(_)))) && too_long.next().is_none()
    );
}

#[test]
fn debug_prints_no_value_and_no_key() {
    let (store, _) = start();
    let mut batch = Batch::new();
    store.values().apply(batch.put("secret", "secret", None)).unwrap();
    let value = store.get("secret").unwrap().unwrap();
    let iterator = store.values().iter();
    let text = format!("{store:?} {batch:?} {value:?} {:?} {iterator:?}", value.info());
    assert!(!text.contains("secret") && !text.contains("115, 101") && text.len() < 200, "{text}");
}

#[test]
#[cfg(feature = "serde")]
fn a_value_of_another_type_is_an_error_that_does_not_quote_it() {
    let (store, _) = start();
    let values = store.values();
    values.put_json("k", "secret", None).unwrap();
    let error = values.update_json::<u32>("k", None, |_| None).unwrap_err();
    assert!(
        matches!(error, ValueError::WrongType { .. }) && !format!("{error:?}").contains("secret")
    );
    assert_eq!(values.get_json("k").unwrap(), Some("secret".to_owned()));
    let pairs = std::collections::BTreeMap::from([((1, 2), 3)]);
    assert!(matches!(values.put_json("k", &pairs, None), Err(ValueError::NotEncodable { .. })));
    let count = |old: Option<u32>| Some(old.unwrap_or(0) + 1);
    assert_eq!(values.update_json("n", None, count).unwrap(), Some(1));
}

#[test]
fn async_writes_share_their_syncs_and_need_no_thread_each() {
    let dir = tempfile::tempdir().unwrap();
    let store = AsyncStore::from(Store::open(&dir, Options::default()).unwrap());
    let mut sums = block_on(join_all((0..5_000).map(|_| store.increment("n", 1, None))));
    sums.sort_by_key(|sum| *sum.as_ref().unwrap());
    assert!(sums.into_iter().map(Result::unwrap).eq(1..=5_000));
    // A write whose future is dropped takes effect too, at the latest when the store is closed.
    let _ = store.put("dropped", "v", None).now_or_never();
    block_on(store.close()).unwrap();
    assert!(Store::open(&dir, Options::default()).unwrap().get("dropped").unwrap().is_some());
}

#[test]
fn async_calls_are_those_of_the_blocking_store() {
    let (store, clock) = start();
    let store = AsyncStore::from(store).in_namespace("web");
    block_on(async {
        let mut watch = store.watch("a").await.unwrap();
        let version = store.put_if_absent("a", "1", SECOND).await.unwrap();
        assert!(store.put_if_absent("a", "2", None).await.is_err());
        let mut batch = Batch::new();
        batch.require_version("a", version).put("b", [7; 5_000], None);
        store.apply(&batch).await.unwrap();
        let renewed = store.get_sliding("a", 2 * SECOND).await.unwrap().unwrap();
        assert_eq!(renewed.info().expires_at_ms(), Some(super::START_MS + 2_000));
        let double = |old: Option<&[u8]>| old.map(|it| it.repeat(2));
        assert_eq!(store.update("a", Expiry::Keep, double).await.unwrap().unwrap(), b"11");
        assert_eq!(*store.scan("", Some(b"a"), 9).await.unwrap()[0], [7; 5_000]);
        clock.advance(2 * SECOND);
        assert!(store.get("a").await.unwrap().is_none());
        assert_eq!(store.clear().await.unwrap(), 1);
        store.close().await.unwrap();
        use ValueChange::{Expired, Touched, Written};
        for change in [Written, Touched, Written, Expired] {
            assert_eq!(watch.wait().await.unwrap().change, change);
        }
        assert!(matches!(watch.wait().await, Err(ValueError::WatchEnded)));
    });
}
