//! The keys that `dev` keeps in its data directory: for login tokens, for TLS and QUIC, and for Web
//! Push.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use switchboard_gateway::{GatewayConfig, SigningKey};
use switchboard_output::{CommandError, ErrorContext};
use switchboard_process::tls::{
    CertificateAuthority, CertificateError, CertificateRequest, CertificateRole,
};
use tempfile::NamedTempFile;

use super::config::DevConfig;

/// The directory for certificates in the data directory.
pub(super) const TLS_DIR: &str = "tls";
const AUTHORITY_DAYS: u32 = 3_650;
const CERTIFICATE_DAYS: u32 = 365;

/// Returns the path of the token signing key to use in the printed instructions, or `None` if the
/// gateway requires no tokens. Uses the shared secret if one is configured. Otherwise uses a key in
/// the data directory, creates it if missing, and configures the gateway to accept it.
pub(super) fn prepare_token_key(
    gateway: &mut GatewayConfig,
    data: &Path,
) -> Result<Option<PathBuf>, CommandError> {
    if !gateway.checks_tokens() || gateway.auth_secret_file.is_some() {
        return Ok(gateway.auth_secret_file.clone());
    }
    let key = data.join("token-key");
    let public_key = data.join("token-key.pub");
    if !key.exists() || !public_key.exists() {
        // An interrupted start leaves one of the two files. But so does a user who has moved the
        // other one, so the file is kept.
        for path in [&key, &public_key].into_iter().filter(|path| path.exists()) {
            fs::rename(path, path.with_added_extension("old"))
                .context(format_args!("cannot rename {}", path.display()))?;
        }
        SigningKey::create(&key).map_err(CommandError::new)?;
    }
    gateway.additional_auth_key = Some(public_key);
    Ok(Some(key))
}

/// Issues a certificate for TLS and QUIC. Each start issues a new certificate, because a stored
/// certificate would expire. The CA is kept in the data directory, so that devices need to trust it
/// only once.
pub(super) fn issue_certificate(
    config: &DevConfig,
    data: &Path,
) -> Result<(PathBuf, PathBuf), CertificateError> {
    let dir = data.join(TLS_DIR);
    let authority = match CertificateAuthority::open(&dir) {
        Err(CertificateError::NoAuthority { .. }) => {
            CertificateAuthority::create(&dir, "Switchboard dev CA", AUTHORITY_DAYS)?
        }
        opened => opened?,
    };
    let mut hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
    for address in [config.listen_tls, config.listen_quic].into_iter().flatten() {
        let host = address.ip().to_string();
        if !address.ip().is_unspecified() && !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    let name = "gateway".to_owned();
    let request = CertificateRequest {
        name,
        roles: vec![CertificateRole::Gateway],
        hosts,
        days: CERTIFICATE_DAYS,
    };
    authority.issue(&request)?.replace(&dir, "gateway")
}

/// Returns the path of the key that signs Web Push requests, and creates it at the first start. The
/// key must stay the same, because the subscriptions of browsers are bound to it.
pub(super) fn ensure_vapid_key(data: &Path) -> Result<PathBuf, CommandError> {
    let path = data.join("vapid.pem");
    if !path.exists() {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .context("cannot create a key for Web Push")?;
        // A temporary file is readable only by its owner, as a private key requires.
        let written = NamedTempFile::new_in(data).and_then(|mut file| {
            file.write_all(key.serialize_pem().as_bytes())?;
            file.as_file().sync_all()?;
            Ok(file.persist(&path)?)
        });
        written.context("cannot write vapid.pem in the data directory")?;
    }
    Ok(path)
}
