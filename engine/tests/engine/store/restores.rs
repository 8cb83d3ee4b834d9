//! A restore that does not finish.

use std::{io::Cursor, sync::Arc};

use switchboard_engine::{
    DirectoryKind, ManualClock, Options, Store, StoreRestoreError, internal::fs::sim::SimFiles,
};

use super::{START_MS, disk_use::stepped_options, values::start};

fn make_backup() -> Vec<u8> {
    let (store, _) = start();
    store.put("small", "v", None).unwrap();
    store.put("large", [7; 9_000], None).unwrap();
    let mut backup = Vec::new();
    store.back_up(&mut backup).unwrap();
    backup
}

#[test]
fn an_interrupted_restore_never_opens_as_an_empty_store_and_can_be_repeated() {
    let backup = make_backup();
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    // The second case interrupts a restore that removes the files of a failed one.
    for has_failed_before in [false, true] {
        for operation in crate::sample_cases(1..) {
            let files = SimFiles::new(operation);
            let options = stepped_options(&files, &clock);
            let restore = |bytes| Store::restore("/store", options.clone(), Cursor::new(bytes));
            if has_failed_before {
                restore(&backup[..backup.len() - 1]).unwrap_err();
            }
            files.crash_at(files.operations() + operation);
            drop(restore(&backup));
            if !files.is_down() {
                assert!(operation > 20, "only {operation} operations");
                break;
            }
            if operation % 2 == 0 {
                files.power_cut();
            } else {
                files.kill();
            }
            let has_begun = files.paths().iter().any(|path| !path.ends_with("lock"));
            let opened = has_begun.then(|| Store::open("/store", options.clone()).ok()).flatten();
            let store = opened.unwrap_or_else(|| restore(&backup).unwrap());
            assert_eq!(store.values().count().unwrap(), 2, "operation {operation}");
            assert_eq!(*store.get("large").unwrap().unwrap(), [7; 9_000]);
        }
    }
}

#[test]
fn a_failed_restore_is_named_until_it_is_repeated() {
    let backup = make_backup();
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("new/data");
    let restore = |bytes| Store::restore(&dir, Options::default(), Cursor::new(bytes));
    restore(&backup[..backup.len() / 2]).unwrap_err();
    for opened in
        [Store::open(&dir, Options::default()), Store::open_read_only(&dir, Options::default())]
    {
        let found = opened.unwrap_err().wrong_directory().map(|wrong| wrong.found);
        assert_eq!(found, Some(DirectoryKind::UnfinishedStoreRestore));
    }
    restore(&backup).unwrap().put("later", "v", None).unwrap();
    assert!(matches!(restore(&backup), Err(StoreRestoreError::NotEmpty(_))));
    assert_eq!(Store::open(&dir, Options::default()).unwrap().values().count().unwrap(), 3);
    assert_eq!(root.path().join("new").read_dir().unwrap().count(), 1);
}

#[test]
#[cfg(unix)]
fn a_backup_has_the_data_of_its_store_after_another_one_has_taken_the_path() {
    let root = tempfile::tempdir().unwrap();
    let open_with_value = |byte| {
        let store = Store::open(root.path().join("data"), Options::default()).unwrap();
        store.put("large", [byte; 9_000], None).unwrap();
        store.checkpoint().unwrap();
        store
    };
    let store = open_with_value(1);
    std::fs::rename(root.path().join("data"), root.path().join("old")).unwrap();
    let _other = open_with_value(2);
    let mut backup = Vec::new();
    store.back_up(&mut backup).unwrap();
    store.close().unwrap();
    let restored = Store::restore(root.path().join("new"), Options::default(), Cursor::new(backup));
    assert_eq!(*restored.unwrap().get("large").unwrap().unwrap(), [1; 9_000]);
}
