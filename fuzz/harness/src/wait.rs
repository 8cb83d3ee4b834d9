//! Waits that end with a panic if something hangs.

use std::time::{Duration, Instant};

/// The longest wait for a condition. If a wait takes longer, something hangs.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which [`wait_until`] checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until a condition is met. Panics after [`TIMEOUT`], with `condition` as its description.
#[track_caller]
pub fn wait_until(condition: &str, mut is_met: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_met() {
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {condition}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits for a step of a test. Panics after [`TIMEOUT`], with `step` as its description.
pub async fn with_timeout<T>(step: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("timed out after {TIMEOUT:?}: {step}"),
    }
}
