//! What only the tests of gateways need. The servers and the device come from `fuzz/harness`.

pub(crate) mod certificates;
pub(crate) mod login_tokens;
pub(crate) mod raw_device;

use std::time::Duration;

use switchboard_harness::with_timeout;

pub(crate) async fn retry_until_some<T>(step: &str, attempt: impl AsyncFn() -> Option<T>) -> T {
    let retrying = async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    with_timeout(step, Box::pin(retrying)).await
}
