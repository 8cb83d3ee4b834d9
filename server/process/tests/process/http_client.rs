//! The client for requests to other servers, with servers and proxies on loopback.

use std::{io::Write as _, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::Request,
    http::{Method, Response, StatusCode, header},
    response::IntoResponse as _,
};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http_body_util::Full;
use rustls::{NamedGroup, ServerConfig, crypto::aws_lc_rs, pki_types::PrivatePkcs8KeyDer};
use switchboard_process::http_client::{
    HttpClient, HttpClientError, Proxies, describe_status, tls_config,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;

const BODY_BYTES_MAX: usize = 1_000;

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Starts a server. `/STATUS?TARGET` redirects, `/gzip?BYTES` has a compressed body, and every other
/// path describes the request.
async fn serve() -> SocketAddr {
    let answer = async |request: Request| {
        let path = &request.uri().path()[1..];
        let query = request.uri().query().unwrap_or("/302");
        if let Ok(status) = path.parse::<StatusCode>() {
            return (status, [(header::LOCATION, query.to_owned())]).into_response();
        }
        if path == "gzip" {
            assert_eq!(request.headers()[header::ACCEPT_ENCODING], "gzip");
            let mut packed = GzEncoder::new(Vec::new(), Compression::default());
            packed.write_all(&vec![b'x'; query.parse().unwrap()]).unwrap();
            return ([(header::CONTENT_ENCODING, "gzip")], packed.finish().unwrap())
                .into_response();
        }
        format!("{} {:?}", request.method(), request.headers()).into_response()
    };
    let (listener, address) = listen().await;
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(answer)).await });
    address
}

async fn send(
    client: &HttpClient,
    method: Method,
    url: &str,
) -> Result<Response<Option<Bytes>>, HttpClientError> {
    let request = Request::builder().method(method).uri(url).body(Full::default()).unwrap();
    client.send(request, Duration::from_secs(60), BODY_BYTES_MAX).await
}

/// Returns the body of a response, or its status if it has none.
async fn fetch(method: Method, url: &str) -> String {
    let response = send(&HttpClient::new(tls_config([]).unwrap()), method, url).await.unwrap();
    match response.body().as_deref() {
        Some(body) if !body.is_empty() => String::from_utf8(body.to_vec()).unwrap(),
        _ => describe_status(&response),
    }
}

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head.to_lowercase()
}

#[tokio::test]
async fn a_request_names_its_program_and_sends_credentials_to_their_origin_only() {
    let one = serve().await;
    let other = serve().await;
    let request = fetch(Method::GET, &format!("http://a:p%40ss@{one}/302?/end")).await;
    assert!(request.contains("\"user-agent\": \"Switchboard/"), "{request}");
    assert!(request.contains("Basic YTpwQHNz") && !request.contains("p%40ss"), "{request}");
    let request = fetch(Method::GET, &format!("http://a:b@{one}/302?http://{other}/end")).await;
    assert!(request.starts_with("GET") && !request.contains("authorization"), "{request}");
}

#[tokio::test]
async fn only_safe_redirects_are_followed() {
    let one = serve().await;
    let other = serve().await;
    for (method, path, start) in [
        (Method::GET, "301?/end".to_owned(), "GET"),
        (Method::GET, "302".to_owned(), "302 Found, a redirect to /302"),
        (Method::POST, "307?/end".to_owned(), "POST"),
        (Method::POST, "301?/end".to_owned(), "301 Moved Permanently, a redirect to /end"),
        (Method::POST, format!("308?http://{other}/end"), "308"),
    ] {
        let answer = fetch(method, &format!("http://{one}/{path}")).await;
        assert!(answer.starts_with(start), "{path}: {answer}");
    }
}

#[tokio::test]
async fn a_compressed_body_is_unpacked_within_the_limit() {
    let server = serve().await;
    let fetch_bytes = async |n| fetch(Method::GET, &format!("http://{server}/gzip?{n}")).await;
    assert_eq!(fetch_bytes(BODY_BYTES_MAX).await, "x".repeat(BODY_BYTES_MAX));
    assert_eq!(fetch_bytes(BODY_BYTES_MAX + 1).await, "200 OK");
}

#[tokio::test]
async fn requests_go_through_a_proxy_which_alone_gets_its_password() {
    const ANSWER: &[u8] = b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n";
    let issued = rcgen::generate_simple_self_signed(["login.test".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key.into())
        .unwrap();
    let (listener, address) = listen().await;
    let proxy = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let head = read_head(&mut stream).await;
        assert!(head.starts_with("get http://login.test/keys "), "{head}");
        assert!(head.contains("proxy-authorization: basic "), "{head}");
        stream.write_all(ANSWER).await.unwrap();

        let (mut stream, _) = listener.accept().await.unwrap();
        let head = read_head(&mut stream).await;
        assert!(head.starts_with("connect login.test:443 "), "{head}");
        assert!(head.contains("proxy-authorization: basic "), "{head}");
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
        let mut stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await.unwrap();
        let key_exchange = stream.get_ref().1.negotiated_key_exchange_group().unwrap();
        assert_eq!(key_exchange.name(), NamedGroup::X25519MLKEM768);
        let head = read_head(&mut stream).await;
        assert!(head.starts_with("get /keys ") && !head.contains("authorization"), "{head}");
        stream.write_all(ANSWER).await.unwrap();
        stream.flush().await.unwrap();

        let (mut stream, _) = listener.accept().await.unwrap();
        read_head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 407 No\r\n\r\n").await.unwrap();
    };
    let requests = async {
        let variable = |name: &str| (name == "ALL_PROXY").then(|| format!("me:hunter2@{address}"));
        let tls = tls_config([issued.cert.der().clone()]).unwrap();
        let client = HttpClient::with_proxies(tls, Proxies::from_variables(variable));
        for url in ["http://login.test/keys", "https://login.test/keys"] {
            assert_eq!(send(&client, Method::GET, url).await.unwrap().status(), 204);
        }
        let error = send(&client, Method::GET, "https://other.test/").await.unwrap_err();
        let error = error.to_string();
        assert!(error.contains(&address.to_string()) && !error.contains("hunter2"), "{error}");
    };
    tokio::join!(proxy, requests);
}

#[tokio::test]
async fn a_dead_http_2_connection_is_replaced() {
    let server = serve().await;
    let (listener, address) = listen().await;
    let (forget, mut forgotten) = tokio::sync::mpsc::channel(1);
    // A firewall that forgets a connection without closing it.
    tokio::spawn(async move {
        let mut dead = Vec::new();
        loop {
            let (mut inside, _) = listener.accept().await.unwrap();
            let mut outside = TcpStream::connect(server).await.unwrap();
            tokio::select! {
                biased;
                _ = forgotten.recv() => dead.push(inside),
                _ = copy_bidirectional(&mut inside, &mut outside) => {}
            }
        }
    });
    let client = HttpClient::http2_only(tls_config([]).unwrap());
    let url = format!("http://{address}");
    send(&client, Method::GET, &url).await.unwrap();
    forget.send(()).await.unwrap();
    let error = send(&client, Method::GET, &url).await.unwrap_err();
    assert!(matches!(error, HttpClientError::Connection(_)), "{error}");
    send(&client, Method::GET, &url).await.unwrap();
}
