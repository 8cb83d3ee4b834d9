//! Bytes that a caller holds never change, whatever happens to the files that they were read from.

use std::{fs, io::Write, path::Path};

use switchboard_engine::{DeviceId, Options, Store, internal::StoreCommands as _};

use super::{message, noise};

const BODY: &[u8] = b"for bob only";

/// Overwrites each file in place, as the next owner of the directory does when it reuses one.
fn overwrite_files(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            overwrite_files(&path);
            continue;
        }
        let mut file = fs::OpenOptions::new().write(true).open(&path).unwrap();
        let len = file.metadata().unwrap().len() as usize;
        file.write_all(&vec![0xee; len]).unwrap();
    }
}

#[test]
fn bodies_and_large_values_stay_the_same_when_their_files_are_written_again() {
    for takes_checkpoint in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let bob = DeviceId::new("bob", 1);
        let large = noise(1, 60_000);
        let store = Store::open(&dir, Options::default()).unwrap();
        store.enqueue(&[message(1, &bob, BODY), message(2, &bob, &large)]).unwrap();
        store.put("large", &large, None).unwrap();
        store.put("small", BODY, None).unwrap();
        // The first segment becomes full, and is then read through a map.
        for _ in 0..30 {
            store.put("filler", vec![7; 100_000], None).unwrap();
        }
        if takes_checkpoint {
            store.checkpoint().unwrap();
        }
        store.close().unwrap();

        let store = Store::open(&dir, Options::default()).unwrap();
        let messages = store.fetch(&bob, 0, 10).unwrap().messages;
        let large_value = store.get("large").unwrap().unwrap();
        let small_value = store.get("small").unwrap().unwrap();
        store.close().unwrap();
        overwrite_files(dir.path());

        assert_eq!(messages[0].body, BODY);
        assert_eq!(messages[0].from, DeviceId::new("alice", 1));
        assert!(messages[1].body == large, "the large body has changed");
        assert!(*large_value == *large, "the large value has changed");
        assert_eq!(&*small_value, BODY);
    }
}
