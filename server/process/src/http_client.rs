//! Requests to other HTTP servers, bounded in time and size.

use std::{error::Error, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Response, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use tokio::time::timeout;
use tracing::debug;

use crate::limits::IDLE_REQUEST_CONNECTIONS_MAX;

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

/// Sends requests over HTTP/1 and HTTP/2, and reuses connections. Redirects are not followed.
#[derive(Debug)]
pub struct HttpClient(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

impl HttpClient {
    /// Creates a client with a TLS configuration such as the one from [`tls_config`].
    #[must_use]
    pub fn new(tls: rustls::ClientConfig) -> Self {
        let connector = hyper_rustls::HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .enable_http2()
            .build();
        let client = Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(IDLE_REQUEST_CONNECTIONS_MAX)
            .build(connector);
        Self(client)
    }

    /// Sends a request and reads the response. The body of the response is `None` if it is longer
    /// than `body_bytes_max` or was cut off.
    ///
    /// # Errors
    /// See [`HttpClientError`].
    pub async fn send(
        &self,
        request: Request<Full<Bytes>>,
        time_limit: Duration,
        body_bytes_max: usize,
    ) -> Result<Response<Option<Bytes>>, HttpClientError> {
        let exchange = async {
            let (head, body) = self.0.request(request).await?.into_parts();
            // The body is read even if the caller does not need it, so that the connection can be
            // used again. If reading fails, the connection is closed.
            let body = Limited::new(body, body_bytes_max).collect().await;
            let body = body.ok().map(|body| body.to_bytes());
            Ok::<_, hyper_util::client::legacy::Error>(Response::from_parts(head, body))
        };
        match timeout(time_limit, exchange).await {
            Ok(result) => {
                result.map_err(|error| HttpClientError::Connection(describe_with_causes(&error)))
            }
            Err(_) => Err(HttpClientError::Timeout(time_limit)),
        }
    }
}

fn describe_with_causes(error: &hyper_util::client::legacy::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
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
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    Ok(rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// Whether secrets may be sent to this URL: it is an `https://` URL, or an `http://` URL of this
/// machine. `insecure` allows `http://` for all machines.
#[must_use]
pub fn is_protected_url(url: &str, insecure: bool) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default();
    match uri.scheme_str() {
        Some("https") => !host.is_empty(),
        Some("http") => insecure || matches!(host, "localhost" | "127.0.0.1" | "[::1]"),
        _ => false,
    }
}
