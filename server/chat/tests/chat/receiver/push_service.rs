//! A push service at `localhost`, for tests.

use std::{collections::VecDeque, net::SocketAddr, sync::Arc};

use aws_lc_rs::agreement::PrivateKey;
use axum::{
    Router,
    body::Bytes,
    extract::Path,
    http::{HeaderMap, StatusCode, header::RETRY_AFTER},
    routing::post,
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

struct TlsListener {
    listener: TcpListener,
    acceptor: TlsAcceptor,
}

impl axum::serve::Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (stream, peer) = self.listener.accept().await.unwrap();
            if let Ok(stream) = self.acceptor.accept(stream).await {
                return (stream, peer);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A request for the browser with this name.
#[derive(Debug)]
pub(crate) struct PushRequest {
    pub(crate) browser: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

pub(crate) struct PushService {
    /// `localhost` and the port.
    pub(crate) host: String,
    pub(crate) certificate_pem: String,
    pub(crate) requests: mpsc::UnboundedReceiver<PushRequest>,
    /// The answers to the next requests. All further requests get status 201.
    pub(crate) answers: Arc<Mutex<VecDeque<StatusCode>>>,
}

impl PushService {
    pub(crate) async fn start() -> Self {
        let issued = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let key =
            PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der()));
        let certificates: Vec<CertificateDer<'static>> = vec![issued.cert.der().clone()];
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(certificates, key)
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = format!("localhost:{}", listener.local_addr().unwrap().port());
        let (sender, requests) = mpsc::unbounded_channel();
        let answers = Arc::<Mutex<VecDeque<StatusCode>>>::default();
        let script = answers.clone();
        let handler = async move |Path(browser): Path<String>, headers: HeaderMap, body: Bytes| {
            let _ = sender.send(PushRequest { browser, headers, body });
            let status = script.lock().pop_front().unwrap_or(StatusCode::CREATED);
            (status, [(RETRY_AFTER, "0")])
        };
        let router = Router::new().route("/push/{browser}", post(handler));
        let listener = TlsListener { listener, acceptor: TlsAcceptor::from(Arc::new(config)) };
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { host, certificate_pem: issued.cert.pem(), requests, answers }
    }

    pub(crate) async fn next(&mut self) -> PushRequest {
        let next = tokio::time::timeout(std::time::Duration::from_secs(60), self.requests.recv());
        next.await.expect("no request within 60 s").expect("the push service has stopped")
    }

    /// The subscription of a browser, as its `toJSON` returns it.
    pub(crate) fn subscription(&self, browser: &str, key: &PrivateKey, auth: [u8; 16]) -> String {
        serde_json::json!({
            "endpoint": format!("https://{}/push/{browser}", self.host),
            "expirationTime": null,
            "keys": {
                "p256dh": URL_SAFE_NO_PAD.encode(key.compute_public_key().unwrap().as_ref()),
                "auth": URL_SAFE_NO_PAD.encode(auth),
            },
        })
        .to_string()
    }
}
