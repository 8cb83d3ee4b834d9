//! A panic in a commit closes the store. A panic of the program elsewhere does not.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    task::{Context, Wake, Waker},
};

use futures_lite::{StreamExt as _, future::block_on};
use switchboard_engine::{
    AsyncStore, Batch, Durability, Options, Store, StoreError, ValueError,
    directory::DirectoryError,
};

/// The store wakes a watch while it applies an entry.
struct PanickingWaker;

impl Wake for PanickingWaker {
    fn wake(self: Arc<Self>) {
        panic!("on purpose");
    }
}

fn write_both(store: &Store, value: &str) -> Result<(), ValueError> {
    let mut batch = Batch::new();
    batch.put("debit", value, None);
    batch.put("credit", value, None);
    store.values().apply(&batch).map(drop)
}

fn check_closed(store: &Store) {
    let is_closed = |error| matches!(error, ValueError::Store(StoreError::Closed));
    assert!(is_closed(store.get("debit").unwrap_err()));
    assert!(is_closed(store.values().iter().next().unwrap().unwrap_err()));
    assert!(is_closed(store.put("other", "value", None).unwrap_err()));
    assert!(matches!(store.checkpoint(), Err(StoreError::Closed)));
    assert!(store.back_up(Vec::new()).is_err());
    assert!(matches!(store.directory().locate("bob"), Err(DirectoryError::Closed)));
}

#[test]
fn after_a_panic_in_a_commit_the_store_serves_nothing_and_opens_whole() {
    for durability in [Durability::Synced, Durability::Mapped] {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open_with(&dir, Options::default(), durability).unwrap();
        write_both(&store, "old").unwrap();
        let store = AsyncStore::from(store);
        let mut watch = block_on(store.watch("")).unwrap();
        let waker = Waker::from(Arc::new(PanickingWaker));
        assert!(watch.poll_next(&mut Context::from_waker(&waker)).is_pending());

        block_on(store.run(|store| {
            assert!(catch_unwind(AssertUnwindSafe(|| write_both(store, "new"))).is_err());
            check_closed(store);
        }));
        assert!(block_on(store.get("debit")).is_err());
        assert!(block_on(store.close()).is_err());

        let store = Store::open(&dir, Options::default()).unwrap();
        for key in ["debit", "credit"] {
            assert_eq!(*store.get(key).unwrap().unwrap(), *b"new");
        }
    }
}

#[test]
fn a_write_of_a_destructor_during_a_panic_of_the_program_leaves_the_store_open() {
    struct Logout<'a>(&'a Store);
    impl Drop for Logout<'_> {
        fn drop(&mut self) {
            self.0.put("session", "ended", None).unwrap();
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&dir, Options::default()).unwrap();
    let request = || {
        let _logout = Logout(&store);
        panic!("on purpose");
    };
    assert!(catch_unwind(AssertUnwindSafe(request)).is_err());
    assert_eq!(*store.get("session").unwrap().unwrap(), *b"ended");
}
