//! The metadata that tells a node for how long to hold a call, and how long it has waited.

use std::time::Duration;

use switchboard_api::rpc::{HOLD_MS_HEADER, WAITED_MS_HEADER};
use tonic::{Request, metadata::AsciiMetadataValue};

/// A request that its node holds for at most `hold_max`.
pub(crate) fn held_for<T>(message: T, hold_max: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(HOLD_MS_HEADER, to_header(hold_max));
    request
}

/// `waited` is the time since the first attempt.
pub(crate) fn mark_as_repeat<T>(request: &mut Request<T>, waited: Duration) {
    // A node takes 0 for a first attempt.
    let waited = waited.max(Duration::from_millis(1));
    request.metadata_mut().insert(WAITED_MS_HEADER, to_header(waited));
}

fn to_header(duration: Duration) -> AsciiMetadataValue {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX).into()
}
