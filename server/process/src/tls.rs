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
mod identity;
mod process_certificate;
mod role;

pub use authority::{
    CertificateAuthority, CertificateError, CertificateRequest, IssuedCertificate,
};
pub use credential_files::{CredentialFiles, CredentialsError, is_wrong_content};
pub use identity::Identity;
pub use process_certificate::ProcessCertificate;
pub use role::{CertificateRole, UnknownRoleError};
pub use switchboard_transport::{CertificateFileError as IdentityError, Credentials};
