//! Login tokens for gateways that check them.

use std::{
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::{Value, json};

const SECRET: &[u8] = b"a shared secret of more than 32 bytes";

/// Writes the secret of the tokens to a file.
pub(crate) fn write_secret_file(dir: &Path) -> PathBuf {
    let path = dir.join("login-secret");
    std::fs::write(&path, SECRET).unwrap();
    path
}

/// A token that is issued `issued_in_s` seconds from now, and expires `expires_in_s` seconds from
/// now. Negative numbers are in the past.
pub(crate) fn token(user: &str, issued_in_s: f64, expires_in_s: f64) -> String {
    let now = now_s();
    sign(&json!({ "sub": user, "iat": now + issued_in_s, "exp": now + expires_in_s }))
}

/// A token with these claims.
pub(crate) fn sign(claims: &Value) -> String {
    encode(&Header::default(), claims, &EncodingKey::from_secret(SECRET).unwrap()).unwrap()
}

/// The Unix time in seconds.
pub(crate) fn now_s() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}
