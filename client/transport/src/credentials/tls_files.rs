//! The TLS settings of a process, and the files that they are loaded from.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    pki_types::{CertificateDer, UnixTime},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use tracing::{info, warn};

use super::{
    key_pair::{CertificateFileError, read_authorities, read_certificates, read_key_pair},
    provider::crypto_provider,
};
use crate::text_file::hash_file_content;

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
