//! Opening and closing: read-only, the size and the rights of new files, errors at the end.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use switchboard_engine::{
    DeviceId, Durability, LogOpenError, ManualClock, Options, Store, StoreError, StoreOpenError,
    ValueError,
    internal::{StoreCommands as _, fs::sim::SimFiles, log::WriterMode},
};

use super::{START_MS, fetch_bodies, message, open, values::SECOND};

/// All files and directories below `dir`.
pub(super) fn list_tree(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().map(|it| it.unwrap().path());
    entries.flat_map(|path| [list_tree(&path), vec![path]].concat()).collect()
}

pub(super) fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    list_tree(dir).into_iter().map(|path| (path.clone(), std::fs::read(path).ok())).collect()
}

#[test]
fn a_read_only_store_has_all_writes_of_a_killed_one_and_changes_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let mut options = Options { clock: clock.clone(), ..Options::default() };
    options.log.writer = WriterMode::Stepped;
    options.log.segment_bytes = 64 << 10;
    let store = Store::open_with(&dir, options.clone(), Durability::Mapped).unwrap();
    let bob = DeviceId::new("bob", 1);
    store.put("saved", [1; 9_000], None).unwrap();
    store.checkpoint().unwrap();
    store.put("only in the tail", [2; 9_000], None).unwrap();
    store.put("brief", "v", SECOND).unwrap();
    store.enqueue(&[message(1, &bob, b"hello")]).unwrap();
    let is_in_use = |it| matches!(it, Err(StoreOpenError::Log(LogOpenError::InUse { .. })));
    assert!(is_in_use(Store::open_read_only(&dir, options.clone())));
    drop(store);

    let files = read_tree(dir.path());
    let [store, other] = [(); 2].map(|()| Store::open_read_only(&dir, options.clone()).unwrap());
    assert!(is_in_use(Store::open(&dir, options)));
    assert_eq!(*other.get("only in the tail").unwrap().unwrap(), [2; 9_000]);
    clock.advance(SECOND);
    assert_eq!(store.values().iter().map(Result::unwrap).count(), 2);
    assert_eq!(fetch_bodies(&store, &bob), ["hello"]);
    assert!(matches!(store.put("k", "v", None), Err(ValueError::ReadOnly)));
    assert!(matches!(store.values().clear(), Err(ValueError::ReadOnly)));
    assert!(matches!(store.claim(&bob, 1, 1), Err(StoreError::Refused { .. })));
    assert!(store.checkpoint().is_err() && store.compact().is_err());
    store.back_up(Vec::new()).unwrap();
    store.close().unwrap();
    assert!(read_tree(dir.path()) == files);
}

#[test]
fn opening_read_only_creates_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let opened = Store::open_read_only(dir.path().join("typo"), Options::default());
    assert!(matches!(opened, Err(StoreOpenError::Log(LogOpenError::Missing { .. }))));
    assert!(list_tree(dir.path()).is_empty());
}

#[test]
fn files_start_small_and_grow() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open_with(&dir, Options::default(), Durability::Mapped).unwrap();
    store.put("first", "v", None).unwrap();
    assert!(store.usage().unwrap().disk_bytes <= 8 << 20);
    (0..12_u8).for_each(|n| _ = store.put([n], vec![n; 500_000], None).unwrap());
    store.close().unwrap();
    let sizes = || list_tree(dir.path()).into_iter().filter(|it| it.is_file());
    let sizes = || sizes().map(|path| path.metadata().unwrap().len());
    assert!(sizes().any(|bytes| bytes == 8 << 20));
    let usage = Store::open_read_only(&dir, Options::default()).unwrap().usage().unwrap();
    assert_eq!((usage.keys, usage.disk_bytes), (13, sizes().sum()));
}

#[test]
#[cfg(unix)]
fn only_the_owner_can_read_the_files() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open_with(dir.path().join("new"), Options::default(), Durability::Mapped);
    store.as_ref().unwrap().put("large", [0; 9_000], None).unwrap();
    store.unwrap().checkpoint().unwrap();
    for path in list_tree(dir.path()) {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
}

#[test]
fn close_reports_a_failed_sync() {
    let files = SimFiles::new(1);
    let store = open(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
    files.crash_at(files.operations() + 1);
    store.put("k", "v", None).unwrap_err();
    assert!(matches!(store.close(), Err(StoreError::Append(_))));
}

#[test]
fn a_directory_opens_again_at_once_although_a_watch_and_a_value_live_on() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Options::default();
    options.log.segment_bytes = 64 << 10;
    std::thread::scope(|scope| {
        for _ in 0..10 {
            let store = Store::open_with(&dir, options.clone(), Durability::Mapped).unwrap();
            store.put("large", [0; 9_000], None).unwrap();
            let watch = store.values().watch("").unwrap();
            let value = store.get("large").unwrap();
            scope.spawn(move || {
                while watch.wait(Duration::ZERO).is_ok() {}
                assert_eq!(value.unwrap().len(), 9_000);
            });
        }
    });
}
