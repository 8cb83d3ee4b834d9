//! Traces that follow a message from its sender to the store, to the recipient, and back as a
//! receipt.
//!
//! No trace context travels between processes. The id of a trace is the id of its message, and this
//! id alone decides whether the message is traced, so every process decides alike.
//!
//! ```text
//! message id ─▶ TracedItem ─ begin ─▶ TraceSpan ─ end ─▶ rate limit ─┬─▶ log
//!               (1 in N)                                             └─▶ queue ─▶ OTLP collector
//! ```
//! A span has only ids, times and constant strings, so it cannot contain a user id or a body.

mod sink;
mod span;
mod traced_item;

pub use self::{
    sink::{EndedSpan, ExportSpan, SpanSink, dropped_spans},
    span::{BatchSpans, TraceSpan, TraceStep},
    traced_item::{TracedItem, always_traced_id, trace_one_in},
};
