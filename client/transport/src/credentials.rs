//! Processes authenticate each other with mutual TLS 1.3. On a trusted network, they can use plain
//! text instead.

mod provider;
mod tls_files;

use std::{
    error::Error,
    fmt,
    path::Path,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, ServerName},
};
use tokio::{io::BufReader, net::TcpStream};
use tokio_rustls::client::TlsStream;
use tonic::codegen::{Service, http::Uri};

use self::tls_files::TlsFiles;
pub use self::tls_files::{CertificateFileError, is_certificate_expired, read_key_pair};
pub use provider::prefer_fast_curves;

/// The size of the read buffer of a TLS connection. Without the buffer, TLS reads 4 KiB at a time,
/// a quarter of a full record.
pub const TLS_READ_BUFFER_BYTES: usize = 64 * 1024;

/// The credentials of a process for connections to and from other processes. Clones share the
/// loaded files.
///
/// The default is plain text.
#[derive(Clone, Default)]
pub struct Credentials(Option<Arc<TlsFiles>>);

impl Credentials {
    /// Loads the CA certificates that this process trusts, its own certificate (with intermediate
    /// certificates), and its private key, all in PEM.
    ///
    /// Each new connection checks whether the files have changed, and loads them again if
    /// necessary. If the new files are not valid, the previous certificates stay in use.
    ///
    /// # Errors
    /// See [`CertificateFileError`].
    pub fn load(
        authorities: &Path,
        certificate: &Path,
        key: &Path,
    ) -> Result<Self, CertificateFileError> {
        Ok(Self(Some(Arc::new(TlsFiles::load(authorities, certificate, key)?))))
    }

    /// Returns the current TLS server configuration, which requires a client certificate from a
    /// trusted CA. `None` for plain text.
    #[must_use]
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        self.0.as_ref().map(|files| files.current().server.clone())
    }

    /// The current certificate of this process. `None` for plain text.
    #[must_use]
    pub fn certificate(&self) -> Option<CertificateDer<'static>> {
        self.0.as_ref().map(|files| files.current().certificate.clone())
    }

    /// Whether the certificate of this process is loaded from `path`.
    #[must_use]
    pub fn has_certificate_file(&self, path: &Path) -> bool {
        self.0.as_ref().is_some_and(|files| files.certificate_path() == path)
    }

    /// The certificate of this process and those of the CAs that it trusts, as they were last loaded.
    /// Reads no file. `None` for plain text.
    #[must_use]
    pub fn loaded_certificates(
        &self,
    ) -> Option<(CertificateDer<'static>, Vec<CertificateDer<'static>>)> {
        let settings = self.0.as_ref()?.loaded();
        Some((settings.certificate.clone(), settings.authorities.clone()))
    }

    pub(crate) fn connector(&self, tcp: &HttpConnector) -> Option<TlsConnector> {
        self.0.as_ref().map(|files| TlsConnector { tcp: tcp.clone(), files: files.clone() })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(files) => write!(f, "Credentials({})", files.certificate_path().display()),
            None => f.write_str("Credentials(plain text)"),
        }
    }
}

type BoxError = Box<dyn Error + Send + Sync>;

/// Connects over TCP, and then over TLS with the current certificate.
#[derive(Clone)]
pub(crate) struct TlsConnector {
    tcp: HttpConnector,
    files: Arc<TlsFiles>,
}

impl Service<Uri> for TlsConnector {
    type Response = TokioIo<TlsStream<BufReader<TcpStream>>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.tcp.call(uri.clone());
        let files = self.files.clone();
        Box::pin(async move {
            // A URI has IPv6 addresses in brackets.
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let server = ServerName::try_from(host.to_owned())?;
            let tcp = connecting.await?.into_inner();
            let stream = BufReader::with_capacity(TLS_READ_BUFFER_BYTES, tcp);
            let connector = tokio_rustls::TlsConnector::from(files.current().client.clone());
            Ok(TokioIo::new(connector.connect(server, stream).await?))
        })
    }
}
