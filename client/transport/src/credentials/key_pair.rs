//! Reads certificates and private keys from PEM files.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    RootCertStore,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject as _},
    },
    sign::CertifiedKey,
};

use super::provider::crypto_provider;
use crate::read_pem_file;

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
