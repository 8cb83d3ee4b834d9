//! Stores of releases 0.1.0 and 0.2.0, which had only sessions and mailboxes.
//!
//! Each store got the same writes twice, once for each of [`PARTS`]. `closed` and `killed` took a
//! checkpoint between them. `log-only` has no checkpoint, and was killed too.

use std::{path::Path, sync::Arc};

use switchboard_engine::internal::{FORMAT_OLDEST_SERVED, StoreCommands as _, store_format};
use switchboard_engine::{DeviceId, Durability, ManualClock, Options, Store};

use super::{START_MS, fetch_bodies};

const PARTS: [&str; 2] = ["checkpoint", "log"];

fn check_contents(store: &Store) {
    assert_eq!(fetch_bodies(store, &DeviceId::new("bob", 1)), PARTS);
    for part in PARTS {
        let bodies =
            |user, device| fetch_bodies(store, &DeviceId::new(format!("{part}-{user}"), device));
        // The first five were acknowledged.
        let many = (5..40).map(|number| format!("{part} {number} ").repeat(number * 20));
        assert_eq!(bodies("many", 1), Vec::from_iter(many));
        assert_eq!(bodies("carol", 1), ["to all"]);
        assert_eq!(bodies("carol", 2), ["to all"]);
        assert!(bodies("purged", 1).is_empty());

        let carol = format!("{part}-carol");
        let session = store.session(carol.as_bytes(), 1).unwrap();
        assert_eq!((session.gateway_id, session.connection_id), (3, 70));
        assert!(store.session(carol.as_bytes(), 2).is_none(), "it was released");
    }
}

fn check_store_opens_whole(dir: &Path, durability: Durability) {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let options = Options { clock, ..Options::default() };
    check_contents(&Store::open_read_only(dir, options.clone()).unwrap());
    let store = Store::open_with(dir, options.clone(), durability).unwrap();
    assert_eq!(store_format(&store), FORMAT_OLDEST_SERVED);
    check_contents(&store);
    store.put("new", "v", None).unwrap();
    store.compact().unwrap();
    store.close().unwrap();
    let store = Store::open(dir, options).unwrap();
    check_contents(&store);
    assert_eq!(*store.get("new").unwrap().unwrap(), *b"v");
}

#[test]
fn stores_from_before_values_open_whole_in_both_durabilities() {
    for release in ["0.1", "0.2"] {
        for durability in [Durability::Synced, Durability::Mapped] {
            let root = crate::unpack(&format!("store/released/stores-{release}.tar.gz"));
            for name in ["closed", "killed", "log-only"] {
                check_store_opens_whole(&root.path().join(name), durability);
            }
        }
    }
}
