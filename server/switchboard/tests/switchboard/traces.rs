//! One message leaves spans with one trace id in all the processes that it passes.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use axum::{Json, Router, routing::post};
use parking_lot::Mutex;
use serde_json::{Value, json};
use switchboard_harness::{Signal, TestProcess, store_addresses, wait_until};

use crate::support::{
    run_successfully, start_chat, start_cluster_with_settings, start_gateway, start_process,
};

const SENDER: &str = "private-sender";
const RECIPIENT: &str = "private-recipient";
const TEXT: &str = "private-text";

/// Each span of a message, with the process that reports it. Any store node may be the leader.
const SPANS: [(&str, &str); 11] = [
    ("gateway-1", "receive message"),
    ("chat-1", "route message"),
    ("node", "commit message"),
    ("chat-1", "push message"),
    ("gateway-2", "deliver message"),
    ("gateway-2", "remove message"),
    ("chat-1", "route receipt"),
    ("node", "commit receipt"),
    ("chat-1", "push receipt"),
    ("gateway-1", "deliver receipt"),
    ("gateway-1", "remove receipt"),
];

/// An OTLP/HTTP endpoint that keeps its requests.
struct TestCollector {
    url: String,
    requests: Arc<Mutex<Vec<Value>>>,
    _runtime: tokio::runtime::Runtime,
}

impl TestCollector {
    fn start() -> Self {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let kept = requests.clone();
        let keep = async move |Json(request): Json<Value>| {
            kept.lock().push(request);
            Json(json!({}))
        };
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}/v1/traces", listener.local_addr().unwrap());
        let routes = Router::new().route("/v1/traces", post(keep));
        runtime.spawn(async { axum::serve(listener, routes).await });
        Self { url, requests, _runtime: runtime }
    }

    /// All spans, each with the instance that has sent it.
    fn spans(&self) -> Vec<(String, Value)> {
        let list = |value: &Value| value.as_array().unwrap().clone();
        let mut spans = Vec::new();
        for resource in self.requests.lock().iter().flat_map(|it| list(&it["resourceSpans"])) {
            let attributes = list(&resource["resource"]["attributes"]);
            let instance = attributes.iter().find(|it| it["key"] == "service.instance.id").unwrap();
            let instance = instance["value"]["stringValue"].as_str().unwrap();
            let of_resource = list(&resource["scopeSpans"][0]["spans"]);
            spans.extend(of_resource.into_iter().map(|span| (instance.to_owned(), span)));
        }
        spans
    }
}

fn start_traced_server(kind: &str, name: &str, store: &str, config: &Path) -> TestProcess {
    let flags = ["--name", name, "--config", config.to_str().unwrap()];
    let mut server =
        if kind == "gateway" { start_gateway(store, &flags) } else { start_chat(store, &flags) };
    server.wait_ready().unwrap();
    server
}

/// Connects a device that acknowledges all that it gets, and waits until it has got a message.
fn connect_device(user: &str, gateway: &str) -> TestProcess {
    let mut process =
        start_process(["device", "--as", user, "--gateway", gateway, "recv", "--follow"]);
    run_successfully(["device", "--as", "greeter", "--gateway", gateway, "send", user, TEXT]);
    process.wait_for_line(TEXT);
    process
}

#[test]
fn one_trace_id_follows_a_message_and_its_receipt_through_all_processes() {
    let dir = tempfile::tempdir().unwrap();
    let collector = TestCollector::start();
    let settings = format!("[traces]\none_in = {}\notlp_url = \"{}\"\n", u32::MAX, collector.url);
    let config = dir.path().join("traces.toml");
    std::fs::write(&config, &settings).unwrap();
    let stores = start_cluster_with_settings(&settings, dir.path(), 2);
    let store = store_addresses(&stores);
    let chat = start_traced_server("chat", "chat-1", &store, &config);
    let gateways = ["gateway-1", "gateway-2"]
        .map(|name| start_traced_server("gateway", name, &store, &config));

    let [first, second] = gateways.each_ref().map(|gateway| gateway.arg("--listen-tcp"));
    // The recipient is paused until the sender is connected again, so that the receipt is pushed.
    let recipient = connect_device(RECIPIENT, &second);
    recipient.pause().unwrap();
    let sender = ["device", "--as", SENDER, "--gateway", &first, "--output", "json"];
    let sent = run_successfully([&sender[..], &["send", RECIPIENT, TEXT, "--trace"]].concat());
    let sent: Value = serde_json::from_str(&sent).unwrap();
    let trace_id = sent["message_id"].as_str().unwrap().replace('-', "");
    let _sender = connect_device(SENDER, &first);
    recipient.signal(Signal::CONT).unwrap();

    let has_span = |spans: &[(String, Value)], (process, name): (&str, &str)| {
        spans.iter().any(|(instance, span)| instance.starts_with(process) && span["name"] == name)
    };
    wait_until("all spans are exported", || {
        let spans = collector.spans();
        SPANS.iter().all(|span| has_span(&spans, *span))
    });
    let spans = collector.spans();
    let (roots, children): (Vec<_>, Vec<_>) =
        spans.iter().map(|(_, span)| span).partition(|span| span["parentSpanId"] == "");
    assert!(roots.iter().all(|root| root["name"] == "receive message"), "{roots:#?}");
    assert!(children.iter().all(|span| span["parentSpanId"] == roots[0]["spanId"]), "{spans:#?}");
    let span_ids: BTreeSet<_> = children.iter().map(|span| span["spanId"].as_str()).collect();
    assert_eq!(span_ids.len(), children.len(), "{spans:#?}");
    assert!(spans.iter().all(|(_, span)| span["traceId"] == *trace_id), "{spans:#?}");
    assert!(!json!(*collector.requests.lock()).to_string().contains("private-"));

    let mut logs = String::new();
    for mut server in gateways.into_iter().chain([chat]).chain(stores) {
        server.terminate().unwrap();
        logs += &server.stderr();
    }
    for (_, name) in SPANS {
        assert!(logs.contains(&format!("{name} trace_id={trace_id} ")), "{name}: {logs}");
    }
    assert!(!logs.contains("private-"), "{logs}");
}
