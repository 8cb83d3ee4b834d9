//! Turns on the [traces](switchboard_service::traces) of messages, and exports their spans.

mod exporter;

use std::{io, sync::OnceLock};

use serde::{Deserialize, Serialize};

pub use switchboard_service::traces::{
    BatchSpans, TraceSpan, TraceStep, TracedItem, always_traced_id,
};
use switchboard_service::traces::{SpanSink, trace_one_in};

use self::exporter::SpanExporter;
use crate::{
    config::Faults,
    limits::{SPANS_PER_SECOND_DEFAULT, SPANS_PER_SECOND_MAX, TRACE_ONE_IN_DEFAULT},
};

static EXPORTER: OnceLock<Option<SpanExporter>> = OnceLock::new();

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
    let exporter = EXPORTER.get_or_init(|| exporter);
    let export = move |span| {
        if let Some(exporter) = exporter {
            exporter.queue(span);
        }
    };
    if SpanSink::new(config.spans_per_second_max, Box::new(export)).install() {
        trace_one_in(config.one_in);
    }
    Ok(())
}

/// Waits a short time until the queued spans are exported. Call it before the process exits.
pub fn flush() {
    if let Some(Some(exporter)) = EXPORTER.get() {
        exporter.flush();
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
