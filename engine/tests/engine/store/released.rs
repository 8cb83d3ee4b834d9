//! Directories that release 0.3.0 has written.

use std::{path::Path, process::Command, sync::Arc};

use switchboard_engine::{DeviceId, Durability, ManualClock, Options, Store};

use super::{START_MS, fetch_bodies, values::SECOND};

const ARCHIVE: &str = "tests/engine/store/released/stores-0.3.tar.gz";
/// In `mapped-killed`, only the mapped tail has the writes after the checkpoint.
const DIRS: [&str; 4] = ["synced-closed", "synced-killed", "mapped-closed", "mapped-killed"];
/// Each has the same writes and a message. A checkpoint was taken between them.
const NAMESPACES: [&str; 2] = ["checkpoint", "log"];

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

#[test]
fn closed_and_killed_stores_open_whole_in_both_durabilities() {
    for durability in [Durability::Synced, Durability::Mapped] {
        let root = tempfile::tempdir().unwrap();
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(ARCHIVE);
        let tar = Command::new("tar").arg("-xzf").arg(archive).current_dir(&root).status();
        assert!(tar.unwrap().success());
        let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
        let options = Options { clock, ..Options::default() };
        for dir in DIRS.map(|name| root.path().join(name)) {
            check_contents(&Store::open_read_only(&dir, options.clone()).unwrap());
            let store = Store::open_with(&dir, options.clone(), durability).unwrap();
            check_contents(&store);
            let old = store.values().in_namespace("log").get("count").unwrap().unwrap();
            assert!(store.put("new", "v", None).unwrap() > old.version());
            store.compact().unwrap();
            store.close().unwrap();
            check_contents(&Store::open(&dir, options.clone()).unwrap());
        }
    }
}
