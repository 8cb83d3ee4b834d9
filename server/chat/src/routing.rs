//! Passes the requests that gateways send on Route streams to the store, and returns the results.
//!
//! ```text
//! ChatApi ─▶ RouteStream ─┬─ messages ─▶ OrderedSends ──┬─▶ Router ─▶ store
//!   one task per stream   └─ receipts ─▶ ReceiptMerger ─┘     ConcurrencyLimit
//! ```

mod chat_api;
mod concurrency_limit;
mod metrics;
mod ordered_sends;
mod own_copies;
mod receipt_merger;
mod route_stream;
mod router;

use switchboard_api::v1::{ItemStatus, enqueue_response};

pub use self::chat_api::PERMISSIONS;
pub(crate) use self::{
    chat_api::{ChatApi, rpcs},
    router::Router,
};

/// How the store answered one item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ItemOutcome {
    status: ItemStatus,
    /// The time at which the item was stored, Unix milliseconds; 0 if it was not stored.
    at_ms: u64,
    /// When the stored item expires, Unix milliseconds.
    expires_at_ms: u64,
    /// True if the item was refused because the store's memory is full.
    is_memory_full: bool,
}

impl ItemOutcome {
    /// The outcome of an item that the store did not answer.
    const MISSING: Self =
        Self { status: ItemStatus::Unavailable, at_ms: 0, expires_at_ms: 0, is_memory_full: false };

    fn from_result(result: &enqueue_response::Result) -> Self {
        Self {
            status: result.status(),
            at_ms: result.enqueued_at_ms,
            expires_at_ms: result.expires_at_ms,
            is_memory_full: result.is_memory_full,
        }
    }

    fn from_results(results: &[enqueue_response::Result]) -> Vec<Self> {
        results.iter().map(Self::from_result).collect()
    }

    /// Whether this attempt or an earlier one has stored the item.
    fn is_durable(&self) -> bool {
        matches!(self.status, ItemStatus::Ok | ItemStatus::Duplicate)
    }
}

/// Whether the same item may succeed if it is sent again.
fn is_retryable(status: ItemStatus) -> bool {
    matches!(status, ItemStatus::Overloaded | ItemStatus::Unavailable)
}
