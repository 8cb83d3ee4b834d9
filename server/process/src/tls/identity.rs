//! The certificate and the private key of a server. They are reloaded when their files change.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    crypto::{CryptoProvider, aws_lc_rs},
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::CertifiedKey,
    version::{TLS12, TLS13},
};
use switchboard_transport::{CertificateFileError, read_key_pair};
use tracing::{info, warn};

use super::ProcessCertificate;
use crate::FileChanges;

/// The number of session tickets that a client gets after a handshake. A client resumes its session
/// with a ticket, and then gets another ticket.
const TICKETS_PER_HANDSHAKE: usize = 1;

/// The current certificate and key, and the files that they are loaded from.
#[derive(Debug)]
pub struct Identity {
    certificate: PathBuf,
    key: PathBuf,
    /// Read by each handshake, replaced by a reload.
    current: RwLock<Arc<CertifiedKey>>,
}

impl Identity {
    /// Loads the server's certificate chain, leaf first, and its private key.
    ///
    /// # Errors
    /// See [`CertificateFileError`].
    pub fn load(certificate: &Path, key: &Path) -> Result<Arc<Self>, CertificateFileError> {
        let current = RwLock::new(Arc::new(read_key_pair(certificate, key)?));
        Ok(Arc::new(Self { certificate: certificate.to_owned(), key: key.to_owned(), current }))
    }

    /// Loads the files again, for new handshakes. Open connections are not affected.
    ///
    /// # Errors
    /// See [`CertificateFileError`]. After an error, the current certificate stays in use.
    pub fn reload(&self) -> Result<(), CertificateFileError> {
        let loaded = Arc::new(read_key_pair(&self.certificate, &self.key)?);
        *self.current.write() = loaded;
        Ok(())
    }

    /// When the current certificate expires, in Unix seconds. `None` if it cannot be parsed.
    #[must_use]
    pub fn expires_at(&self) -> Option<i64> {
        let current = self.current.read().clone();
        Some(ProcessCertificate::read(current.cert.first()?)?.expires_at)
    }

    /// Builds a configuration for TLS 1.3 that uses this identity. `alpn` lists the application
    /// protocols, beginning with the preferred one. A client is refused if it offers only other
    /// protocols.
    ///
    /// # Errors
    /// When the random keys for session tickets cannot be generated.
    pub fn server_config(self: &Arc<Self>, alpn: &[&[u8]]) -> Result<ServerConfig, rustls::Error> {
        self.build_config(&[&TLS13], alpn)
    }

    /// Like [`Self::server_config`], for the Redis port. It also accepts TLS 1.2, because some
    /// Redis clients lack TLS 1.3.
    ///
    /// # Errors
    /// When the random keys for session tickets cannot be generated.
    pub fn server_config_with_tls12(self: &Arc<Self>) -> Result<ServerConfig, rustls::Error> {
        self.build_config(&[&TLS13, &TLS12], &[])
    }

    fn build_config(
        self: &Arc<Self>,
        versions: &[&'static SupportedProtocolVersion],
        alpn: &[&[u8]],
    ) -> Result<ServerConfig, rustls::Error> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)?
            .with_no_client_auth()
            .with_cert_resolver(self.clone());
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        // Sessions are resumed from tickets, so the server needs no session cache. Early data stays
        // disabled, because it can be replayed.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.ticketer = aws_lc_rs::Ticketer::new()?;
        config.send_tls13_tickets = TICKETS_PER_HANDSHAKE;
        Ok(config)
    }

    /// Reloads the files at each SIGHUP and after each change. Checks every `interval` whether the
    /// files have changed. Does not return.
    pub async fn reload_on_change(self: Arc<Self>, interval: Duration) {
        let paths = vec![self.certificate.clone(), self.key.clone()];
        let mut changes = FileChanges::watch(paths, interval);
        loop {
            changes.next().await;
            self.reload_and_log();
        }
    }

    fn reload_and_log(&self) {
        let certificate = self.certificate.display();
        match self.reload() {
            Ok(()) => info!(%certificate, "certificate reloaded"),
            Err(error) => warn!(%error, "certificate not reloaded: the current one stays in use"),
        }
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.read().clone())
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::tls::{CertificateAuthority, CertificateRequest, CertificateRole, is_wrong_content};

    #[test]
    fn invalid_files_are_refused_and_the_current_certificate_stays() {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
        let request = |name: &str| CertificateRequest {
            name: name.to_owned(),
            roles: vec![CertificateRole::Gateway],
            hosts: vec!["localhost".to_owned()],
            days: 1,
        };
        let (certificate, key) =
            authority.issue(&request("a")).unwrap().save(dir.path(), "a").unwrap();
        let (_, other_key) = authority.issue(&request("b")).unwrap().save(dir.path(), "b").unwrap();

        let identity = Identity::load(&certificate, &key).unwrap();
        identity.server_config(&[b"x"]).unwrap();
        let before = identity.current.read().clone();
        fs::copy(&other_key, &key).unwrap();
        let mismatch = identity.reload().unwrap_err();
        assert!(matches!(mismatch, CertificateFileError::Pair { .. }), "{mismatch}");
        assert!(!is_wrong_content(&mismatch), "the certificate may be replaced next");
        fs::write(&key, "not a key").unwrap();
        let no_key = identity.reload().unwrap_err();
        assert!(matches!(no_key, CertificateFileError::Pem { what: "private key", .. }));
        assert!(is_wrong_content(&no_key));
        assert!(Arc::ptr_eq(&before, &identity.current.read()));

        authority.issue(&request("a")).unwrap().replace(dir.path(), "a").unwrap();
        identity.reload().unwrap();
        assert_ne!(before.cert, identity.current.read().cert);
        fs::write(&certificate, "").unwrap();
        assert!(matches!(
            identity.reload(),
            Err(CertificateFileError::Pem { what: "certificate", .. })
        ));
        fs::remove_file(&certificate).unwrap();
        assert!(matches!(identity.reload(), Err(CertificateFileError::Read { .. })));
    }
}
