//! Sends spans to an OTLP/HTTP collector, on a thread of its own. A slow collector costs spans, but
//! never delays a message.

use std::{
    collections::BTreeMap,
    io,
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Uri, header};
use serde_json::{Value, json};
use switchboard_service::tasks::start_thread;
use switchboard_service::traces::{EndedSpan, dropped_spans};
use switchboard_transport::Backoff;
use tokio::runtime::Runtime;

use crate::{
    http_client::{HttpClient, describe_status, tls_config},
    limits::{
        EXPORT_ATTEMPTS_MAX, EXPORT_DELAY, EXPORT_FLUSH_MAX, EXPORT_RESPONSE_BYTES_MAX,
        EXPORT_RETRY_MAX, EXPORT_SPANS_MAX, EXPORT_TIMEOUT, EXPORT_WARNING_INTERVAL,
        SPANS_QUEUED_MAX,
    },
    telemetry::LogThrottle,
};

/// Describes the counter of lost spans, and lets it begin at 0.
pub(super) fn register_metrics() {
    crate::metrics::recorder();
    metrics::describe_counter!(
        "switchboard_spans_dropped_total",
        "Spans lost beyond the rate limit, at a full queue, or at the collector."
    );
    for reason in ["rate", "queue", "collector"] {
        count_dropped(reason, 0);
    }
}

fn count_dropped(reason: &'static str, spans: usize) {
    dropped_spans(reason).increment(spans as u64);
}

enum ExportCommand {
    Export(EndedSpan),
    /// Answered when all spans before it are exported or dropped.
    Flush(SyncSender<()>),
}

/// Queues spans for the exporting thread.
pub(super) struct SpanExporter(SyncSender<ExportCommand>);

impl SpanExporter {
    pub(super) fn start(url: &str, instance: String) -> io::Result<Self> {
        let collector = SpanCollector::new(url, instance)?;
        let (queue, commands) = sync_channel(SPANS_QUEUED_MAX);
        start_thread("traces", move || collector.export_all(&commands))?;
        Ok(Self(queue))
    }

    /// Queues a span. If the queue is full, drops and counts the span.
    pub(super) fn queue(&self, span: EndedSpan) {
        if self.0.try_send(ExportCommand::Export(span)).is_err() {
            count_dropped("queue", 1);
        }
    }

    /// Waits until all queued spans are exported, for at most [`EXPORT_FLUSH_MAX`].
    pub(super) fn flush(&self) {
        let (done, flushed) = sync_channel(1);
        if self.0.try_send(ExportCommand::Flush(done)).is_ok() {
            let _ = flushed.recv_timeout(EXPORT_FLUSH_MAX);
        }
    }
}

/// Why the collector has not accepted a request.
struct ExportFailure {
    reason: String,
    /// The shortest wait before the next attempt; `None` if the request must not be repeated.
    retry_after: Option<Duration>,
}

/// The client of a collector.
struct SpanCollector {
    url: Uri,
    instance: String,
    client: HttpClient,
    runtime: Runtime,
    warnings: LogThrottle,
}

impl SpanCollector {
    fn new(url: &str, instance: String) -> io::Result<Self> {
        // A worker of its own notices closed connections while the exporting thread waits.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self {
            url: url.parse().map_err(io::Error::other)?,
            instance,
            client: HttpClient::new(tls_config([]).map_err(io::Error::other)?),
            runtime,
            warnings: LogThrottle::new(EXPORT_WARNING_INTERVAL),
        })
    }

    /// Exports the queued spans in batches, until the queue is dropped.
    fn export_all(&self, commands: &Receiver<ExportCommand>) {
        while let Ok(first) = commands.recv() {
            let send_at = Instant::now() + EXPORT_DELAY;
            let time_left = || send_at.saturating_duration_since(Instant::now());
            let further = std::iter::from_fn(|| commands.recv_timeout(time_left()).ok());
            let mut spans = Vec::new();
            let mut flush = None;
            for command in std::iter::once(first).chain(further).take(EXPORT_SPANS_MAX) {
                match command {
                    ExportCommand::Export(span) => spans.push(span),
                    ExportCommand::Flush(done) => {
                        flush = Some(done);
                        break;
                    }
                }
            }
            if !spans.is_empty() {
                count_dropped("collector", self.export(&spans));
            }
            if let Some(done) = flush {
                // The caller may have timed out.
                let _ = done.try_send(());
            }
        }
    }

    /// Sends spans, and repeats the request after temporary failures. Returns how many were lost.
    fn export(&self, spans: &[EndedSpan]) -> usize {
        let body = Bytes::from(encode_request(spans, &self.instance).to_string());
        let mut backoff = Backoff::new(EXPORT_DELAY, EXPORT_RETRY_MAX);
        let mut attempts = 1;
        loop {
            match self.runtime.block_on(self.post(body.clone())) {
                Ok(rejected) => return rejected.min(spans.len()),
                Err(ExportFailure { retry_after: Some(wait), .. })
                    if attempts < EXPORT_ATTEMPTS_MAX =>
                {
                    std::thread::sleep(backoff.next_at_least(wait).min(EXPORT_RETRY_MAX));
                    attempts += 1;
                }
                Err(ExportFailure { reason, .. }) => {
                    if self.warnings.allows_line() {
                        tracing::warn!(reason, "spans not exported: check `traces.otlp_url`");
                    }
                    return spans.len();
                }
            }
        }
    }

    /// Sends one request. Returns how many of its spans the collector has rejected.
    async fn post(&self, body: Bytes) -> Result<usize, ExportFailure> {
        let request = Request::post(&self.url)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .expect("the URL and the header are valid");
        let response = self.client.send(request, EXPORT_TIMEOUT, EXPORT_RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| ExportFailure {
            reason: error.to_string(),
            retry_after: Some(Duration::ZERO),
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(response.body().as_deref().map_or(0, rejected_spans));
        }
        let retry_after = response.headers().get(header::RETRY_AFTER);
        let seconds = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());
        // The protocol allows a retry only after these statuses.
        let is_temporary = matches!(status.as_u16(), 429 | 502..=504);
        Err(ExportFailure {
            reason: format!("the collector answered {}", describe_status(&response)),
            retry_after: is_temporary.then(|| Duration::from_secs(seconds.unwrap_or(0))),
        })
    }
}

const SPAN_KIND_INTERNAL: u8 = 1;
const SPAN_KIND_SERVER: u8 = 2;
const STATUS_CODE_UNSET: u8 = 0;
const STATUS_CODE_ERROR: u8 = 2;

/// Encodes an `ExportTraceServiceRequest`. Each kind of server is a service of its own, also if
/// several run in one process.
///
/// The encoding is the JSON of OTLP/HTTP, version 1 of the OpenTelemetry protocol. Ids are
/// hexadecimal, enums are numbers, and 64-bit numbers are decimal strings.
pub(super) fn encode_request(spans: &[EndedSpan], instance: &str) -> Value {
    let mut by_server = BTreeMap::<_, Vec<_>>::new();
    for span in spans {
        by_server.entry(span.server).or_default().push(encode_span(span));
    }
    let resource_spans = by_server.into_iter().map(|(server, spans)| {
        let attributes = [
            attribute("service.name", &format!("switchboard-{server}")),
            attribute("service.instance.id", instance),
            attribute("service.version", env!("CARGO_PKG_VERSION")),
        ];
        json!({
            "resource": { "attributes": attributes },
            "scopeSpans": [{ "scope": { "name": "switchboard" }, "spans": spans }],
        })
    });
    json!({ "resourceSpans": resource_spans.collect::<Vec<_>>() })
}

fn encode_span(span: &EndedSpan) -> Value {
    let has_succeeded = matches!(span.outcome, "OK" | "DUPLICATE");
    json!({
        "traceId": format!("{:032x}", span.trace_id),
        "spanId": format!("{:016x}", span.span_id),
        "parentSpanId": span.parent_id.map(|id| format!("{id:016x}")).unwrap_or_default(),
        "name": span.name,
        "kind": if span.parent_id.is_none() { SPAN_KIND_SERVER } else { SPAN_KIND_INTERNAL },
        "startTimeUnixNano": span.ended_at.saturating_sub(span.duration).as_nanos().to_string(),
        "endTimeUnixNano": span.ended_at.as_nanos().to_string(),
        "attributes": [attribute("switchboard.outcome", span.outcome)],
        "status": { "code": if has_succeeded { STATUS_CODE_UNSET } else { STATUS_CODE_ERROR } },
    })
}

fn attribute(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

/// Returns how many spans an `ExportTraceServiceResponse` reports as rejected.
pub(super) fn rejected_spans(response: &[u8]) -> usize {
    let response: Value = serde_json::from_slice(response).unwrap_or_default();
    let rejected = &response["partialSuccess"]["rejectedSpans"];
    let number = rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok());
    number.map_or(0, |number| usize::try_from(number).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use axum::{Router, http::StatusCode, routing::post};
    use parking_lot::Mutex;

    use super::*;

    fn span() -> EndedSpan {
        EndedSpan {
            trace_id: 1,
            span_id: 1,
            parent_id: None,
            server: "gateway",
            name: "receive message".to_owned(),
            outcome: "OK",
            duration: Duration::ZERO,
            ended_at: Duration::ZERO,
        }
    }

    /// Exports three spans to a server that gives these responses, and checks that all were asked
    /// for. Returns how many spans were lost.
    fn export(responses: &[(u16, &'static str)]) -> usize {
        let unsent = Arc::new(Mutex::new(Vec::from_iter(responses.iter().copied().rev())));
        let remaining = unsent.clone();
        let respond = async move |_: Bytes| {
            let (status, body) = unsent.lock().pop().unwrap_or((200, "{}"));
            (StatusCode::from_u16(status).unwrap(), body)
        };
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}/v1/traces", listener.local_addr().unwrap());
        let routes = Router::new().route("/v1/traces", post(respond));
        runtime.spawn(async { axum::serve(listener, routes).await });
        let lost = SpanCollector::new(&url, "test".to_owned()).unwrap().export(&vec![span(); 3]);
        assert!(remaining.lock().is_empty(), "too few requests");
        lost
    }

    #[test]
    fn a_request_is_repeated_only_after_a_temporary_failure() {
        assert_eq!(export(&[(503, ""), (429, ""), (200, "{}")]), 0);
        assert_eq!(export(&[(503, ""); EXPORT_ATTEMPTS_MAX]), 3);
        assert_eq!(export(&[(400, "")]), 3);
        assert_eq!(export(&[(200, r#"{"partialSuccess":{"rejectedSpans":"2"}}"#)]), 2);
    }

    #[test]
    fn a_full_queue_drops_and_counts_spans() {
        crate::metrics::recorder();
        let (queue, _unread) = sync_channel(1);
        let exporter = SpanExporter(queue);
        (0..3).for_each(|_| exporter.queue(span()));
        let text = crate::metrics::render();
        assert!(text.contains("switchboard_spans_dropped_total{reason=\"queue\"} 2\n"), "{text}");
    }

    #[test]
    fn a_span_is_encoded_as_the_protocol_demands() {
        let span = EndedSpan {
            trace_id: 0xab,
            span_id: 0xc,
            parent_id: Some(0xd),
            server: "store",
            name: "commit message".to_owned(),
            outcome: "MAILBOX_FULL",
            duration: Duration::from_nanos(5),
            ended_at: Duration::from_secs(2),
        };
        let resource = &encode_request(&[span], "node-1")["resourceSpans"][0];
        let service =
            json!({ "key": "service.name", "value": { "stringValue": "switchboard-store" } });
        assert_eq!(resource["resource"]["attributes"][0], service);
        let expected = json!([{
            "traceId": "000000000000000000000000000000ab",
            "spanId": "000000000000000c",
            "parentSpanId": "000000000000000d",
            "name": "commit message",
            "kind": 1,
            "startTimeUnixNano": "1999999995",
            "endTimeUnixNano": "2000000000",
            "attributes": [
                { "key": "switchboard.outcome", "value": { "stringValue": "MAILBOX_FULL" } },
            ],
            "status": { "code": 2 },
        }]);
        assert_eq!(resource["scopeSpans"][0]["spans"], expected);
    }

    #[test]
    fn rejected_spans_are_a_string_or_a_number() {
        assert_eq!(rejected_spans(br#"{"partialSuccess":{"rejectedSpans":"3"}}"#), 3);
        assert_eq!(rejected_spans(br#"{"partialSuccess":{"rejectedSpans":4}}"#), 4);
        for response in ["", "{}", "[1]", r#"{"partialSuccess":{}}"#, "<html>"] {
            assert_eq!(rejected_spans(response.as_bytes()), 0);
        }
    }
}
