//! Directories that earlier releases have written, and how a new store differs from them.

use std::{path::Path, process::Command, sync::Arc};

use switchboard_engine::{ALL_DEVICES, DeviceId, Durability, ManualClock, Options, Store};

use super::{
    START_MS, fetch_bodies, message,
    values::{SECOND, start},
};

/// `scripts/released-data` makes the archive of a release.
const RELEASES: [&str; 2] = ["0.3", "0.8"];
/// In `mapped-killed`, only the mapped tail has the writes after the checkpoint.
const DIRS: [&str; 4] = ["synced-closed", "synced-killed", "mapped-closed", "mapped-killed"];
/// Each has the same writes and a message. A checkpoint was taken between them.
const NAMESPACES: [&str; 2] = ["checkpoint", "log"];

fn unpack_stores(release: &str) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let archive = format!("tests/engine/store/released/stores-{release}.tar.gz");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(archive);
    let tar = Command::new("tar").arg("-xzf").arg(archive).current_dir(&root).status();
    assert!(tar.unwrap().success());
    root
}

fn options() -> Options {
    Options { clock: Arc::new(ManualClock::at_unix_ms(START_MS)), ..Options::default() }
}

fn check_contents(store: &Store) {
    for namespace in NAMESPACES {
        let values = store.values().in_namespace(namespace);
        let found = values.iter().map(Result::unwrap);
        let found = found.map(|it| (it.key().to_vec(), it.to_vec(), it.info().expires_at_ms()));
        let expected = [
            ("brief", &b"b"[..], Some(START_MS + SECOND.as_millis() as u64)),
            ("count", b"5", None),
            ("large", &[7; 9_000], None),
            ("touched", b"t", None),
        ];
        assert!(found.eq(expected.map(|(key, value, end)| (key.into(), value.to_vec(), end))));
        assert_eq!(*values.of_user("ann").get("login").unwrap().unwrap(), *b"l");
    }
    assert_eq!(fetch_bodies(store, &DeviceId::new("bob", 1)), NAMESPACES);
}

fn check_store_opens_whole(dir: &Path, durability: Durability) {
    let options = options();
    check_contents(&Store::open_read_only(dir, options.clone()).unwrap());
    let store = Store::open_with(dir, options.clone(), durability).unwrap();
    check_contents(&store);
    assert!(store.directory().locate("carol").unwrap().is_empty(), "her tab has ended");
    let old = store.values().in_namespace("log").get("count").unwrap().unwrap();
    assert!(store.put("new", "v", None).unwrap() > old.version());
    store.compact().unwrap();
    store.close().unwrap();
    check_contents(&Store::open(dir, options).unwrap());
}

#[test]
fn closed_and_killed_stores_open_whole_in_both_durabilities() {
    for release in RELEASES {
        for durability in [Durability::Synced, Durability::Mapped] {
            let root = unpack_stores(release);
            for name in DIRS {
                check_store_opens_whole(&root.path().join(name), durability);
            }
        }
    }
}

/// Sends one notice with one id to 100 users, and returns how many get it.
fn count_stored_notices(store: &Store, id: u64) -> u64 {
    let before = store.stats().messages;
    let notice = |user| message(id, &DeviceId::new(format!("user-{user}"), ALL_DEVICES), b"notice");
    store.enqueue(&Vec::from_iter((0..100).map(notice))).unwrap();
    store.stats().messages - before
}

#[test]
fn in_a_new_store_an_id_is_a_repeat_only_for_the_same_recipient() {
    let (store, _) = start();
    assert_eq!(count_stored_notices(&store, 1), 100);
    assert_eq!(count_stored_notices(&store, 1), 0);
}

#[test]
fn an_old_store_keeps_its_format_until_the_first_write_of_its_directory() {
    let root = unpack_stores("0.3");
    let store = Store::open(root.path().join(DIRS[0]), options()).unwrap();
    assert_eq!(count_stored_notices(&store, 1_000), 1);
    store.directory().send(("ann", 1), 1, "bob", "hello").unwrap();
    // The new format hashes ids in another way, and still finds those of the old one.
    assert_eq!(count_stored_notices(&store, 1_000), 0);
    assert_eq!(count_stored_notices(&store, 1_001), 100);
}
