//! The certificate and the private key of a server. They are reloaded when their files change.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    crypto::aws_lc_rs,
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::CertifiedKey,
    version::{TLS12, TLS13},
};
use switchboard_service::{CertificateDates, format_date, unix_seconds};
use switchboard_transport::{CertificateFileError, Credentials, read_key_pair};
use tracing::{info, warn};

use super::ProcessCertificate;
use crate::FileChanges;

/// The number of session tickets that a client gets after a handshake. A client resumes its session
/// with a ticket, and then gets another ticket.
const TICKETS_PER_HANDSHAKE: usize = 1;

/// Why the files do not replace the current certificate.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// The files cannot be read, or do not belong together.
    #[error(transparent)]
    File(#[from] CertificateFileError),
    /// Clients would refuse the certificate now.
    #[error("the certificate in {} {state} {}", .path.display(), format_date(*.date))]
    NotValidNow {
        /// The file.
        path: PathBuf,
        /// `has expired on` or `is not valid before`.
        state: &'static str,
        /// Unix seconds.
        date: i64,
    },
    /// The same file is the certificate between processes, and was refused there.
    #[error("the certificate in {} is refused as `cluster_cert`", .path.display())]
    RefusedBetweenProcesses {
        /// The file.
        path: PathBuf,
    },
}

/// The current certificate and key, and the files that they are loaded from.
#[derive(Debug)]
pub struct Identity {
    certificate: PathBuf,
    key: PathBuf,
    /// Set if the files are those of `cluster_cert` too.
    credentials: Option<Credentials>,
    /// Read by each handshake, replaced by a reload.
    current: RwLock<Arc<CertifiedKey>>,
}

impl Identity {
    /// Loads the server's certificate chain, leaf first, and its private key.
    ///
    /// # Errors
    /// See [`CertificateFileError`].
    pub fn load(certificate: &Path, key: &Path) -> Result<Arc<Self>, CertificateFileError> {
        Self::load_beside(certificate, key, &Credentials::default())
    }

    /// Like [`Self::load`]. If `credentials` have the same certificate, a reload takes only what they
    /// take, because they know the authority.
    ///
    /// # Errors
    /// See [`CertificateFileError`].
    pub fn load_beside(
        certificate: &Path,
        key: &Path,
        credentials: &Credentials,
    ) -> Result<Arc<Self>, CertificateFileError> {
        let loaded = read_key_pair(certificate, key)?;
        Ok(Arc::new(Self {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            credentials: credentials.has_certificate_file(certificate).then(|| credentials.clone()),
            current: RwLock::new(Arc::new(loaded)),
        }))
    }

    /// Loads the files again, for new handshakes. Open connections are not affected.
    ///
    /// # Errors
    /// See [`ReloadError`]. After an error, the current certificate stays in use.
    pub fn reload(&self) -> Result<(), ReloadError> {
        let loaded = Arc::new(read_key_pair(&self.certificate, &self.key)?);
        let path = self.certificate.clone();
        let now = unix_seconds();
        match loaded.cert.first().and_then(|der| ProcessCertificate::read(der)) {
            Some(ProcessCertificate { expires_at: date, .. }) if date < now => {
                return Err(ReloadError::NotValidNow { path, state: "has expired on", date });
            }
            Some(ProcessCertificate { valid_from: date, .. }) if date > now => {
                return Err(ReloadError::NotValidNow { path, state: "is not valid before", date });
            }
            _ => {}
        }
        if let Some(credentials) = &self.credentials
            && credentials.certificate().as_ref() != loaded.cert.first()
        {
            return Err(ReloadError::RefusedBetweenProcesses { path });
        }
        *self.current.write() = loaded;
        Ok(())
    }

    /// The life of the current certificate, whose file `setting` names.
    #[must_use]
    pub fn dates(&self, setting: &'static str) -> Option<CertificateDates> {
        let current = self.current.read().clone();
        CertificateDates::read(setting, current.cert.first()?)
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
        let mut config = ServerConfig::builder_with_provider(super::build_provider().into())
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
            let mut reloaded = self.reload();
            while let Err(error) = reloaded {
                warn!(%error, "certificate not reloaded: the current one stays in use");
                reloaded = self.retry_reload(&mut changes, interval).await;
            }
            info!(certificate = %self.certificate.display(), "certificate reloaded");
        }
    }

    /// Returns after a success, or after the next change. Refused files can become usable without a
    /// change: their time comes, or their authority arrives.
    async fn retry_reload(
        &self,
        changes: &mut FileChanges,
        interval: Duration,
    ) -> Result<(), ReloadError> {
        loop {
            let has_changed = tokio::time::timeout(interval, changes.next()).await.is_ok();
            let reloaded = self.reload();
            if has_changed || reloaded.is_ok() {
                return reloaded;
            }
        }
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.read().clone())
    }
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
        let file_error = || match identity.reload() {
            Err(ReloadError::File(error)) => error,
            other => panic!("{other:?}"),
        };
        let before = identity.current.read().clone();
        fs::copy(&other_key, &key).unwrap();
        let mismatch = file_error();
        assert!(matches!(mismatch, CertificateFileError::Pair { .. }), "{mismatch}");
        assert!(!is_wrong_content(&mismatch), "the certificate may be replaced next");
        fs::write(&key, "not a key").unwrap();
        let no_key = file_error();
        assert!(matches!(no_key, CertificateFileError::Pem { what: "private key", .. }));
        assert!(is_wrong_content(&no_key));
        assert!(Arc::ptr_eq(&before, &identity.current.read()));

        authority.issue(&request("a")).unwrap().replace(dir.path(), "a").unwrap();
        identity.reload().unwrap();
        assert_ne!(before.cert, identity.current.read().cert);
        fs::write(&certificate, "").unwrap();
        assert!(matches!(file_error(), CertificateFileError::Pem { what: "certificate", .. }));
        fs::remove_file(&certificate).unwrap();
        assert!(matches!(file_error(), CertificateFileError::Read { .. }));
    }

    #[test]
    fn a_working_certificate_stays_when_an_expired_one_or_one_of_another_authority_comes() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = ["own", "other"]
            .map(|name| CertificateAuthority::create(&dir.path().join(name), name, 1).unwrap());
        let request = CertificateRequest {
            name: "a".to_owned(),
            roles: vec![CertificateRole::Node],
            hosts: vec!["localhost".to_owned()],
            days: 1,
        };
        let (certificate, key) = own.issue(&request).unwrap().save(dir.path(), "a").unwrap();
        let credentials = Credentials::load(own.certificate(), &certificate, &key).unwrap();
        let identity = Identity::load_beside(&certificate, &key, &credentials).unwrap();
        let before = identity.current.read().clone();

        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut expired = rcgen::CertificateParams::default();
        expired.not_after = rcgen::date_time_ymd(2001, 2, 3);
        fs::write(&certificate, expired.self_signed(&pair).unwrap().pem()).unwrap();
        fs::write(&key, pair.serialize_pem()).unwrap();
        let error = identity.reload().unwrap_err().to_string();
        assert!(error.ends_with("a.pem has expired on 2001-02-03 00:00 UTC"), "{error}");

        other.issue(&request).unwrap().replace(dir.path(), "a").unwrap();
        assert!(matches!(identity.reload(), Err(ReloadError::RefusedBetweenProcesses { .. })));
        assert!(Arc::ptr_eq(&before, &identity.current.read()));
        fs::copy(other.certificate(), own.certificate()).unwrap();
        identity.reload().unwrap();
    }
}
