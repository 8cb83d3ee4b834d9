//! Mints login tokens, as the back end of an application does.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use aws_lc_rs::{
    encoding::AsDer as _,
    signature::{Ed25519KeyPair, KeyPair as _},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde::Serialize;
use switchboard_api::limits::TOKEN_LIFE_MAX_MS;
use switchboard_transport::normalize_pem;

use super::{
    claims::SUBJECT_CLAIM,
    key_formats::{LoginKeyFault, read_shared_secret},
};
use crate::clock::unix_ms;

/// Why minting a token or creating a key failed.
#[derive(Debug, thiserror::Error)]
pub enum MintError {
    /// The file cannot be read or written.
    #[error("cannot {action} {path}: {source}")]
    File {
        /// `read` or `create`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The file has no shared secret.
    #[error("{path} {source}")]
    Secret {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        source: LoginKeyFault,
    },
    /// The file has a key that cannot sign.
    #[error(
        "{path} has no private key in PEM for EdDSA (Ed25519), ES256 (P-256) or RS256: \
         `openssl pkcs8 -topk8 -nocrypt -in FILE` converts other formats"
    )]
    Key {
        /// The file.
        path: PathBuf,
    },
    /// The requested lifetime is one that gateways would refuse.
    #[error("invalid token lifetime {0:?}: must be from 1 s to 30 days")]
    Life(Duration),
    /// The system's random number generator failed during key generation.
    #[error("cannot create a key: the system has no randomness")]
    Randomness,
}

/// The claims of a token to mint.
#[derive(Clone, Debug)]
pub struct TokenRequest {
    /// The user who may log in, 1 to 64 bytes.
    pub user: Bytes,
    /// The device that may log in; `None` for all devices of the user.
    pub device: Option<u16>,
    /// How long the token is valid, up to 30 days.
    pub life: Duration,
    /// The `auth_issuer` of the gateways.
    pub issuer: Option<String>,
    /// The `auth_audience` of the gateways.
    pub audience: Option<String>,
}

#[derive(Serialize)]
struct MintedClaims<'a> {
    /// The one claim that names the user.
    #[serde(flatten)]
    user: BTreeMap<&'a str, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    device: Option<u16>,
    /// The issue time in Unix seconds, with millisecond precision. So a token that is issued right
    /// after a revocation, within the same second, is valid.
    iat: f64,
    exp: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    iss: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    aud: Option<&'a str>,
}

/// A key that signs login tokens.
#[derive(Debug)]
pub struct SigningKey {
    path: PathBuf,
    algorithm: Algorithm,
    key: EncodingKey,
    user_claim: String,
}

impl SigningKey {
    /// Reads a private key in PEM, or the shared secret of HS256.
    ///
    /// # Errors
    /// See [`MintError`].
    pub fn read(path: &Path) -> Result<Self, MintError> {
        let path = path.to_owned();
        let file = fs::read(&path);
        let file =
            file.map_err(|source| MintError::File { action: "read", path: path.clone(), source })?;
        let (algorithm, key) = match read_shared_secret(&file) {
            Ok(secret) => {
                let key = EncodingKey::from_secret(&secret);
                (Algorithm::HS256, key.map_err(|_| MintError::Key { path: path.clone() })?)
            }
            Err(LoginKeyFault::KeyAsSecret) => {
                let pem = normalize_pem(&file).into_bytes();
                let keys = [
                    (Algorithm::EdDSA, EncodingKey::from_ed_pem(&pem)),
                    (Algorithm::ES256, EncodingKey::from_ec_pem(&pem)),
                    (Algorithm::RS256, EncodingKey::from_rsa_pem(&pem)),
                ];
                let key = keys.into_iter().find_map(|(it, key)| Some((it, key.ok()?)));
                key.ok_or_else(|| MintError::Key { path: path.clone() })?
            }
            Err(source) => return Err(MintError::Secret { path, source }),
        };
        Ok(Self { path, algorithm, key, user_claim: SUBJECT_CLAIM.to_owned() })
    }

    /// Names the user in this claim, for gateways with `auth_user_claim`.
    #[must_use]
    pub fn with_user_claim(self, user_claim: String) -> Self {
        Self { user_claim, ..self }
    }

    /// Creates an Ed25519 key. Writes the private key to `path`, and the public key, for gateways,
    /// to the same path with the suffix `.pub`. Returns the path of the public key.
    ///
    /// # Errors
    /// See [`MintError`]. Existing files are not overwritten.
    pub fn create(path: &Path) -> Result<PathBuf, MintError> {
        let pair = Ed25519KeyPair::generate().map_err(|_| MintError::Randomness)?;
        // Use version 1 of PKCS #8, which OpenSSL can read.
        let private = pair.to_pkcs8v1().map_err(|_| MintError::Randomness)?;
        let public = pair.public_key().as_der().map_err(|_| MintError::Randomness)?;
        let mut public_path = path.as_os_str().to_owned();
        public_path.push(".pub");
        let public_path = PathBuf::from(public_path);
        write_pem(path, "PRIVATE", private.as_ref(), 0o600)?;
        write_pem(&public_path, "PUBLIC", public.as_ref(), 0o644)?;
        Ok(public_path)
    }

    /// Mints a token that is valid from now on.
    ///
    /// # Errors
    /// See [`MintError`].
    pub fn mint(&self, request: &TokenRequest) -> Result<String, MintError> {
        let life_s = request.life.as_secs();
        if !(1..=TOKEN_LIFE_MAX_MS / 1_000).contains(&life_s) {
            return Err(MintError::Life(request.life));
        }
        let now_ms = unix_ms();
        let user = match std::str::from_utf8(&request.user) {
            Ok(name) => (self.user_claim.as_str(), name.to_owned()),
            Err(_) => ("user_base64", STANDARD.encode(&request.user)),
        };
        let claims = MintedClaims {
            user: [user].into(),
            device: request.device,
            iat: now_ms as f64 / 1_000.0,
            exp: now_ms / 1_000 + life_s,
            iss: request.issuer.as_deref(),
            aud: request.audience.as_deref(),
        };
        let token = encode(&Header::new(self.algorithm), &claims, &self.key);
        token.map_err(|_| MintError::Key { path: self.path.clone() })
    }
}

/// Encodes a key as PEM. Its base64 text must fit in one line.
pub(super) fn to_pem(kind: &str, der: &[u8]) -> String {
    let key = STANDARD.encode(der);
    format!("-----BEGIN {kind} KEY-----\n{key}\n-----END {kind} KEY-----\n")
}

fn write_pem(path: &Path, kind: &str, der: &[u8], mode: u32) -> Result<(), MintError> {
    let text = to_pem(kind, der);
    let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = opened.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|source| MintError::File { action: "create", path: path.to_owned(), source })
}
