//! Reads the name and the roles of a process from its certificate.

use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer as _};

use super::CertificateRole;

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
