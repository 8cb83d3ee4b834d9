//! Sends batches of wake-ups to the operator's webhook, as signed HTTP requests.
//!
//! Each request is signed with HMAC-SHA256 over the timestamp and the body.
//!
//! ```text
//! Switchboard-Timestamp: 1764362094                              Unix seconds of this attempt
//! Switchboard-Signature: v1=5257a869…,v1=91ab3c…                 one for each secret in use
//!                           └─ hex(HMAC-SHA256(secret, timestamp "." body))
//! ```
//! The receiver computes the same signature and compares both in constant time. It refuses a
//! timestamp that differs from its clock by more than [`REPLAY_WINDOW_S`], so that a recorded
//! request cannot be sent again later. Within that window, the receiver detects repeated requests
//! by the `id` in the body.
//!
//! Two secrets can be in use at a time, so that the operator can rotate the secret without
//! downtime.
//!
//! Each request also has the signatures of Standard Webhooks 1.0, so that a receiver can use an
//! existing library for that standard:
//!
//! ```text
//! webhook-signature: v1,K5oZfzN9… v1,hnO3f9T8…
//!                       └─ base64(HMAC-SHA256(key, webhook-id "." webhook-timestamp "." body))
//! ```
//! The key is the text after `whsec_` in the secret, decoded from base64. If a secret does not have
//! this prefix, some libraries decode the whole secret, and other libraries use its bytes as the
//! key. So the header has a signature for each of these two keys.

use std::{fmt::Write as _, num::NonZeroU64};

use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::{
    HeaderMap, Uri,
    header::{CONTENT_TYPE, HeaderValue},
};
use serde::Serialize;
use switchboard_api::v1::DeviceRef;
use switchboard_process::{CommentInSecrets, refuse_comments};
use uuid::Uuid;

use super::{
    http_sender::{HttpSender, RequestOutcome, unix_time_s},
    schedule::DueDevice,
    wake_up::WakeUp,
};

const TIMESTAMP_HEADER: &str = "switchboard-timestamp";
const SIGNATURE_HEADER: &str = "switchboard-signature";
// The headers defined by Standard Webhooks 1.0. Receivers can verify them with existing libraries.
const STANDARD_ID_HEADER: &str = "webhook-id";
const STANDARD_TIMESTAMP_HEADER: &str = "webhook-timestamp";
const STANDARD_SIGNATURE_HEADER: &str = "webhook-signature";

/// A device in JSON. A user id that is not UTF-8 is encoded in base64.
#[derive(Serialize)]
pub(super) struct DeviceJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_base64: Option<String>,
    device: u32,
}

impl<'a> From<&'a DeviceRef> for DeviceJson<'a> {
    fn from(device: &'a DeviceRef) -> Self {
        let user = std::str::from_utf8(&device.user).ok();
        let user_base64 = user.is_none().then(|| STANDARD.encode(&device.user));
        Self { user, user_base64, device: device.device }
    }
}

/// Sends requests to the webhook.
pub(super) struct WebhookSender {
    pub(super) uri: Uri,
    pub(super) secrets: WebhookSecrets,
    pub(super) http: HttpSender,
}

#[derive(Serialize)]
struct WebhookBody<'a> {
    /// All attempts of a request have the same id, so that the receiver can detect duplicates.
    id: &'a str,
    wake_ups: Vec<WakeUpJson<'a>>,
}

#[derive(Serialize)]
struct WakeUpJson<'a> {
    #[serde(flatten)]
    device: DeviceJson<'a>,
    push_token: &'a str,
    messages: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<NonZeroU64>,
}

impl WebhookSender {
    /// Sends one request. `body` is called with the id of the request, and returns its body.
    pub(super) async fn send(&self, body: impl FnOnce(&str) -> Option<Bytes>) -> RequestOutcome {
        let id = Uuid::now_v7().to_string();
        let Some(body) = body(&id) else { return RequestOutcome::Refused };
        let signed = body.clone();
        self.http.post(&self.uri, body, || self.headers(&id, unix_time_s(), &signed)).await
    }

    fn headers(&self, id: &str, timestamp_s: u64, body: &[u8]) -> Option<HeaderMap> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(TIMESTAMP_HEADER, HeaderValue::from(timestamp_s));
        let signature = self.secrets.sign(timestamp_s, body);
        headers.insert(SIGNATURE_HEADER, HeaderValue::from_str(&signature).ok()?);
        headers.insert(STANDARD_ID_HEADER, HeaderValue::from_str(id).ok()?);
        headers.insert(STANDARD_TIMESTAMP_HEADER, HeaderValue::from(timestamp_s));
        let signature = self.secrets.sign_standard(id, timestamp_s, body);
        headers.insert(STANDARD_SIGNATURE_HEADER, HeaderValue::from_str(&signature).ok()?);
        Some(headers)
    }
}

fn wake_up_json(wake_up: &WakeUp) -> WakeUpJson<'_> {
    let WakeUp { due: DueDevice { device, .. }, push_token, messages, expires_at_ms } = wake_up;
    let expires_at_ms = NonZeroU64::new(*expires_at_ms);
    WakeUpJson { device: device.into(), push_token, messages: *messages, expires_at_ms }
}

/// Returns the body of a request with all of `wake_ups`.
pub(super) fn encode_wake_ups(id: &str, wake_ups: &[WakeUp]) -> Option<Bytes> {
    let wake_ups = wake_ups.iter().map(wake_up_json).collect();
    serde_json::to_vec(&WebhookBody { id, wake_ups }).ok().map(Bytes::from)
}

/// The maximum difference between the timestamp of a request and the clock of the receiver.
pub const REPLAY_WINDOW_S: u64 = 300;

/// The secrets of the webhook. A request has a signature for each secret, so the receiver needs to
/// know only one secret.
pub(crate) struct WebhookSecrets {
    keys: Vec<hmac::Key>,
    /// The keys for the signatures of Standard Webhooks.
    standard_keys: Vec<hmac::Key>,
}

/// Why a file of secrets is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretsError {
    /// The file is empty.
    #[error("has no secret: write one secret on each line")]
    Empty,
    /// A secret is too short.
    #[error("has a secret that is too short: use at least {SECRET_BYTES_MIN} bytes")]
    Short,
    /// A secret starts with `whsec_`, but the rest is not a valid Standard Webhooks key.
    #[error(
        "has an invalid secret: `whsec_` must be followed by {STANDARD_KEY_BYTES_MIN} to \
         {STANDARD_KEY_BYTES_MAX} bytes in base64"
    )]
    Standard,
    /// A line looks like a comment.
    #[error(transparent)]
    Comment(#[from] CommentInSecrets),
    /// There are too many secrets.
    #[error("has more than {SECRETS_MAX} secrets: remove old ones")]
    Many,
}

/// A shorter secret would be weaker than the digest.
const SECRET_BYTES_MIN: usize = 32;
const STANDARD_PREFIX: &str = "whsec_";
const STANDARD_KEY_BYTES_MIN: usize = 24;
const STANDARD_KEY_BYTES_MAX: usize = 64;
/// The current secret, and the previous or the next secret.
const SECRETS_MAX: usize = 2;

impl WebhookSecrets {
    /// Reads one secret from each line. Ignores empty lines and surrounding white space.
    pub(crate) fn parse(text: &str) -> Result<Self, SecretsError> {
        refuse_comments(text)?;
        let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        if lines.is_empty() {
            return Err(SecretsError::Empty);
        }
        if lines.len() > SECRETS_MAX {
            return Err(SecretsError::Many);
        }
        if lines.iter().any(|line| line.len() < SECRET_BYTES_MIN) {
            return Err(SecretsError::Short);
        }
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let mut standard_keys = Vec::new();
        for line in &lines {
            let encoded = line.strip_prefix(STANDARD_PREFIX);
            let decoded = STANDARD.decode(encoded.unwrap_or(line)).ok();
            let is_valid = |key: &Vec<u8>| {
                (STANDARD_KEY_BYTES_MIN..=STANDARD_KEY_BYTES_MAX).contains(&key.len())
            };
            let decoded = decoded.filter(is_valid);
            if encoded.is_none() {
                standard_keys.push(key(line.as_bytes()));
            } else if decoded.is_none() {
                return Err(SecretsError::Standard);
            }
            standard_keys.extend(decoded.map(|decoded| key(&decoded)));
        }
        Ok(Self { keys: lines.iter().map(|line| key(line.as_bytes())).collect(), standard_keys })
    }

    /// Returns the header `webhook-signature`.
    pub(crate) fn sign_standard(&self, id: &str, timestamp_s: u64, body: &[u8]) -> String {
        let signed = [format!("{id}.{timestamp_s}.").as_bytes(), body].concat();
        let signature = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, &signed)));
        self.standard_keys.iter().map(signature).collect::<Vec<_>>().join(" ")
    }

    /// Returns the header `Switchboard-Signature`.
    pub(crate) fn sign(&self, timestamp_s: u64, body: &[u8]) -> String {
        let mut value = String::new();
        for key in &self.keys {
            let mut context = hmac::Context::with_key(key);
            context.update(timestamp_s.to_string().as_bytes());
            context.update(b".");
            context.update(body);
            if !value.is_empty() {
                value.push(',');
            }
            value.push_str("v1=");
            for byte in context.sign().as_ref() {
                // Writing to a String cannot fail.
                let _ = write!(value, "{byte:02x}");
            }
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_ids_that_are_not_utf_8_are_encoded_in_base64() {
        let wake_up = |user: &'static [u8], device, expires_at_ms| WakeUp {
            due: DueDevice {
                device: DeviceRef { user: Bytes::from_static(user), device },
                failures: 0,
            },
            push_token: "apns:00".to_owned(),
            messages: 3,
            expires_at_ms,
        };
        let wake_ups = [wake_up(b"bob", 1, 0), wake_up(&[0xff, 0], 2, 9)];
        let body = encode_wake_ups("019a", &wake_ups).unwrap();
        let expected = concat!(
            r#"{"id":"019a","wake_ups":["#,
            r#"{"user":"bob","device":1,"push_token":"apns:00","messages":3},"#,
            r#"{"user_base64":"/wA=","device":2,"push_token":"apns:00","messages":3,"#,
            r#""expires_at_ms":9}]}"#,
        );
        assert_eq!(body, expected);
    }

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn the_signature_equals_that_of_openssl() {
        let secrets = WebhookSecrets::parse(SECRET).unwrap();
        // printf '1700000000.{"a":1}' | openssl dgst -sha256 -hmac 0123456789abcdef0123456789abcdef
        let expected = "v1=f05f2539e3ae1c49aec5f8cfdad75ef6b06480b133973ffbb7ec9e18827af177";
        assert_eq!(secrets.sign(1_700_000_000, br#"{"a":1}"#), expected);
    }

    #[test]
    fn each_secret_signs_time_and_body() {
        let text = format!("{SECRET}\n\n  {}  \n", SECRET.to_uppercase());
        let secrets = WebhookSecrets::parse(&text).unwrap();
        let signed = secrets.sign(1, b"body");
        let (one, two) = signed.split_once(',').unwrap();
        assert_eq!(one, WebhookSecrets::parse(SECRET).unwrap().sign(1, b"body"));
        assert_ne!(one, two);
        assert_ne!(signed, secrets.sign(2, b"body"));
        assert_ne!(signed, secrets.sign(1, b"bodY"));
    }

    #[test]
    fn a_library_of_standard_webhooks_verifies_the_signature() {
        // The test vector from the Standard Webhooks libraries.
        let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
        let expected = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
        let sign = |secret: &str| {
            let secrets = WebhookSecrets::parse(secret).unwrap();
            secrets.sign_standard(id, 1_614_265_330, br#"{"test": 2432232314}"#)
        };
        assert_eq!(sign(secret), expected);
        // Without the prefix there is a second signature, whose key is the text of the secret.
        let both = sign(secret.strip_prefix("whsec_").unwrap());
        assert!(both.split(' ').count() == 2 && both.split(' ').any(|one| one == expected));
        assert_eq!(sign(&format!("{SECRET}{SECRET}_")).split(' ').count(), 1);
    }

    #[test]
    fn invalid_files_are_refused() {
        let parse = |text: &str| WebhookSecrets::parse(text).err();
        assert_eq!(parse("\n \n"), Some(SecretsError::Empty));
        assert_eq!(parse("short"), Some(SecretsError::Short));
        assert_eq!(parse(&format!("whsec_{SECRET}_")), Some(SecretsError::Standard));
        assert_eq!(parse(&format!("{SECRET}\n").repeat(3)), Some(SecretsError::Many));
        let commented = format!("{SECRET}\n# The secret of the webhook for wake-ups");
        assert_eq!(parse(&commented), Some(CommentInSecrets { line: 2 }.into()));
    }
}
