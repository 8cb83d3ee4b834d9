//! Processes authenticate each other with mutual TLS 1.3. On a trusted network, they can use plain
//! text instead.

mod connector;
mod key_pair;
mod tls_files;

use std::{fmt, path::Path, sync::Arc};

use rustls::{ServerConfig, pki_types::CertificateDer};

pub use self::key_pair::{CertificateFileError, read_key_pair};
use self::{connector::TlsConnector, tls_files::TlsFiles};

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

    pub(crate) fn connector(&self) -> Option<TlsConnector> {
        self.0.as_ref().map(|files| TlsConnector::new(files.clone()))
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
