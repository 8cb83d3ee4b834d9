//! Apple's push service: HTTP/2, with a provider token that this process signs.
//!
//! | status | `reason` | action |
//! |---|---|---|
//! | 200 | | sent |
//! | 400 | `BadDeviceToken`, `DeviceTokenNotForTopic` | doubt |
//! | 400 | `BadTopic`, `MissingTopic`, `TopicDisallowed` | alarm |
//! | 400 | `BadCollapseId`, `BadExpirationDate`, `BadMessageId`, `BadPriority` | alarm |
//! | 400 | `DuplicateHeaders`, `InvalidPushType`, `MissingDeviceToken` | alarm |
//! | 400 | `PayloadEmpty` | alarm |
//! | 400 | `IdleTimeout` | repeat |
//! | 403 | `ExpiredProviderToken` | doubt, repeat after 60 s |
//! | 403 | `InvalidProviderToken`, `MissingProviderToken` | alarm |
//! | 403 | `UnrelatedKeyIdInToken`, `BadEnvironmentKeyIdInToken` | alarm |
//! | 403 | `BadCertificate`, `BadCertificateEnvironment`, `Forbidden` | alarm |
//! | 404 | `BadPath` | alarm |
//! | 405 | `MethodNotAllowed` | alarm |
//! | 410 | `Unregistered`, `ExpiredToken` | forget |
//! | 404, 410 | none: another server has answered | alarm |
//! | 413 | `PayloadTooLarge` | alarm |
//! | 429 | `TooManyRequests`, `TooManyProviderTokenUpdates` | repeat after 60 s |
//! | 500 | `InternalServerError` | repeat after 900 s |
//! | 503 | `ServiceUnavailable`, `Shutdown` | repeat after 900 s |
//!
//! After `ExpiredProviderToken`, chat renews its provider token and repeats the wake-up at once, if
//! that token is at least 20 minutes old. Apple refuses earlier renewals.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, header};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use serde_json::{Value, json};
use switchboard_process::http_client::{HttpClient, HttpClientError, describe_status};
use switchboard_transport::normalize_pem;

use super::{PushKeyError, quote};
use crate::{
    config::{ApnsConfig, PushConfig},
    limits::RESPONSE_BYTES_MAX,
    notifier::{
        http_sender::RequestOutcome,
        push_answer::PushAnswer,
        wake_up::{WakeUp, compute_ttl_s},
    },
};

const PRODUCTION_URL: &str = "https://api.push.apple.com";
const SANDBOX_URL: &str = "https://api.sandbox.push.apple.com";
/// Apple refuses a new provider token within 20 minutes of the last one.
const TOKEN_AGE_MIN_S: u64 = 20 * 60;
/// The age at which a provider token is renewed. Apple refuses one after 60 minutes.
const TOKEN_AGE_MAX_S: u64 = 40 * 60;
/// Apple asks for this pause after an error of its servers.
const SERVER_ERROR_PAUSE: Duration = Duration::from_secs(15 * 60);
/// Apple asks for a pause after too many requests, but names no length.
const THROTTLE_PAUSE: Duration = Duration::from_secs(60);

pub(in crate::notifier) struct ApnsSender {
    config: ApnsConfig,
    key: EncodingKey,
    /// The current provider token, and when it was signed.
    token: Mutex<Option<(u64, String)>>,
    /// The client with the current connection.
    http: Mutex<Arc<HttpClient>>,
    tls: rustls::ClientConfig,
    pub(super) timeout: Duration,
}

impl ApnsSender {
    pub(in crate::notifier) fn new(
        config: &PushConfig,
        key_file: &[u8],
        tls: rustls::ClientConfig,
    ) -> Result<Self, PushKeyError> {
        let key = EncodingKey::from_ec_pem(normalize_pem(key_file).as_bytes());
        let sender = Self {
            config: config.apns.clone(),
            key: key.map_err(|_| PushKeyError::NotApnsKey)?,
            token: Mutex::new(None),
            http: Mutex::new(Arc::new(HttpClient::http2_only(tls.clone()))),
            tls,
            timeout: Duration::from_millis(config.timeout_ms),
        };
        sender.sign_token(0).ok_or(PushKeyError::NotApnsKey)?;
        Ok(sender)
    }

    pub(super) async fn send(
        &self,
        device_token: &str,
        wake_up: &WakeUp,
        now_s: u64,
    ) -> PushAnswer {
        // Validate the token: it comes from the device, and becomes part of the URL path.
        let is_hex =
            !device_token.is_empty() && device_token.bytes().all(|it| it.is_ascii_hexdigit());
        let built = match self.provider_token(now_s) {
            Some((signed_at_s, token)) if is_hex => {
                let request = self.build_request(device_token, &token, wake_up, now_s);
                request.map(|request| (signed_at_s, request))
            }
            _ => None,
        };
        let Some((signed_at_s, request)) = built else {
            let text = "a push token is not `apns:` followed by hexadecimal digits";
            return PushAnswer::new(RequestOutcome::Refused, text).doubtful();
        };
        let http = self.http.lock().clone();
        let response = http.send(request, self.timeout, RESPONSE_BYTES_MAX).await;
        // A connection can get stuck: APNs answers its pings but not its requests, or keeps
        // throttling it after too many provider tokens. Only a new connection helps.
        let is_stuck = match &response {
            Ok(response) => read_body(response)["reason"] == "TooManyProviderTokenUpdates",
            Err(error) => matches!(error, HttpClientError::Timeout(_)),
        };
        if is_stuck {
            let mut current = self.http.lock();
            if Arc::ptr_eq(&current, &http) {
                *current = Arc::new(HttpClient::http2_only(self.tls.clone()));
            }
        }
        match response {
            Ok(response) => self.interpret(&response, signed_at_s, now_s),
            Err(error) => {
                PushAnswer::retry(Duration::ZERO, format!("APNs is not reached: {error}"))
                    .doubtful()
            }
        }
    }

    fn build_request(
        &self,
        device_token: &str,
        provider_token: &str,
        wake_up: &WakeUp,
        now_s: u64,
    ) -> Option<Request<Full<Bytes>>> {
        let environment = if self.config.sandbox { SANDBOX_URL } else { PRODUCTION_URL };
        let url = self.config.url.as_deref().unwrap_or(environment).trim_end_matches('/');
        let AppleNotification { headers, payload } =
            AppleNotification::new(&self.config, wake_up, now_s);
        let mut request = Request::post(format!("{url}/3/device/{device_token}"))
            .header(header::AUTHORIZATION, format!("bearer {provider_token}"))
            .header("apns-topic", &self.config.topic);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        request.body(Full::new(payload.to_string().into())).ok()
    }

    fn provider_token(&self, now_s: u64) -> Option<(u64, String)> {
        let mut token = self.token.lock();
        // A clock that was set back makes a token look as if it were from the future.
        if token.as_ref().is_none_or(|(at_s, _)| now_s.abs_diff(*at_s) >= TOKEN_AGE_MAX_S) {
            *token = Some((now_s, self.sign_token(now_s)?));
        }
        token.clone()
    }

    fn sign_token(&self, now_s: u64) -> Option<String> {
        let mut header = Header::new(Algorithm::ES256);
        header.typ = None;
        header.kid = Some(self.config.key_id.clone());
        let claims = json!({ "iss": self.config.team_id, "iat": now_s });
        jsonwebtoken::encode(&header, &claims, &self.key).ok()
    }

    /// `signed_at_s` is the time of the provider token in the request.
    fn interpret(
        &self,
        response: &Response<Option<Bytes>>,
        signed_at_s: u64,
        now_s: u64,
    ) -> PushAnswer {
        use RequestOutcome::{Accepted, Gone, Refused, Unauthorized};
        let body = read_body(response);
        let reason = body["reason"].as_str().unwrap_or("no reason");
        let status = describe_status(response);
        let text = |advice: &str| format!("APNs answers {status} ({}): {advice}", quote(reason));
        match (response.status().as_u16(), reason) {
            (200, _) => PushAnswer::new(Accepted, "APNs has accepted the wake-up"),
            (410, "Unregistered" | "ExpiredToken") => {
                PushAnswer::new(Gone, text("the app is no longer registered with this token"))
            }
            (_, "BadDeviceToken") => {
                let advice = "the token is invalid, or for the other environment: check \
                              `push.apns.sandbox`";
                PushAnswer::new(Refused, text(advice)).doubtful()
            }
            (_, "DeviceTokenNotForTopic") => {
                let advice = "the token is for another app: check `push.apns.topic`";
                PushAnswer::new(Refused, text(advice)).doubtful()
            }
            (_, "ExpiredProviderToken") => {
                let is_old = now_s.abs_diff(signed_at_s) >= TOKEN_AGE_MIN_S;
                self.token.lock().take_if(|(at_s, _)| is_old && *at_s == signed_at_s);
                let pause = if is_old { Duration::ZERO } else { THROTTLE_PAUSE };
                PushAnswer::retry(pause, text("check the clock of this machine")).doubtful()
            }
            (_, "IdleTimeout") => PushAnswer::retry(Duration::ZERO, text("try again")),
            (429, _) => PushAnswer::retry(THROTTLE_PAUSE, text("try again later")),
            (500.., _) => PushAnswer::retry(SERVER_ERROR_PAUSE, text("try again in 15 minutes")),
            (_, reason) => PushAnswer::new(Unauthorized, text(advise(reason))),
        }
    }
}

fn read_body(response: &Response<Option<Bytes>>) -> Value {
    serde_json::from_slice(response.body().as_deref().unwrap_or_default()).unwrap_or_default()
}

/// Says what to check after an error that every wake-up will get.
fn advise(reason: &str) -> &'static str {
    match reason {
        "BadTopic" | "MissingTopic" | "TopicDisallowed" => "check `push.apns.topic`",
        "BadEnvironmentKeyIdInToken" | "BadCertificateEnvironment" => {
            "the key is for the other environment: check `push.apns.sandbox`"
        }
        "InvalidProviderToken" | "UnrelatedKeyIdInToken" | "Forbidden" => {
            "check `key_file`, `key_id` and `team_id` in `[push.apns]`"
        }
        _ => "check `push.apns.url`, and whether a proxy changes the requests",
    }
}

/// A wake-up for an Apple device. FCM passes the same on to APNs.
pub(super) struct AppleNotification {
    pub(super) headers: [(&'static str, String); 4],
    pub(super) payload: Value,
}

impl AppleNotification {
    pub(super) fn new(config: &ApnsConfig, wake_up: &WakeUp, now_s: u64) -> Self {
        let (kind, priority, aps) = if config.background {
            ("background", 5, json!({ "content-available": 1 }))
        } else {
            // `mutable-content` lets an extension of the app fetch the message and show its text.
            let alert = json!({ "body": config.alert });
            ("alert", 10, json!({ "alert": alert, "sound": "default", "mutable-content": 1 }))
        };
        let expires_at_s = now_s + compute_ttl_s(wake_up.expires_at_ms, now_s);
        let headers = [
            ("apns-push-type", kind.to_owned()),
            ("apns-priority", priority.to_string()),
            ("apns-expiration", expires_at_s.to_string()),
            // A new notification replaces the one that the device shows.
            ("apns-collapse-id", "wake-up".to_owned()),
        ];
        Self { headers, payload: json!({ "aps": aps, "messages": wake_up.messages }) }
    }
}
