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

mod config;
mod ended_span;
mod exporter;
mod otlp;
mod sink;
mod span;
mod traced_item;

use std::io;

pub use self::{
    config::TracesConfig,
    span::{BatchSpans, TraceSpan, TraceStep},
    traced_item::{TracedItem, always_traced_id},
};
use self::{exporter::SpanExporter, sink::SpanSink};

/// Starts tracing. `instance` names this process at the collector. Only the first call has an
/// effect. Without a call, no message is traced.
///
/// # Errors
/// When the thread that exports spans cannot be started.
pub fn init(config: &TracesConfig, instance: String) -> io::Result<()> {
    exporter::register_metrics();
    let start_exporter = |url: &str| SpanExporter::start(url, instance);
    let exporter = config.otlp_url.as_deref().map(start_exporter).transpose()?;
    if SpanSink::new(config.spans_per_second_max, exporter).install() {
        traced_item::trace_one_in(config.one_in);
    }
    Ok(())
}

/// Waits a short time until the queued spans are exported. Call it before the process exits.
pub fn flush() {
    if let Some(sink) = SpanSink::installed() {
        sink.flush();
    }
}
