//! Public types stay `Send` and `Sync`. A private field could change that unnoticed.

use switchboard_sdk::{Client, ClientOptions, Error};

fn assert_shareable<T: Send + Sync>() {}

#[test]
fn a_client_and_its_errors_can_be_shared_between_threads() {
    assert_shareable::<Client>();
    assert_shareable::<ClientOptions>();
    assert_shareable::<Error>();
}
