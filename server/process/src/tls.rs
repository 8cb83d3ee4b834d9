//! Certificates for TLS. This module issues certificates, reads the name and the roles in them,
//! and loads them into the servers that devices connect to. The connections between processes use
//! [`Credentials`].
//!
//! ```text
//! CertificateAuthority ── issue ──▶ NAME.pem, NAME.key ── load ──▶ Identity ──▶ ServerConfig
//!   ca.pem, ca.key                                        ▲ reload ──┘
//! ```

mod authority;
mod identity;

use std::{path::PathBuf, sync::Arc};

use serde::{Deserialize, Serialize};
use switchboard_api::alarm;
use switchboard_service::{explain_nearest_expiry, limits::EXPIRY_CHECK_INTERVAL, unix_seconds};

use crate::config::Faults;

pub use authority::{
    CertificateAuthority, CertificateError, CertificateRequest, IssuedCertificate,
};
pub use identity::{Identity, ReloadError};
pub use switchboard_service::{
    CertificateDates, CertificateRole, CredentialsError, ProcessCertificate, UnknownRoleError,
    is_wrong_content,
};
pub use switchboard_transport::{CertificateFileError as IdentityError, Credentials};

/// Lets all connections of this process use the cryptography that rustls has built in.
pub fn install_provider() {
    // This fails if the process has a provider already.
    let _ = build_provider().install_default();
}

pub(crate) fn build_provider() -> rustls::crypto::CryptoProvider {
    switchboard_transport::prefer_fast_curves(rustls::crypto::aws_lc_rs::default_provider())
}

const HEADING: &str = "Certificates between processes";

crate::settings! {
    /// The files with which a process proves its identity to other processes. Either all of them
    /// are set, or none.
    ///
    /// Each server's configuration embeds this struct with `#[serde(flatten)]`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct CredentialFiles {
        /// PEM file with the certificates of the CAs of the cluster. Without it, connections
        /// between processes are not encrypted.
        #[flag(heading = HEADING)]
        pub cluster_ca: Option<PathBuf>,
        /// PEM file with the certificate of this process, for example from `switchboard cert
        /// issue`; reloaded when it changes.
        ///
        /// The process uses it for both incoming and outgoing connections.
        #[flag(heading = HEADING)]
        pub cluster_cert: Option<PathBuf>,
        /// PEM file with the private key of `cluster_cert`.
        #[flag(heading = HEADING)]
        pub cluster_key: Option<PathBuf>,
    }
}

impl CredentialFiles {
    /// Whether processes use certificates instead of plain text.
    #[must_use]
    pub fn are_set(&self) -> bool {
        self.cluster_ca.is_some()
    }

    /// Checks that either all files are set, or none.
    pub fn validate(&self, faults: &mut Faults) {
        let set = [&self.cluster_ca, &self.cluster_cert, &self.cluster_key].map(Option::is_some);
        let is_complete = set == [set[0]; 3];
        faults.check(
            is_complete,
            "cluster_ca",
            "must be set with `cluster_cert` and `cluster_key`",
        );
    }

    /// Loads the files. Without files, the process uses plain text.
    ///
    /// # Errors
    /// See [`CredentialsError`].
    pub fn load(&self) -> Result<Credentials, CredentialsError> {
        match (&self.cluster_ca, &self.cluster_cert, &self.cluster_key) {
            (None, None, None) => Ok(Credentials::default()),
            (Some(ca), Some(certificate), Some(key)) => {
                Ok(Credentials::load(ca, certificate, key)?)
            }
            _ => Err(CredentialsError::Incomplete),
        }
    }
}

/// Calls `set_alarm` regularly, with a text while a certificate ends soon or has ended. Does not return.
///
/// This is the alarm `certificate` of a gateway or a chat process. The last argument of `set_alarm` is
/// true if clients are refused.
pub async fn report_expiry(
    credentials: Credentials,
    of_devices: Option<Arc<Identity>>,
    set_alarm: impl Fn(&'static str, Option<String>, bool),
) {
    loop {
        let mut certificates = CertificateDates::of_credentials(&credentials);
        certificates.extend(of_devices.as_ref().and_then(|it| it.dates("tls_cert")));
        let now = unix_seconds();
        let has_expired = certificates.iter().any(|it| it.has_expired(now));
        set_alarm(alarm::CERTIFICATE, explain_nearest_expiry(&certificates, now), has_expired);
        tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
    }
}
