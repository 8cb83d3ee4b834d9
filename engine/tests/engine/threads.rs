//! Public types stay `Send` and `Sync`. A private field could change that unnoticed.

use switchboard_engine::{
    AsyncStore, AsyncValues, Directory, DirectoryError, Options, Store, StoreError, StoreOpenError,
    Value, ValueError, Values,
};

fn assert_shareable<T: Send + Sync>() {}

#[test]
fn stores_and_their_errors_can_be_shared_between_threads() {
    assert_shareable::<Store>();
    assert_shareable::<AsyncStore>();
    assert_shareable::<Values<'_>>();
    assert_shareable::<AsyncValues>();
    assert_shareable::<Directory>();
    assert_shareable::<Options>();
    assert_shareable::<Value>();
    assert_shareable::<StoreError>();
    assert_shareable::<StoreOpenError>();
    assert_shareable::<ValueError>();
    assert_shareable::<DirectoryError>();
}
