//! Reads the keys that verify login tokens, in the forms in which providers publish them.

use serde_json::Value;
use switchboard_process::{CommentInSecrets, decode_base64, refuse_comments};
use switchboard_transport::{decode_text, normalize_pem};
use x509_parser::{
    certificate::X509Certificate, prelude::FromDer as _, public_key::RSAPublicKey,
    x509::SubjectPublicKeyInfo,
};

use super::verification_key::{Curve, KeyMaterial, VerificationKey};
use crate::limits::{AUTH_KEYS_MAX, AUTH_SECRET_BYTES_MIN};

/// Each PEM block begins with this text, followed by its label.
const PEM_BEGIN: &str = "-----BEGIN ";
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

/// Why the content of a key file or URL cannot be used. The message is printed after the name of
/// the file or URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginKeyFault {
    /// The text is neither PEM nor JSON.
    #[error("has no key: use a public key or a certificate in PEM, a JWK or a JWKS")]
    NoKey,
    /// The text looks like a JWK or a JWKS, but has a syntax error.
    #[error("has invalid JSON at line {line}, column {column}: use a JWK, a JWKS or PEM")]
    Json {
        /// The line of the error, from 1.
        line: usize,
        /// The column of the error, from 1.
        column: usize,
    },
    /// The text has a private key.
    #[error(
        "has a private key, which gateways must not know: use the public key, \
         which `openssl pkey -in FILE -pubout` prints"
    )]
    Private,
    /// No key is of a kind that verifies tokens.
    #[error("has no key for signatures: RSA of 2,048 to 8,192 bits, P-256, P-384, P-521, Ed25519")]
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
    /// The file for a shared secret has a comment.
    #[error(transparent)]
    Comment(#[from] CommentInSecrets),
}

/// Reads public keys. Skips those that cannot verify tokens, so the result may be empty.
pub(super) fn read_public_keys(file: &[u8]) -> Result<Vec<VerificationKey>, LoginKeyFault> {
    let text = normalize_pem(file);
    if text.contains("PRIVATE KEY-----") {
        return Err(LoginKeyFault::Private);
    }
    let keys = match serde_json::from_slice(&decode_text(file)) {
        Ok(json) => read_json(&json)?,
        Err(_) if text.contains(PEM_BEGIN) && !text.starts_with('{') => read_pem(&text, None),
        Err(error) => {
            let bare = read_der(file).or_else(|| read_der(&decode_base64(&text).ok()?));
            let fault = if text.contains('{') {
                LoginKeyFault::Json { line: error.line(), column: error.column() }
            } else {
                LoginKeyFault::NoKey
            };
            vec![VerificationKey::new(bare.ok_or(fault)?, None)]
        }
    };
    if keys.len() > AUTH_KEYS_MAX { Err(LoginKeyFault::TooMany) } else { Ok(keys) }
}

/// Reads a shared secret. A file with a byte order mark gives two keys, because a back end may sign
/// with the text of the file or with its bytes.
pub(super) fn read_secret_keys(file: &[u8]) -> Result<Vec<VerificationKey>, LoginKeyFault> {
    let mut secrets = vec![read_shared_secret(file)?, file.trim_ascii().to_vec()];
    secrets.dedup();
    Ok(secrets.into_iter().map(|it| VerificationKey::new(KeyMaterial::Secret(it), None)).collect())
}

/// Returns the shared secret in `file`, with leading and trailing white space trimmed.
pub(super) fn read_shared_secret(file: &[u8]) -> Result<Vec<u8>, LoginKeyFault> {
    let decoded = decode_text(file);
    let contains = |marker: &[u8]| decoded.windows(marker.len()).any(|part| part == marker);
    let has_public_key = read_public_keys(file).is_ok_and(|keys| !keys.is_empty());
    if has_public_key || KEY_MARKERS.into_iter().any(contains) {
        return Err(LoginKeyFault::KeyAsSecret);
    }
    // Random bytes are no text, so they have no comments.
    if let Ok(text) = str::from_utf8(&decoded) {
        refuse_comments(text)?;
    }
    let secret = decoded.trim_ascii();
    if secret.len() < AUTH_SECRET_BYTES_MIN {
        return Err(LoginKeyFault::ShortSecret { bytes: secret.len() });
    }
    Ok(secret.to_vec())
}

fn read_json(json: &Value) -> Result<Vec<VerificationKey>, LoginKeyFault> {
    let jwks = match json.get("keys").unwrap_or(json) {
        Value::Array(jwks) => jwks.as_slice(),
        // Go writes an empty list as `null`.
        Value::Null if json.is_object() => &[],
        jwk if jwk.get("kty").is_some() => std::slice::from_ref(jwk),
        // Google lists certificates by their ids.
        Value::Object(fields) => {
            let read = |(id, pem): (&String, &Value)| {
                read_pem(&normalize_pem(pem.as_str().unwrap_or_default().as_bytes()), Some(id))
            };
            let keys: Vec<_> = fields.iter().flat_map(read).collect();
            return if keys.is_empty() { Err(LoginKeyFault::NoKey) } else { Ok(keys) };
        }
        _ => return Err(LoginKeyFault::NoKey),
    };
    // In a JWK of any supported algorithm, `d` is the private part.
    if jwks.iter().any(|jwk| jwk["d"].as_str().is_some_and(|private| !private.is_empty())) {
        return Err(LoginKeyFault::Private);
    }
    Ok(jwks.iter().filter_map(read_jwk).collect())
}

fn read_jwk(jwk: &Value) -> Option<VerificationKey> {
    let text = |name: &str| jwk[name].as_str().filter(|text| !text.is_empty());
    let bytes = |name: &str| decode_base64(text(name)?).ok();
    let operations = jwk["key_ops"].as_array().filter(|operations| !operations.is_empty());
    let may_verify =
        operations.is_none_or(|all| all.iter().any(|it| it == "verify" || it == "sign"));
    if !may_verify || text("use").is_some_and(|purpose| purpose != "sig") {
        return None;
    }
    let from_parameters = || match (text("kty")?, text("crv")) {
        ("RSA", _) => KeyMaterial::rsa(&bytes("n")?, &bytes("e")?),
        ("EC", Some(name)) => {
            KeyMaterial::ecdsa(Curve::from_name(name)?, &bytes("x")?, &bytes("y")?)
        }
        ("OKP", Some("Ed25519")) => Some(KeyMaterial::Ed25519(bytes("x")?.try_into().ok()?)),
        // A shared secret does not belong among public keys.
        _ => None,
    };
    let from_certificate = || read_der(&decode_base64(jwk["x5c"][0].as_str()?).ok()?);
    let key = VerificationKey::new(from_parameters().or_else(from_certificate)?, key_id(jwk));
    match text("alg") {
        Some(algorithm) => key.restrict_to(algorithm),
        None => Some(key),
    }
}

/// Returns the `kid` of a JWK or of a token's header. Some issuers write it as a number.
pub(super) fn key_id(object: &Value) -> Option<String> {
    match &object["kid"] {
        Value::String(id) if !id.is_empty() => Some(id.clone()),
        Value::Number(id) => Some(id.to_string()),
        _ => None,
    }
}

/// Reads all keys and certificates, except for the authorities of a chain.
fn read_pem(text: &str, id: Option<&String>) -> Vec<VerificationKey> {
    let decode = |block: &str| {
        let base64 = block.split("-----").nth(1)?;
        decode_base64(&base64.replace("\\n", "").replace([' ', '\t'], "")).ok()
    };
    // A key that is commented out must not verify tokens, even if it is written on one line.
    let text: String = text.lines().filter(|line| !line.starts_with('#')).collect();
    let blocks: Vec<Vec<u8>> = text.split(PEM_BEGIN).skip(1).filter_map(decode).collect();
    let is_authority = |der: &[u8]| {
        parse_certificate(der).is_some_and(|authority| {
            let mut certificates = blocks.iter().filter_map(|der| parse_certificate(der));
            certificates.any(|it| it.issuer() == authority.subject() && it.issuer() != it.subject())
        })
    };
    let materials = blocks.iter().filter(|der| !is_authority(der)).filter_map(|der| read_der(der));
    materials.map(|material| VerificationKey::new(material, id.cloned())).collect()
}

fn parse_certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
    Some(X509Certificate::from_der(der).ok()?.1)
}

/// Reads a certificate, a `SubjectPublicKeyInfo`, or an RSA key in PKCS #1.
fn read_der(der: &[u8]) -> Option<KeyMaterial> {
    let read_rsa = |der: &[u8]| {
        let (_, key) = RSAPublicKey::from_der(der).ok()?;
        KeyMaterial::rsa(key.modulus, key.exponent)
    };
    let info = parse_certificate(der).map(|certificate| certificate.tbs_certificate.subject_pki);
    let Some(info) = info.or_else(|| Some(SubjectPublicKeyInfo::from_der(der).ok()?.1)) else {
        return read_rsa(der);
    };
    let key: &[u8] = &info.subject_public_key.data;
    // The identifiers are those of RFC 4055, RFC 5480 and RFC 8410.
    match info.algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.113549.1.1.1" | "1.2.840.113549.1.1.10" => read_rsa(key),
        "1.2.840.10045.2.1" => {
            let curve = info.algorithm.parameters.as_ref()?.as_oid().ok()?.to_id_string();
            let coordinates = key.strip_prefix(&[4])?;
            let (x, y) = coordinates.split_at(coordinates.len() / 2);
            KeyMaterial::ecdsa(Curve::from_name(&curve)?, x, y)
        }
        "1.3.101.112" => Some(KeyMaterial::Ed25519(key.try_into().ok()?)),
        _ => None,
    }
}
