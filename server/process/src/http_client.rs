//! The client for all requests to other HTTP servers. Each request is bounded in time and size.

mod proxies;

use std::{
    error::Error,
    io::{self, Read as _},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Uri,
    header::{self, HeaderValue},
    rt::{Read, ReadBufCursor, Write},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::{
    client::legacy::{
        Builder, Client,
        connect::{Connected, Connection, HttpConnector, proxy::Tunnel},
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use percent_encoding::percent_decode_str;
use proxies::is_tunneled;
use tokio::{net::TcpStream, time::timeout};
use tonic::codegen::Service;
use tracing::debug;

use crate::{
    limits::{
        IDLE_REQUEST_CONNECTIONS_MAX, REDIRECTS_MAX, REQUEST_CONNECT_TIMEOUT,
        REQUEST_PING_INTERVAL, REQUEST_PING_TIMEOUT,
    },
    url::{hide_secrets, host_and_port, resolve_link, user_info},
};

pub use self::proxies::Proxies;

const USER_AGENT: HeaderValue =
    HeaderValue::from_static(concat!("Switchboard/", env!("CARGO_PKG_VERSION")));

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    /// The response did not arrive in time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The connection failed. The string contains the whole chain of error sources.
    #[error("{0}")]
    Connection(String),
}

/// Sends requests over HTTP/1 and HTTP/2, and reuses connections.
///
/// - Credentials in a URL are sent with basic authentication, to that origin only.
/// - A `GET` follows the redirects that [`resolve_link`] allows. Other requests follow only the
///   statuses 307 and 308 within their origin, because their bodies are confidential.
/// - Responses may be compressed with gzip.
#[derive(Debug)]
pub struct HttpClient {
    client: Client<HttpsConnector<ProxyConnector>, Full<Bytes>>,
    proxies: Arc<Proxies>,
}

impl HttpClient {
    /// Creates a client with a TLS configuration such as the one from [`tls_config`], and with the
    /// proxies of the environment.
    #[must_use]
    pub fn new(tls: rustls::ClientConfig) -> Self {
        Self::with_proxies(tls, Proxies::from_environment())
    }

    /// Like [`Self::new`], with other proxies.
    #[must_use]
    pub fn with_proxies(tls: rustls::ClientConfig, proxies: Proxies) -> Self {
        Self::build(&mut Client::builder(TokioExecutor::new()), tls, proxies)
    }

    /// Like [`Self::new`], for a server that speaks only HTTP/2 and wants one lasting connection.
    /// Until the server has announced its limit of streams, only one request is sent.
    #[must_use]
    pub fn http2_only(tls: rustls::ClientConfig) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.http2_only(true).http2_initial_max_send_streams(1).pool_idle_timeout(None);
        Self::build(&mut builder, tls, Proxies::from_environment())
    }

    fn build(builder: &mut Builder, tls: rustls::ClientConfig, proxies: Proxies) -> Self {
        let proxies = Arc::new(proxies);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.clone())
            .https_or_http()
            .enable_all_versions()
            .wrap_connector(ProxyConnector::new(tls, proxies.clone()));
        let client = builder
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(IDLE_REQUEST_CONNECTIONS_MAX)
            .http2_keep_alive_interval(REQUEST_PING_INTERVAL)
            .http2_keep_alive_timeout(REQUEST_PING_TIMEOUT)
            .build(connector);
        Self { client, proxies }
    }

    /// Sends a request and reads the response. The body of the response is `None` if it is longer
    /// than `body_bytes_max`, was cut off, or cannot be unpacked.
    ///
    /// # Errors
    /// See [`HttpClientError`].
    pub fn send(
        &self,
        request: Request<Full<Bytes>>,
        time_limit: Duration,
        body_bytes_max: usize,
    ) -> BoxFuture<'_, Result<Response<Option<Bytes>>, HttpClientError>> {
        // Without the box, each crate that awaits this would compile the HTTP client again.
        Box::pin(async move {
            let exchange = timeout(time_limit, self.follow_redirects(request, body_bytes_max));
            exchange.await.unwrap_or(Err(HttpClientError::Timeout(time_limit)))
        })
    }

    async fn follow_redirects(
        &self,
        mut request: Request<Full<Bytes>>,
        body_bytes_max: usize,
    ) -> Result<Response<Option<Bytes>>, HttpClientError> {
        move_credentials_to_header(&mut request);
        request.headers_mut().insert(header::USER_AGENT, USER_AGENT);
        request.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        for _ in 0..REDIRECTS_MAX {
            let response = self.exchange(request.clone(), body_bytes_max).await?;
            let Some(target) = find_redirect(&request, &response) else { return Ok(response) };
            if !is_same_origin(request.uri(), &target) {
                request.headers_mut().remove(header::AUTHORIZATION);
            }
            *request.uri_mut() = target;
        }
        self.exchange(request, body_bytes_max).await
    }

    async fn exchange(
        &self,
        mut request: Request<Full<Bytes>>,
        body_bytes_max: usize,
    ) -> Result<Response<Option<Bytes>>, HttpClientError> {
        if let Some(credentials) = self.proxies.forwarding_credentials(request.uri()) {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, credentials);
        }
        let response = self.client.request(request).await;
        let response =
            response.map_err(|error| HttpClientError::Connection(describe_with_causes(&error)))?;
        let (head, body) = response.into_parts();
        // The body is read even if the caller does not need it, so that the connection can be used
        // again. If reading fails, the connection is closed.
        let body = Limited::new(body, body_bytes_max).collect().await;
        let body = body.ok().map(|body| body.to_bytes());
        let body = match head.headers.get(header::CONTENT_ENCODING) {
            Some(name) if name.as_bytes().eq_ignore_ascii_case(b"gzip") => {
                body.and_then(|packed| unpack(&packed, body_bytes_max))
            }
            _ => body,
        };
        Ok(Response::from_parts(head, body))
    }
}

/// Describes the status of a response. For a redirect, says where it leads.
#[must_use]
pub fn describe_status<B>(response: &Response<B>) -> String {
    let status = response.status();
    match location(response) {
        Some(target) if status.is_redirection() => {
            // The query of a redirect may repeat that of the request.
            let target = hide_secrets(target.split('?').next().unwrap_or_default());
            format!("{status}, a redirect to {target} that is not followed")
        }
        _ => status.to_string(),
    }
}

fn location<B>(response: &Response<B>) -> Option<&str> {
    response.headers().get(header::LOCATION)?.to_str().ok()
}

/// Returns the target of a redirect that is safe to follow.
fn find_redirect<A, B>(request: &Request<A>, response: &Response<B>) -> Option<Uri> {
    let target = resolve_link(request.uri(), location(response)?)?;
    let is_get = request.method() == Method::GET;
    let is_safe = match response.status() {
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND | StatusCode::SEE_OTHER => is_get,
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => {
            is_get || is_same_origin(request.uri(), &target)
        }
        _ => false,
    };
    is_safe.then_some(target)
}

fn is_same_origin(one: &Uri, other: &Uri) -> bool {
    one.scheme() == other.scheme() && one.authority() == other.authority()
}

fn move_credentials_to_header<B>(request: &mut Request<B>) {
    let uri = request.uri().clone();
    let Some(user_info) = user_info(&uri) else { return };
    let separator = if user_info.contains(':') { "" } else { ":" };
    let credentials: Vec<u8> = percent_decode_str(user_info).chain(separator.bytes()).collect();
    if let Ok(mut value) = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(credentials)))
    {
        value.set_sensitive(true);
        request.headers_mut().entry(header::AUTHORIZATION).or_insert(value);
    }
    let mut parts = uri.clone().into_parts();
    parts.authority = host_and_port(&uri).parse().ok();
    *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
}

fn unpack(packed: &[u8], bytes_max: usize) -> Option<Bytes> {
    let mut bytes = Vec::new();
    MultiGzDecoder::new(packed).take(bytes_max as u64 + 1).read_to_end(&mut bytes).ok()?;
    (bytes.len() <= bytes_max).then(|| bytes.into())
}

fn describe_with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Makes a TLS configuration that trusts the certificates of the system and those in `additional`.
/// It also allows TLS 1.2, because some identity providers and receivers of webhooks lack TLS 1.3.
///
/// # Errors
/// When an additional certificate is invalid.
pub fn tls_config(
    additional: impl IntoIterator<Item = rustls::pki_types::CertificateDer<'static>>,
) -> Result<rustls::ClientConfig, rustls::Error> {
    let mut roots = rustls::RootCertStore::empty();
    let native = rustls_native_certs::load_native_certs();
    for error in &native.errors {
        debug!(%error, "system certificate not loaded");
    }
    roots.add_parsable_certificates(native.certs);
    for certificate in additional {
        roots.add(certificate)?;
    }
    let provider = Arc::new(crate::tls::build_provider());
    Ok(rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

type ConnectError = Box<dyn Error + Send + Sync>;

/// Opens the connection for a request: to its server, through a tunnel, or to a forwarding proxy.
#[derive(Clone)]
struct ProxyConnector {
    tcp: HttpConnector,
    to_proxy: HttpsConnector<HttpConnector>,
    proxies: Arc<Proxies>,
}

impl ProxyConnector {
    fn new(tls: rustls::ClientConfig, proxies: Arc<Proxies>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(REQUEST_CONNECT_TIMEOUT));
        Self { to_proxy: (tcp.clone(), tls).into(), tcp, proxies }
    }

    async fn connect(mut self, uri: Uri) -> Result<ProxyStream, ConnectError> {
        let Some(proxy) = self.proxies.find(&uri)? else {
            let stream = MaybeHttpsStream::Http(self.tcp.call(uri).await?);
            return Ok(ProxyStream { stream, is_forwarding: false });
        };
        let is_forwarding = !is_tunneled(&uri);
        let stream = if is_forwarding {
            self.to_proxy.call(proxy.uri().clone()).await
        } else {
            let mut headers = HeaderMap::from_iter([(header::USER_AGENT, USER_AGENT)]);
            headers.extend(proxy.basic_auth().map(|it| (header::PROXY_AUTHORIZATION, it.clone())));
            let mut tunnel = Tunnel::new(proxy.uri().clone(), self.to_proxy).with_headers(headers);
            tunnel.call(uri).await.map_err(Into::into)
        };
        match stream {
            Ok(stream) => Ok(ProxyStream { stream, is_forwarding }),
            Err(error) => {
                Err(format!("proxy {}: {}", proxy.uri(), describe_with_causes(&*error)).into())
            }
        }
    }
}

impl Service<Uri> for ProxyConnector {
    type Response = ProxyStream;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<ProxyStream, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

/// A connection that tells hyper whether its requests need the whole URL in their first line.
struct ProxyStream {
    stream: MaybeHttpsStream<TokioIo<TcpStream>>,
    is_forwarding: bool,
}

impl Connection for ProxyStream {
    fn connected(&self) -> Connected {
        self.stream.connected().proxy(self.is_forwarding)
    }
}

impl Read for ProxyStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for ProxyStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    /// Without vectored writes, hyper copies each body into a buffer that the connection keeps.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_takes_a_head_and_a_body_in_one_write() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let uri = format!("http://{}", server.local_addr().unwrap()).parse().unwrap();
        let no_proxies = Arc::new(Proxies::from_variables(|_| None));
        let connector = ProxyConnector::new(tls_config([]).unwrap(), no_proxies);
        let mut stream = connector.connect(uri).await.unwrap();
        assert!(stream.is_write_vectored());
        let slices = [b"head", b"body"].map(|it| io::IoSlice::new(it));
        let write =
            std::future::poll_fn(|it| Pin::new(&mut stream).poll_write_vectored(it, &slices));
        assert_eq!(write.await.unwrap(), 8);
    }
}
