//! Passes the requests that gateways send on Route streams to the store, and returns the results.
//!
//! ```text
//! ChatApi ─▶ RouteStream ─┬─ messages ─▶ OrderedSends ──┬─▶ Router ─▶ store
//!   one task per stream   └─ receipts ─▶ ReceiptMerger ─┘     ConcurrencyLimit
//! ```

mod chat_api;
mod concurrency_limit;
mod item_outcome;
mod metrics;
mod ordered_sends;
mod own_copies;
mod receipt_merger;
mod retry_after;
mod route_stream;
mod router;

pub use self::chat_api::PERMISSIONS;
pub(crate) use self::{
    chat_api::{ChatApi, rpcs},
    router::Router,
};
