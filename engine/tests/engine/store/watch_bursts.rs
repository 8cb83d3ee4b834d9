//! Watches beside bursts of changes.

use std::{iter, sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _};
use switchboard_engine::{
    AsyncValues, Batch, ManualClock, Options, Store, ValueChange, ValueError, ValueInfo,
    ValueWatch,
    internal::{
        fs::sim::SimFiles,
        limits::{WATCH_BYTES_MAX, WATCH_LAG_BYTES},
        log::WriterMode,
    },
};

use super::{START_MS, options, values::SECOND};

const LONG_KEY_BYTES: usize = 8_000;

/// The store has no threads, so only its callers free expired values.
fn open_stepped(files: &SimFiles, clock: &Arc<ManualClock>) -> Store {
    let mut options = Options { checkpoint_bytes: u64::MAX, ..options(files, clock) };
    options.log.writer = WriterMode::Stepped;
    options.log.segment_bytes = 8 << 20;
    Store::open("/store", options).unwrap()
}

fn start() -> (Store, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    (open_stepped(&SimFiles::new(1), &clock), clock)
}

fn put_all(store: &Store, keys: impl Iterator<Item = String>, value: &[u8], ttl: Option<Duration>) {
    for keys in Vec::from_iter(keys).chunks(128) {
        let mut batch = Batch::new();
        for key in keys {
            batch.put(key, value, ttl);
        }
        store.values().apply(&batch).unwrap();
    }
}

fn long_keys(count: u64) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("{number:08}") + &"k".repeat(LONG_KEY_BYTES - 8))
}

fn read_all(watch: &ValueWatch) -> impl Iterator<Item = (ValueChange, ValueInfo)> {
    iter::from_fn(|| watch.wait(Duration::ZERO).unwrap())
}

#[test]
fn a_watcher_that_writes_hears_of_all_sessions_that_expired_overnight() {
    const SESSIONS: usize = 20_000;
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = open_stepped(&files, &clock);
    put_all(&store, (0..SESSIONS).map(|it| format!("session:{it}")), b"ann", Some(SECOND));
    put_all(&store, (0..SESSIONS).map(|it| format!("cart:session:{it}")), b"tea", None);
    store.close().unwrap();
    clock.advance(10 * 3_600 * SECOND);

    let store = open_stepped(&files, &clock);
    let watch = store.values().watch("session:").unwrap();
    // Each of these writes frees further sessions.
    let mut batch = Batch::new();
    for (count, (change, session)) in (1..).zip(read_all(&watch)) {
        assert_eq!(change, ValueChange::Expired);
        batch.delete([b"cart:", session.key()].concat());
        if count % 20 == 0 {
            store.values().apply(&std::mem::take(&mut batch)).unwrap();
        }
    }
    assert_eq!(store.values().count().unwrap(), 0);
}

#[test]
fn watches_have_room_for_the_removal_of_100_000_keys() {
    let (store, _) = start();
    put_all(&store, (0..100_000).map(|it| format!("{it:0100}")), b"v", None);
    let watch = store.values().watch("").unwrap();
    let values = AsyncValues::from(store);
    let mut stream = values.watch("").now_or_never().unwrap().unwrap();
    assert_eq!(futures::executor::block_on(values.clear()).unwrap(), 100_000);
    assert_eq!(read_all(&watch).count(), 100_000);
    let events = iter::from_fn(|| stream.next().now_or_never());
    assert_eq!(events.map(Option::unwrap).count(), 100_000);
}

#[test]
fn a_watch_that_is_far_behind_keeps_the_changes_and_lets_their_values_go() {
    let (store, _) = start();
    let watch = store.values().watch("").unwrap();
    put_all(&store, (0..20_000).map(|it| format!("{}", it % 128)), &[7; 4_096], None);
    let changes = Vec::from_iter(read_all(&watch).map(|(_, info)| info));
    assert_eq!(changes.len(), 20_000);
    assert!(changes.iter().all(|info| info.size() == 4_096));
    let values = changes.into_iter().map_while(|info| info.into_small_value().ok());
    let count = values.inspect(|value| assert_eq!(**value, [7; 4_096])).count();
    assert!((16_384..19_000).contains(&count), "{count}");
}

#[test]
fn a_watch_ends_beyond_its_bytes_and_no_write_waits_for_it() {
    let (store, _) = start();
    let count = WATCH_BYTES_MAX / LONG_KEY_BYTES as u64 + 1;
    let values = AsyncValues::from(store);
    let mut watch = values.watch("").now_or_never().unwrap().unwrap();
    let key = long_keys(1).next().unwrap();
    futures::executor::block_on(async {
        for _ in 0..count {
            values.put(&key, "", None).await.unwrap();
        }
        for _ in 0..count * 9 / 10 {
            watch.wait().await.unwrap();
        }
        let rest = watch.by_ref().count().await as u64;
        assert!(count * 9 / 10 + rest < count);
        assert!(matches!(watch.wait().await, Err(ValueError::WatchEnded)));
    });
}

#[test]
fn a_backlog_of_expiry_waits_for_a_watcher_that_is_far_behind() {
    let (store, clock) = start();
    let count = 3 * WATCH_LAG_BYTES / LONG_KEY_BYTES as u64;
    put_all(&store, long_keys(count), b"", Some(SECOND));
    let watch = store.values().watch("").unwrap();
    clock.advance(SECOND);
    store.step_upkeep();
    assert!(store.value_stats().values > 0);
    store.put("a write goes on", "", None).unwrap();

    // A compaction has to free all, so it waits until the watcher has caught up.
    std::thread::scope(|scope| {
        scope.spawn(|| store.compact().unwrap());
        for _ in 0..=count {
            watch.wait(120 * SECOND).unwrap().expect("an event is missing");
        }
    });
    assert_eq!(store.value_stats().values, 1);
}

#[test]
fn a_compaction_frees_what_has_expired_within_a_second_of_the_last_write() {
    let (store, clock) = start();
    store.put("session", "ann", Some(SECOND / 2)).unwrap();
    let watch = store.values().watch("").unwrap();
    clock.advance(SECOND / 2);
    store.compact().unwrap();
    assert_eq!(store.value_stats().values, 0);
    assert_eq!(read_all(&watch).count(), 1);
}
