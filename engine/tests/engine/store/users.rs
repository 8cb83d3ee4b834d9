//! Listing and counting the users of a store.

use std::{collections::BTreeSet, io::Cursor};

use bytes::Bytes;
use switchboard_engine::{DeviceId, Options, Store, UserCursor, internal::StoreCommands as _};

use super::{
    calls::open_mapped,
    message,
    values::{SECOND, start},
};

/// A third of the users have only values, a third only a message, and a third both.
fn add_users(store: &Store, count: u64) -> BTreeSet<Bytes> {
    let mut users = BTreeSet::new();
    let mut messages = Vec::new();
    for number in 0..count {
        let user = Bytes::from(format!("user-{number}"));
        if number % 3 != 0 {
            for namespace in ["", "carts"] {
                store.values().of_user(&user).in_namespace(namespace).put("k", "v", None).unwrap();
            }
        }
        if number % 3 != 1 {
            messages.push(message(number, &DeviceId::new(user.clone(), 1), b"hello"));
        }
        users.insert(user);
    }
    store.enqueue(&messages).unwrap();
    users
}

/// Calls `visit` with each user, before it takes the next page.
fn list_all(store: &Store, page_max: usize, mut visit: impl FnMut(&Bytes)) -> BTreeSet<Bytes> {
    let mut cursor = UserCursor::default();
    let mut listed = BTreeSet::new();
    loop {
        let page = store.list_users(&mut cursor, page_max).unwrap();
        for user in &page {
            visit(user);
            assert!(listed.insert(user.clone()), "{user:?} came twice");
        }
        if page.len() != page_max.max(1) {
            assert!(store.list_users(&mut cursor, page_max).unwrap().is_empty());
            return listed;
        }
    }
}

#[test]
fn pages_of_any_size_have_each_user_once_also_in_a_snapshot_and_after_a_restore() {
    let (store, dir) = open_mapped();
    assert!(list_all(&store, 10, |_| {}).is_empty());
    let mut users = add_users(&store, 3_000);
    store.put("of no user", "v", None).unwrap();
    for odd_name in [&[0][..], &[u8::MAX], &[u8::MAX; 64]] {
        store.values().of_user(odd_name).put("k", "v", None).unwrap();
        users.insert(Bytes::copy_from_slice(odd_name));
    }
    for page_max in [0, 1, 7, usize::MAX] {
        assert_eq!(list_all(&store, page_max, |_| {}), users);
    }

    let mut backup = Vec::new();
    store.back_up(&mut backup).unwrap();
    let other_dir = tempfile::tempdir().unwrap();
    let restored = Store::restore(&other_dir, Options::default(), Cursor::new(backup)).unwrap();
    for copy in [restored, Store::open_snapshot(&dir, Options::default()).unwrap()] {
        assert_eq!(list_all(&copy, 100, |_| {}), users);
    }
}

#[test]
fn a_program_can_change_and_clear_its_users_while_it_lists_them() {
    let (store, _dir) = open_mapped();
    let users = add_users(&store, 600);
    let clear_values = |user: &Bytes| {
        for namespace in ["", "carts"] {
            store.values().of_user(user).in_namespace(namespace).delete_all().unwrap();
        }
    };
    assert_eq!(list_all(&store, 7, clear_values), users);

    let migrate = |user: &Bytes| _ = store.values().of_user(user).put("k", "v", None).unwrap();
    let with_messages = list_all(&store, 7, migrate);
    assert_eq!(with_messages.len(), 400);
    assert_eq!(list_all(&store, 7, |user| drop(store.erase(user).unwrap())), with_messages);
    assert!(list_all(&store, 7, |_| {}).is_empty());
}

#[test]
fn a_user_is_listed_until_its_last_value_expires() {
    let (store, clock) = start();
    store.values().of_user("ann").put("k", "v", SECOND).unwrap();
    store.values().of_user("bob").put("a", "v", SECOND).unwrap();
    store.values().of_user("bob").put("b", "v", None).unwrap();
    assert_eq!(list_all(&store, 10, |_| {}).len(), 2);
    clock.advance(SECOND);
    assert_eq!(list_all(&store, 10, |_| {}), ["bob".into()].into());
}

#[test]
fn usage_counts_users_and_messages_with_their_memory() {
    let (store, _) = start();
    for number in 0..100 {
        let device = DeviceId::new(format!("user-{}", number % 10), 1);
        store.enqueue(&[message(number, &device, b"hello")]).unwrap();
    }
    let full = store.usage().unwrap();
    assert_eq!((full.keys, full.users, full.messages), (0, 10, 100));
    store.purge(&DeviceId::new("user-0", 1), "test").unwrap();
    let purged = store.usage().unwrap();
    assert_eq!((purged.users, purged.messages), (9, 90));
    assert!((1..full.memory_bytes).contains(&purged.memory_bytes));
}
