//! A reader beside the writer: `Store::open_snapshot`.

use std::{
    fs::File,
    io::Cursor,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use futures::{FutureExt as _, executor::block_on};
use switchboard_engine::{
    AsyncStore, Batch, DeviceId, Durability, ExportError, FetchError, LogOpenError, Options, Store,
    StoreError, StoreOpenError, ValueError,
    internal::{StoreCommands as _, list_infos, log::WriterMode},
};

use super::{
    directory::fresh_login_time,
    fetch_bodies, message,
    opening::{list_tree, read_tree},
};
use crate::sample_cases;

/// Small files, so that the writer often replaces them.
fn options() -> Options {
    let mut options = Options { checkpoint_bytes: 256 << 10, ..Options::default() };
    options.log.segment_bytes = 128 << 10;
    options.log.reserve_bytes = 0;
    options
}

fn stepped_options() -> Options {
    let mut options = options();
    options.log.writer = WriterMode::Stepped;
    options
}

fn open_snapshot(dir: impl AsRef<Path>) -> Store {
    Store::open_snapshot(dir, Options::default()).unwrap()
}

fn is_outdated(error: &ValueError) -> bool {
    matches!(error, ValueError::Store(StoreError::Fetch(FetchError::SnapshotOutdated { .. })))
}

#[test]
fn a_snapshot_has_all_writes_of_a_running_store_and_neither_locks_nor_changes_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open_with(&dir, stepped_options(), Durability::Mapped).unwrap();
    let bob = DeviceId::new("bob", 1);
    store.put("in the checkpoint", [1; 9_000], None).unwrap();
    store.checkpoint().unwrap();
    store.enqueue(&[message(1, &bob, b"in the log")]).unwrap();
    store.sync().unwrap();
    store.put("only in the tail", "v", None).unwrap();

    let files = read_tree(dir.path());
    let snapshot = open_snapshot(&dir);
    assert_eq!(snapshot.state_hash(), open_snapshot(&dir).state_hash());
    assert!(matches!(snapshot.put("k", "v", None), Err(ValueError::ReadOnly)));
    assert!(snapshot.checkpoint().is_err() && snapshot.compact().is_err());
    let mut backup = Vec::new();
    snapshot.back_up(&mut backup).unwrap();
    assert!(read_tree(dir.path()) == files);

    store.values().clear().unwrap();
    store.close().unwrap();
    let _reopened = Store::open(&dir, stepped_options()).unwrap();
    let other_dir = tempfile::tempdir().unwrap();
    let restored = Store::restore(&other_dir, options(), Cursor::new(backup)).unwrap();
    for copy in [snapshot, restored] {
        assert_eq!(*copy.get("in the checkpoint").unwrap().unwrap(), [1; 9_000]);
        assert_eq!(fetch_bodies(&copy, &bob), ["in the log"]);
        assert!(copy.get("only in the tail").unwrap().is_some());
    }
}

#[test]
fn a_read_from_a_file_that_the_writer_has_taken_away_says_to_open_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&dir, stepped_options()).unwrap();
    for key in ["removed", "truncated", "read last"] {
        store.put(key, [1; 9_000], None).unwrap();
        store.checkpoint().unwrap();
    }
    store.put("overwritten", [2; 9_000], None).unwrap();
    store.put("small", "v", None).unwrap();
    let snapshot = open_snapshot(&dir);
    // The snapshot has this file open, and no longer has its block in memory.
    assert!(snapshot.get("truncated").unwrap().is_some());
    assert!(snapshot.get("read last").unwrap().is_some());

    // The writer truncates only large files, and does so in the background.
    let body_file = dir.path().join("bodies/1/0000000002.old");
    let body_file = File::options().write(true).open(body_file).unwrap();
    store.values().clear().unwrap();
    for _ in 0..100 {
        store.put("overwritten", [3; 9_000], None).unwrap();
    }
    store.compact().unwrap();
    body_file.set_len(0).unwrap();

    for key in ["removed", "truncated", "overwritten"] {
        let error = snapshot.get(key).unwrap_err();
        assert!(is_outdated(&error) && error.to_string().ends_with("open it again"), "{error}");
    }
    let backup = snapshot.back_up(Vec::new());
    assert!(matches!(backup, Err(ExportError::Message(FetchError::SnapshotOutdated { .. }))));
    assert!(snapshot.get("small").unwrap().is_some());
    assert_eq!(list_infos(snapshot.values().iter()).unwrap().len(), 5);
    snapshot.usage().unwrap();
    snapshot.close().unwrap();
    assert_eq!(*open_snapshot(&dir).get("overwritten").unwrap().unwrap(), [3; 9_000]);
}

#[test]
fn a_snapshot_reports_real_damage_and_creates_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let opened = Store::open_snapshot(dir.path().join("typo"), Options::default());
    assert!(matches!(opened, Err(StoreOpenError::Log(LogOpenError::Missing { .. }))));
    assert!(list_tree(dir.path()).is_empty());

    let store = Store::open(&dir, stepped_options()).unwrap();
    store.put("first", "damaged", None).unwrap();
    store.put("second", "v", None).unwrap();
    let segment = dir.path().join("0000000000000001.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    let offset = bytes.windows(7).position(|it| it == b"damaged").unwrap();
    bytes[offset] ^= 1;
    std::fs::write(segment, bytes).unwrap();
    let opened = Store::open_snapshot(&dir, Options::default());
    assert!(matches!(opened, Err(StoreOpenError::Log(LogOpenError::Corrupt { .. }))));
}

const SLOTS: u64 = 16;

/// Every fourth value is read from a file.
fn value_of(step: u64) -> Vec<u8> {
    let words = if step.is_multiple_of(4) { 1_000 } else { 10 };
    (0..words).flat_map(|word| (step * 1_000_003 + word).to_le_bytes()).collect()
}

/// After it, the whole state follows from the number of the step.
fn write_step(store: &Store, step: u64) {
    let slot = format!("slot {}", step % SLOTS);
    if step.is_multiple_of(3) {
        store.values().apply(Batch::new().put(slot, value_of(step), None)).unwrap();
    } else {
        store.put(slot, value_of(step), None).unwrap();
    }
}

/// Returns the step whose state the snapshot has.
fn check_state(snapshot: &Store) -> Result<u64, ValueError> {
    let mut steps = Vec::new();
    for value in snapshot.values().iter() {
        let value = value?;
        let step = u64::from_le_bytes(*value.first_chunk().unwrap()) / 1_000_003;
        assert_eq!(value.key(), format!("slot {}", step % SLOTS).as_bytes());
        assert!(*value == value_of(step), "the bytes of step {step}");
        steps.push(step);
    }
    steps.sort_unstable();
    assert_eq!(steps, Vec::from_iter(steps[0]..steps[0] + SLOTS), "not the state of one moment");
    Ok(steps[0] + SLOTS - 1)
}

/// Ends the writer also if the reader panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn check_snapshots_beside_writer(durability: Durability) {
    let dir = tempfile::tempdir().unwrap();
    let open = || Store::open_with(&dir, options(), durability).unwrap();
    let mut store = open();
    for step in 0..SLOTS {
        write_step(&store, step);
    }
    let acknowledged = AtomicU64::new(SLOTS - 1);
    let should_stop = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for step in (SLOTS..).take_while(|_| !should_stop.load(Ordering::Relaxed)) {
                write_step(&store, step);
                acknowledged.store(step, Ordering::Release);
                match step % 1_000 {
                    200 | 600 => store.checkpoint().unwrap(),
                    400 | 800 => store.compact().unwrap(),
                    0 => {
                        store.close().unwrap();
                        store = open();
                    }
                    _ => {}
                }
            }
            drop(store);
        });
        let _stop = StopOnDrop(&should_stop);
        let mut outdated = 0;
        for _ in sample_cases(0..500) {
            let step_min = acknowledged.load(Ordering::Acquire);
            let step = loop {
                match check_state(&open_snapshot(&dir)) {
                    Err(error) if is_outdated(&error) => outdated += 1,
                    checked => break checked.unwrap(),
                }
            };
            assert!(step >= step_min, "step {step_min} was acknowledged, but {step} is the last");
        }
        println!("{durability:?}: {acknowledged:?} writes, {outdated} snapshots were opened again");
    });
}

#[test]
fn snapshots_beside_a_synced_writer_that_checkpoints_compacts_and_restarts() {
    check_snapshots_beside_writer(Durability::Synced);
}

#[test]
fn snapshots_beside_a_mapped_writer_that_checkpoints_compacts_and_restarts() {
    check_snapshots_beside_writer(Durability::Mapped);
}

fn is_online_in_snapshot(dir: impl AsRef<Path>, user: &str) -> bool {
    let snapshot = open_snapshot(dir);
    let directory = snapshot.directory();
    let is_online = !directory.locate(user).unwrap().is_empty();
    assert_eq!(directory.devices(user).unwrap()[0].is_connected, is_online);
    assert_eq!(directory.watch([user]).unwrap().next().unwrap().is_online(), is_online);
    is_online
}

#[test]
fn a_snapshot_shows_who_is_connected_and_no_session_of_an_earlier_run() {
    for durability in [Durability::Synced, Durability::Mapped] {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open_with(&dir, options(), durability).unwrap();
        let gateway = store.directory().gateway("edge").unwrap();
        let _bob = gateway.connect(("bob", 1), fresh_login_time()).unwrap();
        let _tab = gateway.connect_shared("carol", fresh_login_time()).unwrap();
        gateway.connect(("dave", 1), fresh_login_time()).unwrap().close().unwrap();
        let read = || ["bob", "carol", "dave"].map(|user| is_online_in_snapshot(&dir, user));
        assert_eq!(read(), [true, true, false]);

        store.close().unwrap();
        assert_eq!(read(), [false; 3]);
        let _reopened = Store::open_with(&dir, options(), durability).unwrap();
        assert_eq!(read(), [false; 3]);
    }
}

#[test]
fn a_snapshot_shows_no_session_of_a_login_that_was_given_up() {
    let dir = tempfile::tempdir().unwrap();
    let store = AsyncStore::from(Store::open(&dir, options()).unwrap());
    let gateway = block_on(store.directory().gateway("edge")).unwrap();
    for user in ["bob", "carol"] {
        drop(gateway.connect((user, 1), fresh_login_time()).now_or_never());
    }
    let carol = block_on(gateway.connect(("carol", 1), fresh_login_time())).unwrap();
    block_on(store.run(Store::step_upkeep));
    assert!(!is_online_in_snapshot(&dir, "bob"));
    assert!(is_online_in_snapshot(&dir, "carol") && carol.end_reason().is_none());
}

#[test]
fn each_write_to_a_snapshot_says_that_it_is_read_only() {
    let dir = tempfile::tempdir().unwrap();
    let _store = Store::open(&dir, options()).unwrap();
    let snapshot = open_snapshot(&dir);
    let bob = DeviceId::new("bob", 1);
    let errors = [
        snapshot.put("k", "v", None).unwrap_err().to_string(),
        snapshot.enqueue(&[message(1, &bob, b"")]).unwrap_err().to_string(),
        snapshot.erase("bob").unwrap_err().to_string(),
        snapshot.checkpoint().unwrap_err().to_string(),
        snapshot.directory().erase("bob").unwrap_err().to_string(),
    ];
    assert!(errors.iter().all(|error| error.contains("read-only")), "{errors:?}");
}
