//! Certificates for TLS. This module issues certificates, reads the name and the roles in them,
//! and loads them into the servers that devices connect to. The connections between processes use
//! [`Credentials`].
//!
//! ```text
//! CertificateAuthority ── issue ──▶ NAME.pem, NAME.key ── load ──▶ Identity ──▶ ServerConfig
//!   ca.pem, ca.key                                        ▲ reload ──┘
//! ```

mod authority;
mod credential_files;
mod expiry_alarm;
mod identity;

pub use authority::{
    CertificateAuthority, CertificateError, CertificateRequest, IssuedCertificate,
};
pub use credential_files::CredentialFiles;
pub use expiry_alarm::report_expiry;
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
