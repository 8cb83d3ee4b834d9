//! The keys that verify login tokens, and a cache of the tokens already verified.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind, Validation, decode,
    errors::ErrorKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse},
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;
use switchboard_api::device::v1::Hello;
use switchboard_transport::{decode_text, normalize_pem};

use super::{
    claims::{Claims, ExpectedClaims, TokenGrant},
    grant_cache::{GrantCache, digest},
    refusal::TokenRefusal,
};
use crate::limits::{AUTH_KEYS_MAX, AUTH_KEYS_TRIED_MAX, AUTH_SECRET_BYTES_MIN};

/// Each PEM block begins with this text, followed by its label.
const PEM_BEGIN: &str = "-----BEGIN ";
const PUBLIC_KEY_LABELS: [&str; 2] = ["PUBLIC KEY-----", "RSA PUBLIC KEY-----"];
/// A file that contains one of these has a key, and is not a shared secret.
const KEY_MARKERS: [&[u8]; 8] = [
    PEM_BEGIN.as_bytes(),
    // JWK and JWKS.
    b"\"kty\"",
    b"\"keys\"",
    // Public keys of OpenSSH.
    b"ssh-rsa ",
    b"ssh-ed25519 ",
    // DER: the RSA exponent 65,537, and parts of the identifiers of elliptic curves and Ed25519.
    b"\x02\x03\x01\x00\x01",
    b"\x2a\x86\x48\xce\x3d",
    b"\x06\x03\x2b\x65\x70",
];
/// Modulus size of a 2,048-bit RSA key, the shortest key that RS256 allows (RFC 7518).
const RSA_BYTES_MIN: usize = 256;
/// Size of an uncompressed P-256 point.
const P256_POINT_BYTES: usize = 65;

/// Why the content of a key file or URL cannot be used. The message is printed after the name of
/// the file or URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginKeyFault {
    /// The text is neither PEM nor JSON.
    #[error("has no key: use a public key in PEM, a JWK or a JWKS")]
    NoKey,
    /// The text looks like a JWK or a JWKS, but has a syntax error.
    #[error("has invalid JSON at line {line}, column {column}: use a JWK, a JWKS or PEM")]
    Json {
        /// The line of the error, from 1.
        line: usize,
        /// The column of the error, from 1.
        column: usize,
    },
    /// The text has a certificate.
    #[error(
        "has a certificate instead of a public key: use the key, \
         which `openssl x509 -in FILE -noout -pubkey` prints"
    )]
    Certificate,
    /// The text has a private key.
    #[error(
        "has a private key, which gateways must not know: use the public key, \
         which `openssl pkey -in FILE -pubout` prints"
    )]
    Private,
    /// The key is for an unsupported algorithm.
    #[error("has no key for EdDSA (Ed25519), ES256 (P-256) or RS256 (at least 2,048 bits)")]
    Unsupported,
    /// There are too many keys.
    #[error("has more than {AUTH_KEYS_MAX} keys")]
    TooMany,
    /// A shared secret is too short.
    #[error("has a secret of {bytes} bytes: use at least {AUTH_SECRET_BYTES_MIN} random bytes")]
    ShortSecret {
        /// The length of the secret.
        bytes: usize,
    },
    /// The file for a shared secret has a public or private key instead. If a public key were used
    /// as the secret, anyone who knows it could sign tokens.
    #[error(
        "has a public or private key instead of a shared secret: \
         set `auth_keys` (--auth-keys) for a public key"
    )]
    KeyAsSecret,
}

/// A key that verifies signatures.
#[derive(Debug)]
pub(super) struct VerificationKey {
    id: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
}

impl VerificationKey {
    /// Reads public keys: one or more in PEM, a JWK, or a JWKS. Skips the keys in a JWKS that
    /// cannot verify tokens.
    pub(super) fn read_public(file: &[u8]) -> Result<Vec<Self>, LoginKeyFault> {
        let text = normalize_pem(file);
        if text.contains("PRIVATE KEY-----") {
            return Err(LoginKeyFault::Private);
        }
        let is_key = |part: &&str| PUBLIC_KEY_LABELS.iter().any(|label| part.starts_with(label));
        let pem_keys: Vec<&str> = text.split(PEM_BEGIN).skip(1).filter(is_key).collect();
        let keys: Vec<Self> = if !pem_keys.is_empty() {
            pem_keys.into_iter().filter_map(Self::from_pem).collect()
        } else if text.contains("-----BEGIN CERTIFICATE-----") {
            return Err(LoginKeyFault::Certificate);
        } else {
            let json = serde_json::from_slice(&decode_text(file));
            let mut value: Value = json.map_err(|error| match text.contains('{') {
                true => LoginKeyFault::Json { line: error.line(), column: error.column() },
                false => LoginKeyFault::NoKey,
            })?;
            let jwks = match value.get_mut("keys").map(Value::take) {
                Some(Value::Array(keys)) => keys,
                _ => vec![value],
            };
            // In a JWK of any supported algorithm, `d` is the private part.
            if jwks.iter().any(|jwk| jwk.get("d").is_some()) {
                return Err(LoginKeyFault::Private);
            }
            jwks.into_iter().filter_map(Self::from_jwk).collect()
        };
        match keys.len() {
            0 => Err(LoginKeyFault::Unsupported),
            1..=AUTH_KEYS_MAX => Ok(keys),
            _ => Err(LoginKeyFault::TooMany),
        }
    }

    /// Reads the shared secret of HS256. A file with a byte order mark gives two keys, because a
    /// back end may sign with the text of the file or with its bytes.
    pub(super) fn read_secret(file: &[u8]) -> Result<Vec<Self>, LoginKeyFault> {
        let mut secrets = vec![read_shared_secret(file)?, file.trim_ascii().to_vec()];
        secrets.dedup();
        let keys = secrets.iter().map(|secret| DecodingKey::from_secret(secret));
        Ok(keys.map(|key| Self { id: None, algorithm: Algorithm::HS256, key }).collect())
    }

    /// Parses one PEM block, whose [`PEM_BEGIN`] prefix has been removed.
    fn from_pem(part: &str) -> Option<Self> {
        let pem = format!("{PEM_BEGIN}{part}");
        let pem = pem.as_bytes();
        let keys = [
            (Algorithm::EdDSA, DecodingKey::from_ed_pem(pem)),
            (Algorithm::ES256, DecodingKey::from_ec_pem(pem)),
            (Algorithm::RS256, DecodingKey::from_rsa_pem(pem)),
        ];
        let (algorithm, key) = keys.into_iter().find_map(|(it, key)| Some((it, key.ok()?)))?;
        Self { id: None, algorithm, key }.keep_if_size_is_valid()
    }

    fn from_jwk(value: Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(value).ok()?;
        let algorithm = match &jwk.algorithm {
            AlgorithmParameters::OctetKeyPair(it) if it.curve == EllipticCurve::Ed25519 => {
                Algorithm::EdDSA
            }
            AlgorithmParameters::EllipticCurve(it) if it.curve == EllipticCurve::P256 => {
                Algorithm::ES256
            }
            AlgorithmParameters::RSA(_) => Algorithm::RS256,
            // Other curves are not supported, and a shared secret does not belong among public
            // keys.
            _ => return None,
        };
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let common = jwk.common;
        let is_for_tokens = common.key_algorithm.is_none_or(|it| it == algorithm.into())
            && common.public_key_use.is_none_or(|it| it == PublicKeyUse::Signature);
        let key = is_for_tokens.then_some(Self { id: common.key_id, algorithm, key })?;
        key.keep_if_size_is_valid()
    }

    fn keep_if_size_is_valid(self) -> Option<Self> {
        let is_valid = match (self.algorithm, self.key.kind()) {
            (Algorithm::RS256, DecodingKeyKind::RsaModulusExponent { n, .. }) => {
                n.len() >= RSA_BYTES_MIN
            }
            // The modulus is the largest part of the DER encoding.
            (Algorithm::RS256, DecodingKeyKind::SecretOrDer(der)) => der.len() > RSA_BYTES_MIN,
            (Algorithm::ES256, DecodingKeyKind::SecretOrDer(point)) => {
                point.len() == P256_POINT_BYTES
            }
            _ => true,
        };
        is_valid.then_some(self)
    }
}

/// Returns the shared secret in `file`, with leading and trailing white space trimmed.
pub(super) fn read_shared_secret(file: &[u8]) -> Result<Vec<u8>, LoginKeyFault> {
    let decoded = decode_text(file);
    let contains = |marker: &[u8]| decoded.windows(marker.len()).any(|part| part == marker);
    if KEY_MARKERS.into_iter().any(contains) {
        return Err(LoginKeyFault::KeyAsSecret);
    }
    let secret = decoded.trim_ascii();
    if secret.len() < AUTH_SECRET_BYTES_MIN {
        return Err(LoginKeyFault::ShortSecret { bytes: secret.len() });
    }
    Ok(secret.to_vec())
}

/// The part of a token's header that selects the key.
#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: Option<String>,
    crit: Option<IgnoredAny>,
}

impl TokenHeader {
    fn read(token: &str) -> Result<(Algorithm, Option<String>), TokenRefusal> {
        let parts: Vec<&str> = token.splitn(4, '.').collect();
        let [header, _, _] = parts[..] else { return Err(TokenRefusal::Malformed) };
        let json = URL_SAFE_NO_PAD.decode(header).map_err(|_| TokenRefusal::Malformed)?;
        let header: Self = serde_json::from_slice(&json).map_err(|_| TokenRefusal::Malformed)?;
        if header.alg.eq_ignore_ascii_case("none") {
            return Err(TokenRefusal::Unsigned);
        }
        // `crit` lists extensions that the gateway must support (RFC 7515), but it supports none.
        if header.crit.is_some() {
            return Err(TokenRefusal::Malformed);
        }
        let algorithm = header.alg.parse().map_err(|_| TokenRefusal::Algorithm)?;
        Ok((algorithm, header.kid))
    }
}

/// The current keys of all sources. Each change of the keys creates a new ring, with an empty token
/// cache. So tokens signed by a removed key are refused.
#[derive(Debug)]
pub(super) struct KeyRing {
    /// The keys of each source.
    pub(super) sources: Vec<Arc<Vec<VerificationKey>>>,
    verified_tokens: GrantCache,
}

impl KeyRing {
    pub(super) fn new(sources: Vec<Arc<Vec<VerificationKey>>>) -> Self {
        Self { sources, verified_tokens: GrantCache::new() }
    }

    /// Checks a token against the cache of verified tokens. Returns `None` on a cache miss.
    pub(super) fn check_cached(
        &self,
        hello: &Hello,
        unix_ms: u64,
    ) -> Option<Result<TokenGrant, TokenRefusal>> {
        let grant = self.verified_tokens.get(&digest(hello), unix_ms)?;
        Some(if grant.has_expired(unix_ms) { Err(TokenRefusal::Expired) } else { Ok(grant) })
    }

    /// Verifies the token of `hello` and checks its claims.
    pub(super) fn check_uncached(
        &self,
        hello: &Hello,
        expected: &ExpectedClaims,
        unix_ms: u64,
    ) -> Result<TokenGrant, TokenRefusal> {
        let grant = self.verify(&hello.token)?.check(hello, Some(expected), unix_ms)?;
        self.verified_tokens.insert(digest(hello), grant, u64::MAX);
        Ok(grant)
    }

    /// Verifies the signature of `token`, and returns its claims.
    fn verify(&self, token: &str) -> Result<Claims, TokenRefusal> {
        let (algorithm, id) = TokenHeader::read(token)?;
        let keys = self.sources.iter().flat_map(|keys| keys.iter());
        let usable: Vec<_> = keys.filter(|key| key.algorithm == algorithm).collect();
        if usable.is_empty() {
            return Err(TokenRefusal::Algorithm);
        }
        // The key that matches the token's `kid` is tried first. Keys without an id are candidates
        // too.
        let named = usable.iter().filter(|key| id.is_some() && key.id == id);
        let unnamed = usable.iter().filter(|key| id.is_none() || key.id.is_none());
        let mut refusal = TokenRefusal::UnknownKey;
        for key in named.chain(unnamed).take(AUTH_KEYS_TRIED_MAX) {
            // Only the signature is checked here. `Claims::check` checks the claims, with a reason
            // for each refusal.
            let mut validation = Validation::new(algorithm);
            validation.required_spec_claims.clear();
            (validation.validate_exp, validation.validate_aud) = (false, false);
            match decode(token, &key.key, &validation) {
                Ok(token) => return Ok(token.claims),
                Err(error) => match error.kind() {
                    ErrorKind::InvalidSignature => refusal = TokenRefusal::Signature,
                    ErrorKind::Json(_) => return Err(TokenRefusal::Claims),
                    _ => return Err(TokenRefusal::Malformed),
                },
            }
        }
        Err(refusal)
    }
}
