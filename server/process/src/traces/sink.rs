//! Writes ended spans to the log and passes them to the exporter, at a limited rate.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{
    exporter::{SpanExporter, dropped_spans},
    otlp::EndedSpan,
};

static SINK: OnceLock<SpanSink> = OnceLock::new();

/// Where the spans of this process go.
pub(super) struct SpanSink {
    spans_per_second_max: u32,
    /// When the current second began, and the spans recorded in it. Locked for one update.
    second: Mutex<(Instant, u32)>,
    exporter: Option<SpanExporter>,
    /// Registered at its first use, because the sink is older than the recorder of metrics.
    dropped: OnceLock<metrics::Counter>,
}

impl SpanSink {
    pub(super) fn new(spans_per_second_max: u32, exporter: Option<SpanExporter>) -> Self {
        Self {
            spans_per_second_max,
            second: Mutex::new((Instant::now(), 0)),
            exporter,
            dropped: OnceLock::new(),
        }
    }

    /// Makes this the sink of the process. Returns false if it already has one.
    pub(super) fn install(self) -> bool {
        SINK.set(self).is_ok()
    }

    pub(super) fn installed() -> Option<&'static Self> {
        SINK.get()
    }

    /// Records a span, or drops and counts it. Never blocks. Dropping is cheap, because a device can
    /// ask for traces of all its messages.
    pub(super) fn record(&self, build_span: impl FnOnce() -> EndedSpan) {
        if !self.admit(Instant::now()) {
            return self.dropped.get_or_init(|| dropped_spans("rate")).increment(1);
        }
        let span = build_span();
        tracing::info!(
            target: "traces",
            trace_id = %format_args!("{:032x}", span.trace_id),
            outcome = %span.outcome,
            duration_us = u64::try_from(span.duration.as_micros()).unwrap_or(u64::MAX),
            "{}",
            span.name,
        );
        if let Some(exporter) = &self.exporter {
            exporter.queue(span);
        }
    }

    fn admit(&self, now: Instant) -> bool {
        let (began_at, spans) = &mut *self.second.lock();
        if now.saturating_duration_since(*began_at) >= Duration::from_secs(1) {
            (*began_at, *spans) = (now, 0);
        }
        *spans = spans.saturating_add(1);
        *spans <= self.spans_per_second_max
    }

    pub(super) fn flush(&self) {
        if let Some(exporter) = &self.exporter {
            exporter.flush();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_beyond_the_rate_are_refused_until_the_next_second() {
        let sink = SpanSink::new(2, None);
        let began_at = sink.second.lock().0;
        let admitted = [0, 0, 999, 1_000, 1_001, 1_002]
            .map(|ms| sink.admit(began_at + Duration::from_millis(ms)));
        assert_eq!(admitted, [true, true, false, true, true, false]);
    }
}
