//! The certificate authorities (CAs) that a device trusts, and the TLS sessions that it can resume.

#[cfg(any(target_os = "android", test))]
mod android;

use std::{io, path::Path, path::PathBuf, sync::Arc};

use quinn::{TransportConfig, crypto::rustls::QuicClientConfig};
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier,
    client::WantsClientCert,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, pem, pem::PemObject as _},
    version::{TLS12, TLS13},
};
use switchboard_transport::{normalize_pem, prefer_fast_curves, read_pem_file};

/// The name of the device protocol: the subprotocol of WebSocket, and the application protocol of
/// TLS and QUIC.
pub const SUBPROTOCOL: &str = "switchboard.v1";

/// The application protocol of TLS connections for WebSocket. Browsers send the same one.
const ALPN_HTTP: &[u8] = b"http/1.1";

/// How errors name the CAs of the system.
const SYSTEM_STORE: &str = "the certificate store of the system";

/// Why trusted CAs cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The file is not PEM.
    #[error("cannot read certificates from {path}: {source}")]
    Pem {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: pem::Error,
    },
    /// There is no usable certificate.
    #[error("no usable CA certificate in {from}")]
    Empty {
        /// The file or certificate store without usable certificates.
        from: String,
    },
    /// TLS cannot be set up.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
}

/// Trusted CAs, and the TLS sessions of earlier connections. Clones share the sessions, so that a
/// device resumes them when it reconnects.
///
/// ```no_run
/// use switchboard_device::{DeviceOptions, Trust};
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let gateways = vec!["tls://gateway.example.org:7411".parse()?];
/// let mut options = DeviceOptions::new("alice", 1, gateways);
/// options.trust = Some(Trust::authority("certs/ca.pem".as_ref())?);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Trust {
    frame_config: Arc<ClientConfig>,
    web_socket_config: Arc<ClientConfig>,
    quic_config: Arc<ClientConfig>,
}

impl Trust {
    /// Trusts only the CAs in a PEM file.
    ///
    /// # Errors
    /// See [`TrustError`].
    pub fn authority(path: &Path) -> Result<Self, TrustError> {
        let read = |source| TrustError::Read { path: path.to_owned(), source };
        let text = read_pem_file(path).map_err(read)?;
        let certificates = CertificateDer::pem_slice_iter(text.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|source| TrustError::Pem { path: path.to_owned(), source })?;
        Self::new(certificates, &path.display().to_string())
    }

    /// Trusts only the CAs in a PEM text, for applications that have it in memory.
    ///
    /// # Errors
    /// See [`TrustError`].
    pub fn from_pem(pem: &str) -> Result<Self, TrustError> {
        let from = "the PEM text";
        let certificates = CertificateDer::pem_slice_iter(normalize_pem(pem.as_bytes()).as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|source| TrustError::Pem { path: from.into(), source })?;
        Self::new(certificates, from)
    }

    /// Trusts the CAs of the system.
    ///
    /// # Errors
    /// See [`TrustError`].
    pub fn system() -> Result<Self, TrustError> {
        // On phones, this finds only the CAs that `SSL_CERT_FILE` or `SSL_CERT_DIR` name.
        let certificates = rustls_native_certs::load_native_certs().certs;
        #[cfg(target_os = "android")]
        if certificates.is_empty() {
            return Self::new(android::load_system_cas(), SYSTEM_STORE);
        }
        // iOS does not list its CAs. An app has to ask it to verify each certificate.
        #[cfg(target_os = "ios")]
        if certificates.is_empty() {
            use rustls_platform_verifier::BuilderVerifierExt as _;
            return Ok(Self::with_verifier(config_builder()?.with_platform_verifier()?));
        }
        Self::new(certificates, SYSTEM_STORE)
    }

    fn new(certificates: Vec<CertificateDer<'static>>, from: &str) -> Result<Self, TrustError> {
        let mut roots = RootCertStore::empty();
        let (added, _) = roots.add_parsable_certificates(certificates);
        if added == 0 {
            return Err(TrustError::Empty { from: from.to_owned() });
        }
        Ok(Self::with_verifier(config_builder()?.with_root_certificates(roots)))
    }

    fn with_verifier(builder: ConfigBuilder<ClientConfig, WantsClientCert>) -> Self {
        let config = |builder: ConfigBuilder<ClientConfig, WantsClientCert>, alpn: &[u8]| {
            let mut config = builder.with_no_client_auth();
            config.alpn_protocols = vec![alpn.to_vec()];
            Arc::new(config)
        };
        Self {
            frame_config: config(builder.clone(), SUBPROTOCOL.as_bytes()),
            web_socket_config: config(builder.clone(), ALPN_HTTP),
            quic_config: config(builder, SUBPROTOCOL.as_bytes()),
        }
    }

    /// Returns the TLS configuration for frames without WebSocket.
    pub(super) fn frame_config(&self) -> Arc<ClientConfig> {
        self.frame_config.clone()
    }

    pub(super) fn web_socket_config(&self) -> Arc<ClientConfig> {
        self.web_socket_config.clone()
    }

    pub(super) fn quic_config(&self) -> Result<quinn::ClientConfig, io::Error> {
        let crypto =
            QuicClientConfig::try_from(self.quic_config.clone()).map_err(io::Error::other)?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        let mut transport = TransportConfig::default();
        // QUIC uses the shorter of the two sides' idle timeouts. The device cannot choose one,
        // because it does not know the keepalive interval yet. It detects a silent gateway itself.
        transport
            .max_idle_timeout(None)
            .max_concurrent_bidi_streams(0_u32.into())
            .max_concurrent_uni_streams(0_u32.into());
        config.transport_config(Arc::new(transport));
        Ok(config)
    }
}

/// Gateways speak only TLS 1.3, but a proxy or a load balancer may lack it. QUIC never offers
/// TLS 1.2.
fn config_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, rustls::Error> {
    ClientConfig::builder_with_provider(Arc::new(prefer_fast_curves(aws_lc_rs::default_provider())))
        .with_protocol_versions(&[&TLS13, &TLS12])
}
