//! The store's answer for one item.

use switchboard_api::v1::{ItemStatus, enqueue_response};

/// How the store answered one item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ItemOutcome {
    pub(super) status: ItemStatus,
    /// The time at which the item was stored, Unix milliseconds; 0 if it was not stored.
    pub(super) at_ms: u64,
}

impl ItemOutcome {
    /// The outcome of an item that the store did not answer.
    pub(super) const MISSING: Self = Self { status: ItemStatus::Unavailable, at_ms: 0 };

    pub(super) fn from_results(results: &[enqueue_response::Result]) -> Vec<Self> {
        results
            .iter()
            .map(|result| Self { status: result.status(), at_ms: result.enqueued_at_ms })
            .collect()
    }

    /// Whether this attempt or an earlier one has stored the item.
    pub(super) fn is_durable(&self) -> bool {
        matches!(self.status, ItemStatus::Ok | ItemStatus::Duplicate)
    }
}

/// Whether the same item may succeed if it is sent again.
pub(super) fn is_retryable(status: ItemStatus) -> bool {
    matches!(status, ItemStatus::Overloaded | ItemStatus::Unavailable)
}
