//! The certificate of a process: its name, its roles, and why it cannot be loaded.

use std::{fmt, str::FromStr};

use switchboard_transport::CertificateFileError;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer as _};

/// What a certificate says about the process that it was issued for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessCertificate {
    /// The common name; empty if there is none.
    pub name: String,
    /// Empty if the certificate was not issued for a process of Switchboard.
    pub roles: Vec<CertificateRole>,
    /// When the certificate becomes valid, in Unix seconds.
    pub valid_from: i64,
    /// The time at which the certificate expires, in Unix seconds.
    pub expires_at: i64,
}

impl ProcessCertificate {
    /// Parses a DER certificate without verifying it. Returns `None` if it is malformed.
    #[must_use]
    pub fn read(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let subject = certificate.subject();
        let names = certificate.subject_alternative_name().ok()?;
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let mut roles: Vec<_> = names
            .filter_map(|name| match name {
                GeneralName::URI(uri) => CertificateRole::from_uri(uri),
                _ => None,
            })
            .collect();
        // Certificates of older releases have the role as organizational unit, not as URI.
        if roles.is_empty() {
            let units = subject.iter_organizational_unit();
            roles = units.filter_map(|unit| unit.as_str().ok()?.parse().ok()).collect();
            // Those releases had no such role, so a unit of that name grants nothing.
            roles.retain(|role| *role != CertificateRole::Application);
        }
        let name = subject.iter_common_name().next().and_then(|name| name.as_str().ok());
        Some(Self {
            name: name.unwrap_or_default().to_owned(),
            roles,
            valid_from: certificate.validity().not_before.timestamp(),
            expires_at: certificate.validity().not_after.timestamp(),
        })
    }
}

/// The URI of every role begins with this text.
const URI_PREFIX: &str = "switchboard://role/";

/// The role of a certificate's holder, encoded as a URI in the subject alternative names.
///
/// ```
/// use switchboard_process_service::CertificateRole;
/// assert_eq!("gateway".parse(), Ok(CertificateRole::Gateway));
/// assert_eq!(CertificateRole::Node.to_string(), "node");
/// assert_eq!(CertificateRole::Node.uri(), "switchboard://role/node");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CertificateRole {
    /// A store node.
    Node,
    /// A gateway.
    Gateway,
    /// A chat process.
    Chat,
    /// A person or a script that runs operator commands.
    Operator,
    /// A program that uses values, and nothing else.
    Application,
}

/// The text is not the name of a role.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown role `{0}`: use node, gateway, chat, application or operator")]
pub struct UnknownRoleError(String);

impl CertificateRole {
    /// Returns the role's name as it is written on the command line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::Chat => "chat",
            Self::Operator => "operator",
            Self::Application => "application",
        }
    }

    /// Returns the URI that represents the role in certificates.
    #[must_use]
    pub fn uri(self) -> String {
        format!("{URI_PREFIX}{self}")
    }

    /// The role with this URI. `None` if the URI is not the URI of a role.
    #[must_use]
    pub fn from_uri(uri: &str) -> Option<Self> {
        uri.strip_prefix(URI_PREFIX)?.parse().ok()
    }
}

impl fmt::Display for CertificateRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for CertificateRole {
    type Err = UnknownRoleError;

    fn from_str(text: &str) -> Result<Self, UnknownRoleError> {
        [Self::Node, Self::Gateway, Self::Chat, Self::Operator, Self::Application]
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| UnknownRoleError(text.to_owned()))
    }
}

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

#[cfg(test)]
mod tests {

    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    /// Reads a self-signed certificate with these names.
    fn read(unit: &str, uris: &[&str]) -> ProcessCertificate {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "gw-1");
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        let uris = uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap()));
        params.subject_alt_names.extend(uris);
        let certificate = params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap();
        ProcessCertificate::read(certificate.der()).unwrap()
    }

    #[test]
    fn roles_are_uris_or_else_the_organizational_unit() {
        let other = "spiffe://example.org/chat";
        let uris = [other, "switchboard://role/gateway", "switchboard://role/node"];
        let certificate = read("chat", &uris);
        assert_eq!(certificate.roles, [CertificateRole::Gateway, CertificateRole::Node]);
        assert_eq!(certificate.name, "gw-1");
        assert_eq!(read("chat", &[other]).roles, [CertificateRole::Chat]);
        assert_eq!(read("application", &[other]).roles, []);
        assert_eq!(read("Sales", &[other, "switchboard://role/king"]).roles, []);
        assert_eq!(ProcessCertificate::read(b"no certificate"), None);
    }
}
