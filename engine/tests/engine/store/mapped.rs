//! The durability that returns before the sync.

use std::{path::Path, sync::Arc, time::Duration};

use switchboard_engine::{
    DeviceId, Durability, ManualClock, Options, Store,
    internal::{StoreCommands as _, limits::VALUE_BYTES_MAX, log::WriterMode},
};

fn open(dir: &Path, writer: WriterMode, durability: Durability) -> Store {
    let mut options = Options { checkpoint_bytes: 2 << 20, ..Options::default() };
    options.log.writer = writer;
    options.log.segment_bytes = 4 << 20;
    Store::open_with(dir, options, durability).unwrap()
}

/// A stepped log writes only when a call waits for it. So dropping the store is like killing its process.
fn open_until_killed(dir: &Path) -> Store {
    open(dir, WriterMode::Stepped, Durability::Mapped)
}

#[test]
fn writes_that_never_reached_the_log_survive_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..3_u8 {
        let store = open_until_killed(dir.path());
        assert_eq!(store.values().increment("starts", 1, None).unwrap(), i64::from(round) + 1);
        // The later rounds fill the tail, and take checkpoints.
        for n in 0..round * 9 {
            store.put([n], vec![round; VALUE_BYTES_MAX], None).unwrap();
        }
        store.put("last", [round], None).unwrap();
        let hash = store.state_hash();
        drop(store);
        assert_eq!(open(dir.path(), WriterMode::Thread, Durability::Synced).state_hash(), hash);
    }
}

#[test]
fn a_replay_of_mapped_writes_makes_the_same_notices() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1 << 40));
    let mut options = Options { clock: clock.clone(), ..Options::default() };
    options.log.writer = WriterMode::Stepped;
    let store = Store::open_with(&dir, options.clone(), Durability::Mapped).unwrap();
    store.values().keep_expired(Duration::from_secs(1)).unwrap();
    // Each pause lets more values and notices expire than one entry frees.
    for number in 0..5_000_u32 {
        store.put((number % 1_300).to_le_bytes(), "cart", Duration::from_millis(500)).unwrap();
        if number % 900 == 899 {
            clock.advance(Duration::from_millis(600));
        }
    }
    let hash = store.state_hash();
    let stats = store.value_stats();
    assert!(stats.memory_bytes > 200 * stats.values, "most of the memory is that of notices");
    drop(store);
    assert_eq!(Store::open(&dir, options).unwrap().state_hash(), hash);
}

#[test]
fn a_page_that_a_power_cut_loses_takes_all_later_writes_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_until_killed(dir.path());
    for key in ["first", "second", "third"] {
        store.put(key, "", None).unwrap();
    }
    drop(store);
    let path = dir.path().join("mapped.tail");
    let mut tail = std::fs::read(&path).unwrap();
    let second = tail.windows(6).position(|bytes| bytes == b"second").unwrap();
    tail[second] = 0;
    std::fs::write(&path, tail).unwrap();
    open_until_killed(dir.path()).put("fourth", "", None).unwrap();
    let values = open_until_killed(dir.path()).values().scan("", None, 9).unwrap();
    assert!(values.iter().map(|it| it.info().key()).eq([&b"first"[..], b"fourth"]));
}

#[test]
fn the_rest_of_an_entry_is_dropped_if_an_old_page_hides_its_start() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1 << 40));
    let mut options = Options { clock, ..Options::default() };
    options.log.writer = WriterMode::Stepped;
    let store = Store::open_with(&dir, options.clone(), Durability::Mapped).unwrap();
    store.put("synced", "", None).unwrap();
    store.sync().unwrap();
    ["first", "second"].iter().for_each(|key| _ = store.put(key, "", None).unwrap());
    drop(store);
    let path = dir.path().join("mapped.tail");
    let mut tail = std::fs::read(&path).unwrap();
    let end_of = |at: usize| at + 16 + usize::from(tail[at]);
    let has_first = |at: &usize| tail[*at..end_of(*at)].windows(5).any(|it| it == b"first");
    let start = std::iter::successors(Some(0), |at| Some(end_of(*at))).find(has_first).unwrap();
    let end = end_of(start);
    // The record becomes a valid one of an earlier entry.
    tail[start + 8] = 1;
    let crc = crc32fast::hash(&tail[start + 8..end]);
    tail[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&path, tail).unwrap();
    assert_eq!(Store::open(&dir, options).unwrap().values().count().unwrap(), 1);
}

/// A replay frees the expired values of a whole entry first. It must not accept what was refused.
#[test]
fn a_write_that_was_refused_during_a_wave_of_expiries_stays_refused_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1 << 40));
    let mut options = Options { clock: clock.clone(), ..Options::default() };
    options.log.writer = WriterMode::Stepped;
    let store = Store::open_with(&dir, options.clone(), Durability::Mapped).unwrap();
    (0..2_000_u16).for_each(|n| _ = store.put(n.to_be_bytes(), "", Duration::from_secs(1)));
    store.set_value_memory_limit(10_000);
    clock.advance(Duration::from_secs(1));
    let accepted = (0..200_u8).filter(|n| store.put([*n], "", None).is_ok()).count();
    assert!(store.get([0]).unwrap().is_none() && accepted > 0);
    let hash = store.state_hash();
    drop(store);
    assert_eq!(Store::open(&dir, options).unwrap().state_hash(), hash);
}

#[test]
fn during_a_wave_of_expiries_a_put_frees_few_values_and_a_replay_frees_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1 << 40));
    let mut options = Options { clock: clock.clone(), ..Options::default() };
    options.log.writer = WriterMode::Stepped;
    let store = Store::open_with(&dir, options.clone(), Durability::Mapped).unwrap();
    (0..2_000_u16).for_each(|n| _ = store.put(n.to_be_bytes(), "", Duration::from_secs(1)));
    clock.advance(Duration::from_secs(1));
    for n in 1..=100 {
        store.put("other", "", None).unwrap();
        assert_eq!(store.value_stats().values, 2_001 - 8 * n);
        clock.advance(Duration::from_millis(n % 3 / 2));
    }
    let hash = store.state_hash();
    drop(store);
    assert_eq!(Store::open(&dir, options).unwrap().state_hash(), hash);
}

#[test]
fn during_a_wave_of_expiries_a_fetch_frees_no_values() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1 << 40));
    let mut options = Options { clock: clock.clone(), ..Options::default() };
    options.log.writer = WriterMode::Stepped;
    let store = Store::open_with(&dir, options, Durability::Mapped).unwrap();
    for key in 0..2_000_u16 {
        store.put(key.to_be_bytes(), "", Duration::from_secs(1)).unwrap();
    }
    clock.advance(Duration::from_secs(1));
    store.put("other", "", None).unwrap();
    let backlog = store.value_stats().values;
    store.fetch(&DeviceId::new("bob", 1), 0, 1).unwrap();
    assert_eq!(store.value_stats().values, backlog);
}

#[test]
fn large_values_stay_readable_while_checkpoints_move_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = &open(dir.path(), WriterMode::Thread, Durability::Mapped);
    std::thread::scope(|scope| {
        for key in ["a", "b", "c"] {
            scope.spawn(move || {
                for n in 0..100 {
                    store.put(key, vec![n; 50_000], None).unwrap();
                    assert!(store.values().touch(key, None).unwrap());
                    assert!(*store.get(key).unwrap().unwrap() == [n; 50_000]);
                }
            });
        }
    });
    assert!(store.checkpoint_error().is_none());
}
