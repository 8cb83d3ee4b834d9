//! Writes ended spans to the log and passes them to the exporter, at a limited rate.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

static SINK: OnceLock<SpanSink> = OnceLock::new();

/// Must not block.
pub type ExportSpan = Box<dyn Fn(EndedSpan) + Send + Sync>;

/// A span as the log and the collector get it.
#[derive(Clone, Debug)]
pub struct EndedSpan {
    pub trace_id: u128,
    pub span_id: u64,
    /// `None` for the first span of a trace.
    pub parent_id: Option<u64>,
    /// `gateway`, `chat` or `store`.
    pub server: &'static str,
    pub name: String,
    pub outcome: &'static str,
    pub duration: Duration,
    /// The time since the Unix epoch.
    pub ended_at: Duration,
}

/// Counts spans that were lost. `reason` is `rate`, `queue` or `collector`.
pub fn dropped_spans(reason: &'static str) -> metrics::Counter {
    metrics::counter!("switchboard_spans_dropped_total", "reason" => reason)
}

/// Where the spans of this process go.
pub struct SpanSink {
    spans_per_second_max: u32,
    /// When the current second began, and the spans recorded in it. Locked for one update.
    second: Mutex<(Instant, u32)>,
    export: ExportSpan,
    /// Registered at its first use, because the sink is older than the recorder of metrics.
    dropped: OnceLock<metrics::Counter>,
}

impl SpanSink {
    pub fn new(spans_per_second_max: u32, export: ExportSpan) -> Self {
        Self {
            spans_per_second_max,
            second: Mutex::new((Instant::now(), 0)),
            export,
            dropped: OnceLock::new(),
        }
    }

    /// Makes this the sink of the process. Returns false if it already has one.
    pub fn install(self) -> bool {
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
        (self.export)(span);
    }

    fn admit(&self, now: Instant) -> bool {
        let (began_at, spans) = &mut *self.second.lock();
        if now.saturating_duration_since(*began_at) >= Duration::from_secs(1) {
            (*began_at, *spans) = (now, 0);
        }
        *spans = spans.saturating_add(1);
        *spans <= self.spans_per_second_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_beyond_the_rate_are_refused_until_the_next_second() {
        let sink = SpanSink::new(2, Box::new(drop));
        let began_at = sink.second.lock().0;
        let admitted = [0, 0, 999, 1_000, 1_001, 1_002]
            .map(|ms| sink.admit(began_at + Duration::from_millis(ms)));
        assert_eq!(admitted, [true, true, false, true, true, false]);
    }
}
