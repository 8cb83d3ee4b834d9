//! Waiting and retrying, as clients of the store do.

use std::time::Duration;

use switchboard_transport::was_never_sent;
use tonic::{Code, Status};

/// Longer than any wait on a busy machine. So a test that reaches this deadline is stuck.
pub(crate) const DEADLINE: Duration = Duration::from_secs(300);

const PAUSE: Duration = Duration::from_millis(20);

/// Waits until a condition holds. `what` names the condition in the panic text.
pub(crate) async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    wait_for(what, async || condition().await.then_some(())).await;
}

/// Calls `get` until it returns a value.
pub(crate) async fn wait_for<T>(what: &str, mut get: impl AsyncFnMut() -> Option<T>) -> T {
    let value = async {
        loop {
            match get().await {
                Some(value) => return value,
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    };
    tokio::time::timeout(DEADLINE, value).await.expect(what)
}

/// True for UNAVAILABLE, and for a call that has met the GOAWAY of a node that lets go of its clients.
pub(crate) fn is_temporary(status: &Status) -> bool {
    status.code() == Code::Unavailable || was_never_sent(status)
}

/// Repeats a call while it fails with UNAVAILABLE, for example because a shard has no leader.
pub(crate) async fn retry_unavailable<R>(mut call: impl AsyncFnMut() -> Result<R, Status>) -> R {
    wait_for("a response", async || match call().await {
        Ok(response) => Some(response),
        Err(status) => {
            assert!(is_temporary(&status), "{status:?}");
            None
        }
    })
    .await
}

/// Makes a call that must fail, and returns its error. Retries while the error is UNAVAILABLE.
pub(crate) async fn expect_refusal<R>(mut call: impl AsyncFnMut() -> Result<R, Status>) -> Status {
    retry_unavailable(async || match call().await {
        Ok(_) => panic!("the call must be refused"),
        Err(status) if is_temporary(&status) => Err(status),
        Err(status) => Ok(status),
    })
    .await
}
