//! A webhook for tests: an HTTP server with configurable answers.

#[allow(dead_code, reason = "the unit tests of Web Push read more of its fields")]
pub(crate) mod push_service;

use std::{collections::VecDeque, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, StatusCode},
    routing::post,
};
use parking_lot::Mutex;
use tokio::{net::TcpListener, sync::mpsc};

/// How a request is answered.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WebhookAnswer {
    Status(u16),
    /// Status 200 after this time.
    Delay(Duration),
}

/// A received request.
#[derive(Debug)]
pub(crate) struct WebhookRequest {
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl WebhookRequest {
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap().to_str().unwrap()
    }
}

pub(crate) struct WebhookReceiver {
    pub(crate) address: SocketAddr,
    pub(crate) requests: mpsc::UnboundedReceiver<WebhookRequest>,
    /// The answers to the next requests. All further requests get status 200.
    pub(crate) script: Arc<Mutex<VecDeque<WebhookAnswer>>>,
}

impl WebhookReceiver {
    pub(crate) async fn start() -> Self {
        Self::start_at(SocketAddr::from(([127, 0, 0, 1], 0))).await
    }

    pub(crate) async fn start_at(address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, requests) = mpsc::unbounded_channel();
        let script = Arc::<Mutex<VecDeque<WebhookAnswer>>>::default();
        let answers = script.clone();
        let handler = async move |headers: HeaderMap, body: Bytes| {
            let _ = sender.send(WebhookRequest { headers, body });
            let answer = answers.lock().pop_front();
            match answer.unwrap_or(WebhookAnswer::Status(200)) {
                WebhookAnswer::Status(status) => StatusCode::from_u16(status).unwrap(),
                WebhookAnswer::Delay(wait) => {
                    tokio::time::sleep(wait).await;
                    StatusCode::OK
                }
            }
        };
        let router = Router::new().route("/wake", post(handler));
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { address, requests, script }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/wake", self.address)
    }

    pub(crate) fn add_answers(&self, script: impl IntoIterator<Item = WebhookAnswer>) {
        self.script.lock().extend(script);
    }

    pub(crate) async fn next(&mut self) -> WebhookRequest {
        let next = tokio::time::timeout(Duration::from_secs(60), self.requests.recv()).await;
        next.expect("no request within 60 s").expect("the webhook has stopped")
    }

    /// Whether no further request has arrived.
    pub(crate) fn is_quiet(&mut self) -> bool {
        self.requests.try_recv().is_err()
    }
}
