//! A certificate authority with its files `ca.pem` and `ca.key`, and the certificates that it
//! issues.
//!
//! Private keys are readable by their owner only.

use std::{
    fs,
    io::{self, Write as _},
    net::IpAddr,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, lchown},
    path::{Path, PathBuf},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData as _, SanType,
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use switchboard_service::{format_date, unix_seconds};
use switchboard_transport::read_pem_file;
use time::{Duration, OffsetDateTime};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer as _};

use super::{CertificateRole, ProcessCertificate};

/// A certificate becomes valid this long before it is issued, so that machines with a slow clock
/// accept it.
const BACKDATING: Duration = Duration::hours(1);
/// The default of rcgen is P-384, which makes each handshake slower.
static KEY_ALGORITHM: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;

/// Why a certificate cannot be issued or saved.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The file exists already.
    #[error("{path} already exists; move it away if you want to replace it")]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// The directory has no certificate authority.
    #[error("no certificate authority in {dir}; create one with `switchboard cert init`")]
    NoAuthority {
        /// The directory.
        dir: PathBuf,
    },
    /// The authority's key and certificate do not belong together.
    #[error(
        "ca.key in {dir} belongs to no certificate in ca.pem: put the key of that authority there"
    )]
    ForeignKey {
        /// The directory.
        dir: PathBuf,
    },
    /// Clients would refuse what the authority signs.
    #[error("the authority in {dir} has expired on {}: replace the authority", format_date(*.expires_at))]
    AuthorityExpired {
        /// The directory.
        dir: PathBuf,
        /// Unix seconds.
        expires_at: i64,
    },
    /// A file does not contain a certificate.
    #[error("{path} is not a certificate in PEM")]
    NoCertificate {
        /// The file.
        path: PathBuf,
    },
    /// A file cannot be read or written.
    #[error("cannot access {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The name is not usable as a file name.
    #[error("invalid certificate name `{0}`: use letters, digits, `-`, `_` and `.`")]
    Name(String),
    /// The request, or the certificate or key of the authority, is not valid.
    #[error("cannot issue a certificate: {0}")]
    Invalid(#[from] rcgen::Error),
}

/// A certificate to issue.
#[derive(Clone, Debug)]
pub struct CertificateRequest {
    /// The common name of the subject.
    pub name: String,
    /// The roles of the holder. A process may have several roles.
    pub roles: Vec<CertificateRole>,
    /// The host names and IP addresses of the server.
    pub hosts: Vec<String>,
    /// How long the certificate is valid, in days.
    pub days: u32,
}

impl CertificateRequest {
    /// The request that renews the certificate in `path`, with its name, roles, hosts and days.
    ///
    /// # Errors
    /// See [`CertificateError`].
    pub fn for_renewal(path: &Path) -> Result<Self, CertificateError> {
        let invalid = || CertificateError::NoCertificate { path: path.to_owned() };
        let der = read_certificates(path)?.into_iter().next().ok_or_else(invalid)?;
        let known = ProcessCertificate::read(&der).ok_or_else(invalid)?;
        let (_, certificate) = X509Certificate::from_der(&der).map_err(|_| invalid())?;
        let names = certificate.subject_alternative_name().map_err(|_| invalid())?;
        let hosts = names.iter().flat_map(|names| &names.value.general_names).filter_map(read_host);
        let days = Duration::seconds(known.expires_at - known.valid_from).whole_days();
        Ok(Self {
            name: known.name,
            roles: known.roles,
            hosts: hosts.collect(),
            days: u32::try_from(days).unwrap_or(0).max(1),
        })
    }
}

fn read_host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let text = read_pem_file(path).map_err(|source| file_error(path, source))?;
    let certificates =
        CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.ok().filter(|it| !it.is_empty());
    certificates.ok_or_else(|| CertificateError::NoCertificate { path: path.to_owned() })
}

/// A certificate and its private key, in PEM.
pub struct IssuedCertificate {
    /// The certificate in PEM.
    pub certificate_pem: String,
    key_pem: String,
}

/// A certificate authority.
///
/// ```
/// use switchboard_process::tls::{CertificateAuthority, CertificateRequest, CertificateRole};
/// let dir = tempfile::tempdir()?;
/// let authority = CertificateAuthority::create(dir.path(), "Example CA", 3_650)?;
/// let hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
/// let name = "gateway-1".to_owned();
/// let roles = vec![CertificateRole::Gateway];
/// let request = CertificateRequest { name, roles, hosts, days: 90 };
/// let (certificate, key) = authority.issue(&request)?.save(dir.path(), "gateway-1")?;
/// assert!(certificate.ends_with("gateway-1.pem") && key.ends_with("gateway-1.key"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate: PathBuf,
}

impl CertificateAuthority {
    /// Creates an authority in `dir`. Creates the directory if needed.
    ///
    /// # Errors
    /// See [`CertificateError`]. Existing files are not replaced.
    pub fn create(dir: &Path, name: &str, days: u32) -> Result<Self, CertificateError> {
        let certificate = dir.join("ca.pem");
        let key = dir.join("ca.key");
        refuse_existing(&[&certificate, &key])?;
        let pair = KeyPair::generate_for(KEY_ALGORITHM)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = build_subject(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut params, days);
        let pem = params.self_signed(&pair)?.pem();
        fs::create_dir_all(dir).map_err(|source| file_error(dir, source))?;
        // The key is written first, so that there is never a certificate without its key.
        write_new(&key, &pair.serialize_pem(), 0o600)?;
        write_new(&certificate, &pem, 0o644)?;
        Ok(Self { issuer: Issuer::new(params, pair), certificate })
    }

    /// Opens the authority in `dir`. If `ca.pem` has several, it is the one that owns `ca.key`.
    ///
    /// # Errors
    /// See [`CertificateError`].
    pub fn open(dir: &Path) -> Result<Self, CertificateError> {
        let certificate = dir.join("ca.pem");
        let key = dir.join("ca.key");
        if !certificate.exists() || !key.exists() {
            return Err(CertificateError::NoAuthority { dir: dir.to_owned() });
        }
        let key_pem = read_pem_file(&key).map_err(|source| file_error(&key, source))?;
        let pair = KeyPair::from_pem(&key_pem).map_err(|_| {
            file_error(&key, io::Error::other("not a supported private key in PEM"))
        })?;
        let authorities = read_certificates(&certificate)?;
        let of_key = authorities.iter().filter_map(|der| {
            let (_, parsed) = X509Certificate::from_der(der).ok()?;
            let owns_key = *parsed.public_key().subject_public_key.data == *pair.der_bytes();
            owns_key.then(|| (parsed.validity().not_after.timestamp(), der))
        });
        let dir = dir.to_owned();
        let Some((expires_at, der)) = of_key.max_by_key(|(expires_at, _)| *expires_at) else {
            return Err(CertificateError::ForeignKey { dir });
        };
        if expires_at < unix_seconds() {
            return Err(CertificateError::AuthorityExpired { dir, expires_at });
        }
        Ok(Self { issuer: Issuer::from_ca_cert_der(der, pair)?, certificate })
    }

    /// Returns the path of the CA certificate, which clients have to trust.
    #[must_use]
    pub fn certificate(&self) -> &Path {
        &self.certificate
    }

    /// Issues a certificate with a new key.
    ///
    /// # Errors
    /// See [`CertificateError`].
    pub fn issue(
        &self,
        request: &CertificateRequest,
    ) -> Result<IssuedCertificate, CertificateError> {
        let pair = KeyPair::generate_for(KEY_ALGORITHM)?;
        let mut params = CertificateParams::new(request.hosts.clone())?;
        for role in &request.roles {
            params.subject_alt_names.push(SanType::URI(role.uri().try_into()?));
        }
        params.distinguished_name = build_subject(&request.name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // A server is also a client of other servers, and uses the same certificate for both.
        params.extended_key_usages = match request.roles[..] {
            [CertificateRole::Operator | CertificateRole::Application] => {
                vec![ExtendedKeyUsagePurpose::ClientAuth]
            }
            _ => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
        };
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, request.days);
        let certificate_pem = params.signed_by(&pair, &self.issuer)?.pem();
        Ok(IssuedCertificate { certificate_pem, key_pem: pair.serialize_pem() })
    }
}

impl IssuedCertificate {
    /// Writes the new files `NAME.pem` and `NAME.key` into `dir`. Returns their paths.
    ///
    /// # Errors
    /// See [`CertificateError`].
    pub fn save(&self, dir: &Path, name: &str) -> Result<(PathBuf, PathBuf), CertificateError> {
        let (certificate, key) = certificate_and_key_paths(dir, name)?;
        refuse_existing(&[&certificate, &key])?;
        write_new(&key, &self.key_pem, 0o600)?;
        write_new(&certificate, &self.certificate_pem, 0o644)?;
        Ok((certificate, key))
    }

    /// Like [`IssuedCertificate::save`], but replaces existing files. Each file is replaced by a
    /// rename. A server that loads the files between the two renames detects that they do not
    /// match, and keeps its current certificate.
    ///
    /// # Errors
    /// See [`CertificateError`].
    pub fn replace(&self, dir: &Path, name: &str) -> Result<(PathBuf, PathBuf), CertificateError> {
        let (certificate, key) = certificate_and_key_paths(dir, name)?;
        for (path, text, mode) in
            [(&key, &self.key_pem, 0o600), (&certificate, &self.certificate_pem, 0o644)]
        {
            let temporary = path.with_extension(format!("new-{}", std::process::id()));
            write_new(&temporary, text, mode)?;
            if let Ok(replaced) = fs::metadata(path) {
                // A server must still read its key after root has renewed it. Other users may not
                // give files away, and become the owner.
                let _ = lchown(&temporary, Some(replaced.uid()), Some(replaced.gid()));
            }
            fs::rename(&temporary, path).map_err(|source| file_error(path, source))?;
        }
        Ok((certificate, key))
    }
}

fn certificate_and_key_paths(
    dir: &Path,
    name: &str,
) -> Result<(PathBuf, PathBuf), CertificateError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if name.is_empty() || name.starts_with('.') || !name.chars().all(is_allowed) || name == "ca" {
        return Err(CertificateError::Name(name.to_owned()));
    }
    Ok((dir.join(format!("{name}.pem")), dir.join(format!("{name}.key"))))
}

fn build_subject(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

fn set_validity(params: &mut CertificateParams, days: u32) {
    let now = OffsetDateTime::now_utc();
    params.not_before = now - BACKDATING;
    params.not_after = now + Duration::days(days.into());
}

fn refuse_existing(paths: &[&Path]) -> Result<(), CertificateError> {
    match paths.iter().find(|path| path.exists()) {
        Some(path) => Err(CertificateError::Exists { path: (*path).to_owned() }),
        None => Ok(()),
    }
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), CertificateError> {
    let mut options = fs::OpenOptions::new();
    let opened = options.write(true).create_new(true).mode(mode).open(path);
    let written = opened.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => CertificateError::Exists { path: path.to_owned() },
        _ => file_error(path, source),
    })
}

fn file_error(path: &Path, source: io::Error) -> CertificateError {
    CertificateError::File { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn request(name: &str) -> CertificateRequest {
        let hosts = vec!["localhost".to_owned(), "::1".to_owned()];
        let roles = vec![CertificateRole::Gateway];
        CertificateRequest { name: name.to_owned(), roles, hosts, days: 1 }
    }

    #[test]
    fn existing_files_are_kept_and_keys_are_readable_by_their_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(
            CertificateAuthority::open(dir.path()),
            Err(CertificateError::NoAuthority { .. })
        ));
        CertificateAuthority::create(dir.path(), "CA", 10).unwrap();
        let again = CertificateAuthority::create(dir.path(), "CA", 10);
        assert!(matches!(again, Err(CertificateError::Exists { .. })));

        let authority = CertificateAuthority::open(dir.path()).unwrap();
        let issued = authority.issue(&request("gw")).unwrap();
        let (_, key) = issued.save(dir.path(), "gw").unwrap();
        assert!(matches!(issued.save(dir.path(), "gw"), Err(CertificateError::Exists { .. })));
        issued.replace(dir.path(), "gw").unwrap();
        for key in [key, dir.path().join("ca.key")] {
            assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4, "no temporary file is left");
    }

    #[test]
    fn new_keys_use_the_curve_p256() {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::create(dir.path(), "CA", 10).unwrap();
        let (_, key) = authority.issue(&request("gw")).unwrap().save(dir.path(), "gw").unwrap();
        for key in [key, dir.path().join("ca.key")] {
            let pair = KeyPair::from_pem(&fs::read_to_string(key).unwrap()).unwrap();
            assert_eq!(pair.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
    }

    #[test]
    fn a_key_that_root_replaces_keeps_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::create(dir.path(), "CA", 10).unwrap();
        let issued = authority.issue(&request("gw")).unwrap();
        let (_, key) = issued.save(dir.path(), "gw").unwrap();
        if lchown(&key, Some(1234), None).is_err() {
            return; // Not root.
        }
        issued.replace(dir.path(), "gw").unwrap();
        assert_eq!(fs::metadata(key).unwrap().uid(), 1234);
    }

    #[test]
    fn a_damaged_key_of_the_authority_is_named() {
        let dir = tempfile::tempdir().unwrap();
        CertificateAuthority::create(dir.path(), "CA", 10).unwrap();
        fs::write(dir.path().join("ca.key"), "damaged").unwrap();
        let error = CertificateAuthority::open(dir.path()).err().unwrap();
        assert!(error.to_string().contains("ca.key"), "{error}");
    }

    #[test]
    fn names_that_are_paths_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::create(dir.path(), "CA", 10).unwrap();
        let issued = authority.issue(&request("gw")).unwrap();
        for name in ["", "../gw", "a/b", ".gw", "ca", "g w"] {
            assert!(matches!(issued.save(dir.path(), name), Err(CertificateError::Name(_))));
        }
    }
}
