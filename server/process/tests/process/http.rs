//! Tests the HTTP server and the HTTP client over real connections.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use http_body_util::Full;
use hyper::Request;
use rustls::{
    ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    version::TLS12,
};
use switchboard_process::{
    Readiness, Shutdown,
    connections::PortRule,
    http::{self, HttpConnection},
    http_client::{HttpClient, tls_config},
    tls::{CertificateAuthority, CertificateRequest, CertificateRole},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

async fn get(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn the_server_offers_health_readiness_metrics_and_further_routes() {
    let shutdown = Shutdown::new();
    let readiness = Readiness::new();
    let listener = crate::listen(PortRule::HTTP);
    let routes = axum::Router::new().route("/", axum::routing::get(async || "console"));
    let address = http::serve(listener, &readiness, routes, &shutdown).unwrap();

    assert!(get(address, "/healthz").await.starts_with("HTTP/1.1 200"));
    assert!(get(address, "/readyz").await.starts_with("HTTP/1.1 503"));
    readiness.set(true);
    assert!(get(address, "/readyz").await.starts_with("HTTP/1.1 200"));
    metrics::counter!("switchboard_http_test_total").increment(1);
    assert!(get(address, "/metrics").await.contains("switchboard_http_test_total 1"));
    assert!(get(address, "/").await.ends_with("console"));
    assert!(get(address, "/nothing").await.starts_with("HTTP/1.1 404"));

    shutdown.trigger();
    assert!(shutdown.drain(Duration::from_secs(60)).await);
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn a_full_port_answers_probes_and_closes_only_idle_connections_to_make_room() {
    let release = CancellationToken::new();
    let requests = Arc::new(Semaphore::new(0));
    let released = release.clone();
    let arrived = requests.clone();
    let slow = async move || {
        arrived.add_permits(1);
        released.cancelled().await;
    };
    let for_clients = async |request: http::RequestHead| {
        let connection = HttpConnection::of_request(&request).unwrap();
        if connection.admit_as(CertificateRole::Application).is_ok() { "served" } else { "refused" }
    };
    let routes = axum::Router::new()
        .route("/slow", axum::routing::get(slow))
        .route("/client", axum::routing::get(for_clients));
    let listener = crate::listen(PortRule { connections_max: 2, ..PortRule::HTTP });
    let address = http::serve(listener, &Readiness::new(), routes, &Shutdown::new()).unwrap();
    let mut busy = TcpStream::connect(address).await.unwrap();
    busy.write_all(b"GET /slow HTTP/1.0\r\n\r\n").await.unwrap();
    requests.acquire().await.unwrap().forget();
    let mut idle = TcpStream::connect(address).await.unwrap();
    while get(address, "/client").await.ends_with("refused") {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(idle.read(&mut [0]).await.unwrap(), 0, "closed, although `busy` is older");

    let mut second = TcpStream::connect(address).await.unwrap();
    second.write_all(b"GET /slow HTTP/1.0\r\n\r\n").await.unwrap();
    requests.acquire().await.unwrap().forget();
    assert!(get(address, "/client").await.ends_with("refused"));
    for path in ["/healthz", "/metrics"] {
        assert!(get(address, path).await.starts_with("HTTP/1.1 200"), "{path}");
    }
    release.cancel();
    let mut response = String::new();
    busy.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
}

#[tokio::test]
async fn the_client_also_reaches_servers_without_tls_1_3() {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
    let name = "web".to_owned();
    let hosts = vec!["127.0.0.1".to_owned()];
    let request = CertificateRequest { name, roles: Vec::new(), hosts, days: 1 };
    let (certificate, key) = authority.issue(&request).unwrap().save(dir.path(), "web").unwrap();
    let certificate = CertificateDer::from_pem_file(certificate).unwrap();
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        let (tcp, _) = listener.accept().await.unwrap();
        let mut stream = TlsAcceptor::from(Arc::new(config)).accept(tcp).await.unwrap();
        assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        stream.flush().await.unwrap();
    });
    let ca = CertificateDer::from_pem_file(authority.certificate()).unwrap();
    let client = HttpClient::new(tls_config([ca]).unwrap());
    let request = Request::get(url).body(Full::default()).unwrap();
    let response = client.send(request, Duration::from_secs(60), 0).await.unwrap();
    assert_eq!(response.status(), 204);
    server.await.unwrap();
}
