//! Why the certificate of a server cannot be loaded.

use switchboard_transport::CertificateFileError;

/// Why credentials cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// Only some of the files are set.
    #[error("`cluster_ca`, `cluster_cert` and `cluster_key` must be set together")]
    Incomplete,
    /// A file cannot be used.
    #[error(transparent)]
    File(#[from] CertificateFileError),
}

impl CredentialsError {
    /// Whether a setting or the content of a file must be corrected before another attempt.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::Incomplete => true,
            Self::File(error) => is_wrong_content(error),
        }
    }
}

/// Whether `error` persists until the content of a file is corrected. Other errors may be
/// transient: a file is not mounted yet, a certificate was replaced before its key, or the clock is
/// not set yet.
#[must_use]
pub fn is_wrong_content(error: &CertificateFileError) -> bool {
    match error {
        CertificateFileError::Read { .. } | CertificateFileError::Refused { .. } => false,
        CertificateFileError::Pair { source, .. } => {
            !matches!(source, rustls::Error::InconsistentKeys(_))
        }
        CertificateFileError::Pem { .. } | CertificateFileError::Authority { .. } => true,
    }
}
