//! Many revocations and erasures in an embedded store.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use switchboard_engine::{
    DirectoryError, Durability, ManualClock, Options, Store,
    internal::limits::{REVOCATION_LIFE_MS, REVOCATIONS_MAX},
};

use super::{START_MS, wait_until};

fn open(dir: &tempfile::TempDir, clock: &Arc<ManualClock>) -> Store {
    let options = Options { clock: clock.clone(), ..Options::default() };
    Store::open_with(dir, options, Durability::Mapped).unwrap()
}

fn erase_guests(store: &Store, numbers: impl Iterator<Item = usize>) {
    for number in numbers {
        store.erase(format!("guest-{number}")).unwrap();
    }
}

#[test]
fn a_stolen_phone_is_revoked_however_many_guests_were_erased() {
    const THREADS: usize = 4;
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let issued_at = SystemTime::UNIX_EPOCH + Duration::from_millis(START_MS);
    let store = open(&dir, &clock);
    let phone = store.directory().gateway("edge").unwrap().connect(("ann", 1), issued_at).unwrap();
    let below_limit = REVOCATIONS_MAX - 100;
    erase_guests(&store, 0..below_limit);
    std::thread::scope(|scope| {
        for first in below_limit..below_limit + THREADS {
            let store = &store;
            scope.spawn(move || erase_guests(store, (first..).step_by(THREADS).take(100)));
        }
    });
    store.directory().revoke("ann").unwrap();
    assert!(phone.end_reason().is_some());
    store.close().unwrap();

    let store = open(&dir, &clock);
    let gateway = store.directory().gateway("edge").unwrap();
    for user in ["ann", "guest-0", "guest-100100"] {
        let refused = gateway.connect((user, 1), issued_at);
        assert!(matches!(refused, Err(DirectoryError::LoginRevoked { .. })), "{user}");
    }
}

#[test]
fn an_idle_store_deletes_the_names_of_erased_users() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = open(&dir, &clock);
    // A tab raises the store to format 10, in which one entry deletes only some names.
    let issued_at = SystemTime::UNIX_EPOCH + Duration::from_millis(START_MS);
    let _tab = store.directory().gateway("edge").unwrap().connect_shared("ann", issued_at).unwrap();
    erase_guests(&store, 0..5_000);
    let knows_a_guest = || {
        let mut backup = Vec::new();
        store.back_up(&mut backup).unwrap();
        backup.windows(6).any(|bytes| bytes == b"guest-")
    };
    assert!(knows_a_guest());
    clock.advance(Duration::from_millis(REVOCATION_LIFE_MS));
    wait_until(|| {
        store.step_upkeep();
        !knows_a_guest()
    });
}
