//! The JSON encoding of OTLP/HTTP, version 1 of the OpenTelemetry protocol. Ids are hexadecimal,
//! enums are numbers, and 64-bit numbers are decimal strings.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use switchboard_service::traces::EndedSpan;

const SPAN_KIND_INTERNAL: u8 = 1;
const SPAN_KIND_SERVER: u8 = 2;
const STATUS_CODE_UNSET: u8 = 0;
const STATUS_CODE_ERROR: u8 = 2;

/// Encodes an `ExportTraceServiceRequest`. Each kind of server is a service of its own, also if
/// several run in one process.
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
    use std::time::Duration;

    use super::*;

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
