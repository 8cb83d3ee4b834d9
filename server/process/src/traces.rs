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

mod exporter;
mod otlp;
mod sink;
mod span;
mod traced_item;

use std::io;

use serde::{Deserialize, Serialize};

use self::{exporter::SpanExporter, sink::SpanSink};
pub use self::{
    span::{BatchSpans, TraceSpan, TraceStep},
    traced_item::{TracedItem, always_traced_id},
};
use crate::{
    config::Faults,
    limits::{SPANS_PER_SECOND_DEFAULT, SPANS_PER_SECOND_MAX, TRACE_ONE_IN_DEFAULT},
};

crate::settings! {
    /// The section `[traces]` of each configuration.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct TracesConfig {
        /// One in this many messages is traced; 0 turns traces off.
        pub one_in: u32 = TRACE_ONE_IN_DEFAULT,
        /// Spans beyond this rate are dropped. Senders choose their message ids, so they could
        /// otherwise fill the log.
        pub spans_per_second_max: u32 = SPANS_PER_SECOND_DEFAULT,
        /// The URL of an OTLP/HTTP collector, such as `http://127.0.0.1:4318/v1/traces`.
        pub otlp_url: Option<String>,
    }
}

impl TracesConfig {
    /// Adds each invalid value to `faults`. `insecure` allows plain text to other machines.
    pub fn validate(&self, insecure: bool, faults: &mut Faults) {
        let rate = self.spans_per_second_max;
        faults.check_range("traces.spans_per_second_max", rate, 1, SPANS_PER_SECOND_MAX);
        if let Some(url) = &self.otlp_url {
            faults.check_url("traces.otlp_url", url, insecure);
        }
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_leave_the_machine_in_plain_text_only_with_insecure() {
        let is_valid = |url: &str, insecure| {
            let config = TracesConfig { otlp_url: Some(url.to_owned()), ..Default::default() };
            let mut faults = Faults::default();
            config.validate(insecure, &mut faults);
            faults.is_empty()
        };
        assert!(is_valid("http://127.0.0.1:4318/v1/traces", false));
        assert!(is_valid("https://collector.example/v1/traces", false));
        assert!(is_valid("http://collector.example/v1/traces", true));
        assert!(!is_valid("http://collector.example/v1/traces", false));
        assert!(!is_valid("collector.example:4318", true));
    }
}
