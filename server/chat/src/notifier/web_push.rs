//! Web Push: an encrypted request to the push service of a browser.
//!
//! This server identifies itself to push services with tokens signed by its VAPID key (RFC 8292).

mod encryption;
mod subscription;

use std::collections::HashMap;

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue},
};
use parking_lot::Mutex;
use rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject as _};

use self::encryption::encrypt;
use super::{
    http_sender::{HttpSender, RequestOutcome, unix_time_s},
    schedule::DueDevice,
    wake_up::compute_ttl_s,
};

#[cfg(test)]
pub(super) use self::encryption::tests::decrypt;
pub(super) use self::subscription::Subscription;

/// Maximum number of origins whose VAPID tokens are kept. Devices choose the subdomains.
const VAPID_TOKENS_MAX: usize = 1_024;

/// Sends Web Push requests.
pub(super) struct WebPushSender {
    pub(super) vapid: VapidSigner,
    pub(super) http: HttpSender,
}

/// A wake-up for a browser.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WebPushRequest {
    pub(super) due: DueDevice,
    /// The token that the subscription was parsed from.
    pub(super) push_token: String,
    pub(super) subscription: Box<Subscription>,
    /// The number of messages in the mailbox of the device.
    pub(super) messages: u64,
    /// The time at which the last of these messages expires, Unix milliseconds; 0 if the store does
    /// not say.
    pub(super) expires_at_ms: u64,
}

impl WebPushSender {
    pub(super) async fn send(&self, request: &WebPushRequest) -> RequestOutcome {
        let subscription = &request.subscription;
        let plaintext = serde_json::json!({ "messages": request.messages }).to_string();
        let Ok(body) = encrypt(&subscription.keys, plaintext.as_bytes()) else {
            return RequestOutcome::Refused;
        };
        let headers = || {
            let now_s = unix_time_s();
            self.headers(&subscription.origin, compute_ttl_s(request.expires_at_ms, now_s), now_s)
        };
        self.http.post(&subscription.endpoint, Bytes::from(body), headers).await
    }

    fn headers(&self, origin: &str, ttl_s: u64, now_s: u64) -> Option<HeaderMap> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("aes128gcm"));
        headers.insert(HeaderName::from_static("ttl"), HeaderValue::from(ttl_s));
        // With a lower urgency, a phone that dozes gets the wake-up only when it is used again.
        headers.insert(HeaderName::from_static("urgency"), HeaderValue::from_static("high"));
        // The push service keeps only the latest request with the same `Topic` header. So a device
        // that was switched off gets only one wake-up.
        headers.insert(HeaderName::from_static("topic"), HeaderValue::from_static("wake-up"));
        let authorization = self.vapid.authorization(origin, now_s)?;
        headers.insert(AUTHORIZATION, HeaderValue::from_str(&authorization).ok()?);
        Some(headers)
    }
}

/// How long a token is valid. RFC 8292 allows at most a day.
const TOKEN_VALIDITY_S: u64 = 12 * 3600;
/// How long a token is used. Apple asks not to renew it more than once an hour.
const TOKEN_REUSE_S: u64 = 3600;

/// Signs tokens with the VAPID key. Browsers subscribe with its public key
/// (`applicationServerKey`).
pub(crate) struct VapidSigner {
    key: EcdsaKeyPair,
    public_key: String,
    /// The contact address of the operator.
    subject: String,
    /// The current header for each origin, and when it was signed.
    headers: Mutex<HashMap<String, (u64, String)>>,
}

/// Why a VAPID key cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VapidKeyError {
    /// The file has no PEM block `PRIVATE KEY`.
    #[error("has no PEM block `PRIVATE KEY` (PKCS#8); `openssl pkcs8 -topk8 -nocrypt` writes one")]
    NoPkcs8,
    /// The key is of another type or curve.
    #[error("is not a key of the curve P-256 (prime256v1)")]
    NotP256,
}

impl VapidSigner {
    /// Reads a private key in PKCS#8. `subject` is a `mailto:` or `https:` address of the operator.
    pub(crate) fn from_pem(pem: &[u8], subject: &str) -> Result<Self, VapidKeyError> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem).map_err(|_| VapidKeyError::NoPkcs8)?;
        let der = der.secret_pkcs8_der();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der)
            .map_err(|_| VapidKeyError::NotP256)?;
        let public_key = URL_SAFE_NO_PAD.encode(key.public_key().as_ref());
        Ok(Self { key, public_key, subject: subject.to_owned(), headers: Mutex::default() })
    }

    /// Returns the value that a web client passes to `subscribe` as `applicationServerKey`.
    pub(crate) fn public_key(&self) -> &str {
        &self.public_key
    }

    /// Returns the header `Authorization` for a push service, or `None` if signing fails.
    pub(crate) fn authorization(&self, origin: &str, now_s: u64) -> Option<String> {
        let mut headers = self.headers.lock();
        if let Some((signed_at_s, header)) = headers.get(origin)
            && (*signed_at_s..signed_at_s + TOKEN_REUSE_S).contains(&now_s)
        {
            return Some(header.clone());
        }
        if headers.len() >= VAPID_TOKENS_MAX {
            headers.clear();
        }
        let header = self.sign(origin, now_s)?;
        headers.insert(origin.to_owned(), (now_s, header.clone()));
        Some(header)
    }

    fn sign(&self, origin: &str, now_s: u64) -> Option<String> {
        let encode = |value: &serde_json::Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let header = encode(&serde_json::json!({ "typ": "JWT", "alg": "ES256" }));
        let claims = encode(&serde_json::json!({
            "aud": origin, "exp": now_s + TOKEN_VALIDITY_S, "sub": self.subject,
        }));
        let signed = format!("{header}.{claims}");
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes()).ok()?;
        let signature = URL_SAFE_NO_PAD.encode(signature.as_ref());
        Some(format!("vapid t={signed}.{signature}, k={}", self.public_key))
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

    use super::*;

    #[test]
    fn a_push_service_can_verify_the_token() {
        let pem = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let vapid = VapidSigner::from_pem(pem.serialize_pem().as_bytes(), "mailto:ops@example.org")
            .unwrap();
        let value = vapid.authorization("https://push.example.org", 1_000).unwrap();
        let (token, key) = value.strip_prefix("vapid t=").unwrap().split_once(", k=").unwrap();
        assert_eq!(key, vapid.public_key());
        let key = URL_SAFE_NO_PAD.decode(key).unwrap();
        let (signed, signature) = token.rsplit_once('.').unwrap();
        let signature = URL_SAFE_NO_PAD.decode(signature).unwrap();
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key)
            .verify(signed.as_bytes(), &signature)
            .unwrap();
        let claims = URL_SAFE_NO_PAD.decode(signed.split_once('.').unwrap().1).unwrap();
        let claims: serde_json::Value = serde_json::from_slice(&claims).unwrap();
        assert_eq!(claims["aud"], "https://push.example.org");
        assert_eq!(claims["exp"], 1_000 + TOKEN_VALIDITY_S);
        assert_eq!(claims["sub"], "mailto:ops@example.org");
    }

    #[test]
    fn a_token_is_used_for_an_hour_at_its_own_service() {
        let pem =
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
        let vapid = VapidSigner::from_pem(pem.as_bytes(), "mailto:ops@example.org").unwrap();
        let first = vapid.authorization("https://one.example.org", 0);
        assert_ne!(vapid.authorization("https://two.example.org", 0), first);
        assert_eq!(vapid.authorization("https://one.example.org", 3_599), first);
        assert_ne!(vapid.authorization("https://one.example.org", 3_600), first);
    }

    #[test]
    fn other_types_of_keys_are_refused() {
        let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let refused =
            |pem: &str| VapidSigner::from_pem(pem.as_bytes(), "mailto:o@example.org").err();
        assert_eq!(refused(&other.serialize_pem()), Some(VapidKeyError::NotP256));
        assert_eq!(refused("nothing"), Some(VapidKeyError::NoPkcs8));
    }
}
