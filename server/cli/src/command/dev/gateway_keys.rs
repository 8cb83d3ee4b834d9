//! What `dev` creates for its gateway: a key for login tokens, and a certificate for TLS and QUIC.

use std::fs;
use std::path::{Path, PathBuf};

use switchboard_gateway::{GatewayConfig, SigningKey};
use switchboard_output::CommandError;
use switchboard_process::tls::{
    CertificateAuthority, CertificateError, CertificateRequest, CertificateRole,
};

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
    let (key, public_key) = (data.join("token-key"), data.join("token-key.pub"));
    if !key.exists() || !public_key.exists() {
        // If an earlier start was interrupted, only one of the two files exists.
        let _ = (fs::remove_file(&key), fs::remove_file(&public_key));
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
    for address in [config.listen_tls, config.listen_quic] {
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
