//! The TLS settings of a process, and the PEM files of certificates and private keys that they are
//! loaded from.
//!
//! Each new connection checks whether the files have changed, so a renewal needs no restart. The
//! TLS of tonic would read them only once.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    pki_types::{
        CertificateDer, PrivateKeyDer, UnixTime,
        pem::{self, PemObject as _},
    },
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use tracing::{info, warn};

use super::provider::crypto_provider;
use crate::{read_pem_file, text_file::hash_file_content};

/// The application protocol (ALPN) of gRPC.
const HTTP2: &[u8] = b"h2";

/// The paths of the PEM files, and the settings that were loaded from them.
pub(super) struct TlsFiles {
    authorities: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
    /// The lock is held while changed files are loaded.
    loaded: Mutex<LoadedFiles>,
}

struct LoadedFiles {
    versions: FileVersions,
    settings: Arc<TlsSettings>,
}

/// The hash of each file. `None` if the file cannot be read.
type FileVersions = [Option<u64>; 3];

/// The settings for new connections.
pub(super) struct TlsSettings {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    pub(super) certificate: CertificateDer<'static>,
    pub(super) authorities: Vec<CertificateDer<'static>>,
}

impl TlsFiles {
    pub(super) fn load(
        authorities: &Path,
        certificate: &Path,
        key: &Path,
    ) -> Result<Self, CertificateFileError> {
        // The versions are read before the files. If a file changes in between, `current` loads the
        // files again.
        let versions = [authorities, certificate, key].map(hash_file_content);
        let settings = Arc::new(TlsSettings::load(authorities, certificate, key)?);
        Ok(Self {
            authorities: authorities.to_owned(),
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            loaded: Mutex::new(LoadedFiles { versions, settings }),
        })
    }

    pub(super) fn certificate_path(&self) -> &Path {
        &self.certificate
    }

    pub(super) fn loaded(&self) -> Arc<TlsSettings> {
        self.loaded.lock().settings.clone()
    }

    /// Returns the current settings. Loads the files again if they have changed. Each call reads
    /// the three files.
    pub(super) fn current(&self) -> Arc<TlsSettings> {
        let mut loaded = self.loaded.lock();
        let paths = [&*self.authorities, &*self.certificate, &*self.key];
        let versions = paths.map(hash_file_content);
        if loaded.versions != versions {
            loaded.versions = versions;
            let certificate = self.certificate.display();
            match TlsSettings::load(paths[0], paths[1], paths[2]) {
                Ok(settings) => {
                    loaded.settings = Arc::new(settings);
                    info!(%certificate, "certificate reloaded");
                }
                Err(error) => {
                    warn!(%error, "certificate not reloaded: the current one stays in use");
                }
            }
        }
        loaded.settings.clone()
    }
}

impl TlsSettings {
    fn load(
        authorities_path: &Path,
        certificate_path: &Path,
        key_path: &Path,
    ) -> Result<Self, CertificateFileError> {
        let authorities = read_authorities(authorities_path)?;
        let pair = Arc::new(read_key_pair(certificate_path, key_path)?);
        let of_authorities = read_certificates(authorities_path)?;
        Self::new(&authorities, of_authorities, &pair).map_err(|source| {
            CertificateFileError::Refused {
                certificate: certificate_path.to_owned(),
                authorities: authorities_path.to_owned(),
                source,
            }
        })
    }

    /// Creates the settings. TLS sessions are not resumed, so each handshake checks the
    /// certificates. The cost of full handshakes does not matter, because connections last for
    /// days.
    fn new(
        authorities: &Arc<RootCertStore>,
        of_authorities: Vec<CertificateDer<'static>>,
        pair: &Arc<CertifiedKey>,
    ) -> Result<Self, rustls::Error> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(authorities.clone(), crypto_provider())
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?;
        let (certificate, intermediates) =
            pair.cert.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        verifier.verify_client_cert(certificate, intermediates, UnixTime::now())?;

        let mut server = ServerConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.clone())));
        server.alpn_protocols = vec![HTTP2.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let mut client = ClientConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(authorities.clone())
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair.clone())));
        client.alpn_protocols = vec![HTTP2.to_vec()];
        client.resumption = Resumption::disabled();
        let certificate = certificate.clone();
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
            certificate,
            authorities: of_authorities,
        })
    }
}

/// Why certificates or a key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateFileError {
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file is not PEM, or does not contain what is expected.
    #[error("cannot read a {what} from {path}: {source}")]
    Pem {
        /// The file.
        path: PathBuf,
        /// `certificate` or `private key`.
        what: &'static str,
        /// The PEM parser's error.
        source: pem::Error,
    },
    /// Certificate and key do not match, or cannot be used for TLS 1.3.
    #[error("{certificate} and {key} cannot be used together: {source}")]
    Pair {
        /// The file of the certificate.
        certificate: PathBuf,
        /// The file of the key.
        key: PathBuf,
        /// Why TLS cannot use them.
        source: rustls::Error,
    },
    /// A CA certificate cannot be used.
    #[error("the certificates of authorities in {path} cannot be used: {reason}")]
    Authority {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The certificate has expired, or no trusted authority has issued it.
    #[error("{certificate} would be refused by processes that trust {authorities}: {source}")]
    Refused {
        /// The file of the certificate.
        certificate: PathBuf,
        /// Path of the CA file.
        authorities: PathBuf,
        /// What is wrong with the certificate.
        source: rustls::Error,
    },
}

/// True if `error`, or one of its causes, says that a certificate has expired.
#[must_use]
pub fn is_certificate_expired(error: &(dyn std::error::Error + 'static)) -> bool {
    if let Some(rustls::Error::InvalidCertificate(fault)) = error.downcast_ref() {
        use rustls::CertificateError::{Expired, ExpiredContext};
        return matches!(fault, Expired | ExpiredContext { .. });
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().is_some_and(|cause| is_certificate_expired(cause)),
        None => error.source().is_some_and(is_certificate_expired),
    }
}

/// Reads the certificate of a process, followed by intermediate certificates, and its private key.
///
/// # Errors
/// See [`CertificateFileError`].
pub fn read_key_pair(certificate: &Path, key: &Path) -> Result<CertifiedKey, CertificateFileError> {
    let chain = read_certificates(certificate)?;
    let private_key = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|source| {
        CertificateFileError::Pem { path: key.to_owned(), what: "private key", source }
    })?;
    CertifiedKey::from_der(chain, private_key, &crypto_provider()).map_err(|source| {
        CertificateFileError::Pair {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            source,
        }
    })
}

/// Reads the certificates of trusted authorities.
pub(super) fn read_authorities(path: &Path) -> Result<Arc<RootCertStore>, CertificateFileError> {
    let mut authorities = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        authorities.add(certificate).map_err(|error| CertificateFileError::Authority {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
    }
    Ok(Arc::new(authorities))
}

pub(super) fn read_certificates(
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, CertificateFileError> {
    CertificateDer::pem_slice_iter(&read(path)?)
        .collect::<Result<Vec<_>, _>>()
        .and_then(|chain| if chain.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(chain) })
        .map_err(|source| CertificateFileError::Pem {
            path: path.to_owned(),
            what: "certificate",
            source,
        })
}

fn read(path: &Path) -> Result<Vec<u8>, CertificateFileError> {
    let text = read_pem_file(path).map(String::into_bytes);
    text.map_err(|source| CertificateFileError::Read { path: path.to_owned(), source })
}
