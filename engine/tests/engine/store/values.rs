//! Keys and values in the embedded store, and its maintenance.

use std::{io::Cursor, sync::Arc, time::Duration};

use switchboard_engine::{
    DeviceId, ManualClock, Options, Store, StoreRestoreError, ValueChange, ValueError,
    internal::{MachineMemory, StoreCommands as _, fs::sim::SimFiles, limits::VALUE_BYTES_MAX},
};

use super::{START_MS, fetch_bodies, message, open, options};

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn start() -> (Store, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    (open(&SimFiles::new(1), &clock), clock)
}

#[test]
fn an_idle_store_hides_a_value_from_its_expiry_on_and_tells_watchers() {
    let (store, clock) = start();
    let watch = store.values().watch("k").unwrap();
    let version = store.put("k", "v", SECOND).unwrap();
    store.put("other", "v", None).unwrap();
    assert!(store.values().touch("k", 2 * SECOND).unwrap());
    clock.advance(Duration::from_millis(1_999));
    assert_eq!(store.get("k").unwrap().unwrap().version(), version);
    clock.advance(Duration::from_millis(1));
    assert!(store.get("k").unwrap().is_none());
    assert_eq!(store.values().scan("", None, 1).unwrap()[0].info().key(), b"other");
    let changes = std::iter::from_fn(|| Some(watch.wait(Duration::ZERO).unwrap()?.0));
    assert!(changes.eq([ValueChange::Written, ValueChange::Touched, ValueChange::Expired]));
    assert!(!store.values().touch("k", None).unwrap());
    drop(store);
    assert!(matches!(watch.wait(Duration::MAX), Err(ValueError::WatchEnded)));
}

#[test]
fn a_write_reaches_the_watches_of_all_its_prefixes_among_many_others() {
    let (store, _) = start();
    let values = store.values();
    let others = Vec::from_iter((0..20_000).map(|n| values.watch(format!("ab{n}")).unwrap()));
    let prefixes = ["", "a", "aa", "ab", "ab", "abb", "abc", "abcd", "abd", "b"];
    let watches = prefixes.map(|prefix| values.watch(prefix).unwrap());
    let check_write = |key: &str| {
        store.put(key, "", None).unwrap();
        for (prefix, watch) in prefixes.iter().zip(&watches) {
            let changes = std::iter::from_fn(|| watch.wait(Duration::ZERO).unwrap()).count();
            assert_eq!(changes, usize::from(key.starts_with(prefix)), "{key} under {prefix}");
        }
    };
    ["a", "abc", "abca", "abz", "ac", "c"].into_iter().for_each(check_write);
    assert!(others.iter().all(|watch| watch.wait(Duration::ZERO).unwrap().is_none()));
    drop(others);
    ["abc", "ab7"].into_iter().for_each(check_write);
}

#[test]
fn a_refused_write_changes_nothing_and_evicts_nothing() {
    let (store, _) = start();
    let values = store.values();
    let first = values.put_if_absent("k", "01", None).unwrap();
    let taken = values.put_if_absent("k", "x", None);
    assert!(matches!(taken, Err(ValueError::Conflict { version }) if version == first));
    assert!(matches!(values.delete_if_version("k", 1), Err(ValueError::Conflict { .. })));
    assert!(matches!(values.increment("k", 1, None), Err(ValueError::NotAnInteger)));
    assert_eq!(values.increment("n", i64::MIN, None).unwrap(), i64::MIN);
    assert!(matches!(values.increment("n", -1, None), Err(ValueError::Overflow)));
    assert!(matches!(values.delete_all(), Err(ValueError::NoUser)));
    assert!(matches!(values.of_user("").delete("k"), Err(ValueError::NoUser)));
    assert!(matches!(store.get([0; 8_193]), Err(ValueError::TooLong(_))));
    assert!(matches!(
        store.put("k", vec![0; VALUE_BYTES_MAX + 1], None),
        Err(ValueError::TooLong(_))
    ));
    store.set_value_memory_limit(store.value_stats().memory_bytes);
    assert!(matches!(store.put("k", "012", None), Err(ValueError::MemoryFull { .. })));
    values.put_if_version("k", first, "02", None).expect("it needs no more memory");
    assert!(store.delete("n").unwrap());
    store.put("m", "1", None).unwrap();
}

#[test]
fn pages_have_each_key_once_and_in_order() {
    let (store, _) = start();
    let mut keys: Vec<_> = (0..300).map(|n| format!("a{n}").into_bytes()).collect();
    for key in keys.iter().chain([&b"A".to_vec(), &b"b".to_vec()]) {
        store.put(key, key, None).unwrap();
    }
    store.values().in_namespace("a").put("a1", "", None).unwrap();
    let mut listed = Vec::<Vec<u8>>::new();
    for _ in 0..6 {
        let page = store.values().scan("a", listed.last().map(Vec::as_slice), 70).unwrap();
        listed.extend(page.iter().map(|value| value.to_vec()));
    }
    keys.sort();
    assert_eq!(listed, keys);
}

#[test]
fn a_crash_at_any_operation_keeps_the_answered_values() {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let value = |n: u8| vec![n; if n.is_multiple_of(3) { 9 } else { 9_000 }];
    for crash_after in 1.. {
        let files = SimFiles::new(crash_after);
        let mut options = Options { checkpoint_bytes: 15_000, ..options(&files, &clock) };
        options.log.writer = switchboard_engine::internal::log::WriterMode::Stepped;
        let store = Store::open("/store", options.clone()).unwrap();
        files.crash_at(files.operations() + crash_after);
        let answered = (0..8).take_while(|n| store.put([*n], value(*n), None).is_ok()).count();
        drop(store);
        if !files.is_down() {
            return assert_eq!(answered, 8);
        }
        files.power_cut();
        let store = Store::open("/store", options).unwrap();
        for n in 0..answered as u8 {
            assert!(*store.get([n]).unwrap().unwrap() == value(n), "crash at {crash_after}");
        }
    }
}

#[test]
fn a_gateway_and_a_user_are_removed_and_a_backup_brings_them_back() {
    let (store, clock) = start();
    let ann = DeviceId::new("ann", 1);
    let bob = DeviceId::new("bob", 2);
    store.claim(&ann, 7, 1).unwrap();
    store.claim(&bob, 8, 1).unwrap();
    store.enqueue(&[message(1, &bob, b"hello")]).unwrap();
    store.values().of_user("bob").put("photo", [5; 9_000], None).unwrap();
    let mut backup = Vec::new();
    store.back_up(&mut backup).unwrap();

    assert_eq!(store.end_gateway_sessions(7).unwrap(), 1);
    assert_eq!(store.erase("bob").unwrap().sessions.len(), 1);
    assert_eq!((store.stats().users, store.value_stats().values), (0, 0));

    let files = SimFiles::new(2);
    let restore =
        |bytes: &[u8]| Store::restore("/store", options(&files, &clock), Cursor::new(bytes));
    assert!(matches!(restore(&backup[..backup.len() - 1]), Err(StoreRestoreError::Import(_))));
    let version = restore(&backup).unwrap().put("k", "v", None).unwrap();
    assert!(version > store.put("k", "v", None).unwrap());
    assert!(matches!(restore(&backup), Err(StoreRestoreError::NotEmpty(_))));
    let restored = open(&files, &clock);
    assert_eq!(restored.get("k").unwrap().unwrap().version(), version);
    assert_eq!(*restored.values().of_user("bob").get("photo").unwrap().unwrap(), [5; 9_000]);
    assert_eq!(fetch_bodies(&restored, &bob), ["hello"]);
}

#[test]
fn versions_rise_in_any_order_of_restored_backups() {
    let (mut store, clock) = start();
    let mut backups = Vec::new();
    let mut highest = 0;
    // The log index begins again after a year, in a higher generation.
    let year = 365 * 86_400 * SECOND;
    let lives = [(0, SECOND), (1, SECOND), (0, SECOND), (2, year), (0, SECOND), (0, SECOND)];
    for (life, (next_backup, length)) in (0..).zip(lives) {
        let version = store.put("large", [life; 9_000], None).unwrap();
        assert!(version > highest, "life {life}: {version} after {highest}");
        let mut backup = Vec::new();
        store.back_up(&mut backup).unwrap();
        backups.push(backup);
        highest = store.put("lost", "v", None).unwrap();
        clock.advance(length);
        let options = options(&SimFiles::new(life.into()), &clock);
        store = Store::restore("/store", options, Cursor::new(&backups[next_backup])).unwrap();
        assert_eq!(*store.get("large").unwrap().unwrap(), [next_backup as u8; 9_000]);
    }
}

#[test]
fn the_default_memory_limit_is_that_of_a_node() {
    let (store, _) = start();
    let total_bytes = MachineMemory::find("/".as_ref()).total_bytes();
    let default = total_bytes.map_or(4 << 30, MachineMemory::share_for_state);
    assert_eq!(store.value_memory_limit(), default);
    store.set_value_memory_limit(7);
    store.step_upkeep();
    assert_eq!(store.value_memory_limit(), 7);
}
