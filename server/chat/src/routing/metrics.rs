//! Metrics of Route streams and of the requests to the store.

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use switchboard_api::v1::ItemStatus;

use super::ItemOutcome;

/// Handles of the metrics, looked up once.
pub(crate) struct RoutingMetrics {
    sends: ItemCounters,
    receipts: ItemCounters,
    /// Open Route streams.
    pub(super) streams: Gauge,
    /// The current concurrency limit, in items.
    pub(super) store_items_limit: Gauge,
    /// Number of items in flight to the store.
    pub(super) store_items: Gauge,
    /// Items that have reached the concurrency limit.
    pub(super) held_back: Counter,
}

impl RoutingMetrics {
    pub(crate) fn new() -> Self {
        describe_gauge!("switchboard_chat_route_streams", "Open Route streams of gateways.");
        describe_gauge!("switchboard_chat_store_items_limit", "Limit of items at the store.");
        describe_gauge!("switchboard_chat_store_items", "Items at the store.");
        describe_counter!("switchboard_chat_items_total", "Messages and receipts, by outcome.");
        describe_counter!(
            "switchboard_chat_held_back_total",
            "Items that filled the window of their stream. Further ones wait in the gateway."
        );
        Self {
            sends: ItemCounters::new("send"),
            receipts: ItemCounters::new("receipt"),
            streams: gauge!("switchboard_chat_route_streams"),
            store_items_limit: gauge!("switchboard_chat_store_items_limit"),
            store_items: gauge!("switchboard_chat_store_items"),
            held_back: counter!("switchboard_chat_held_back_total"),
        }
    }

    pub(super) fn count_sends(&self, outcomes: &[ItemOutcome]) {
        self.sends.count(outcomes);
    }

    pub(super) fn count_receipts(&self, outcomes: &[ItemOutcome]) {
        self.receipts.count(outcomes);
    }
}

/// Items of one kind, by outcome.
struct ItemCounters {
    stored: Counter,
    duplicate: Counter,
    retryable: Counter,
    refused: Counter,
}

impl ItemCounters {
    fn new(kind: &'static str) -> Self {
        let counter = |outcome: &'static str| {
            let name = "switchboard_chat_items_total";
            counter!(name, "what" => kind, "outcome" => outcome)
        };
        Self {
            stored: counter("stored"),
            duplicate: counter("duplicate"),
            retryable: counter("retryable"),
            refused: counter("refused"),
        }
    }

    fn count(&self, outcomes: &[ItemOutcome]) {
        let mut stored = 0;
        let mut duplicate = 0;
        let mut retryable = 0;
        let mut refused = 0;
        for outcome in outcomes {
            *match outcome.status {
                ItemStatus::Ok => &mut stored,
                ItemStatus::Duplicate => &mut duplicate,
                ItemStatus::Overloaded | ItemStatus::Unavailable => &mut retryable,
                _ => &mut refused,
            } += 1;
        }
        self.stored.increment(stored);
        self.duplicate.increment(duplicate);
        self.retryable.increment(retryable);
        self.refused.increment(refused);
    }
}
