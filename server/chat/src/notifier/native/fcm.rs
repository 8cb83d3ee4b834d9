//! Firebase Cloud Messaging, with its HTTP v1 API.
//!
//! | status | `errorCode` | action |
//! |---|---|---|
//! | 200 | | sent |
//! | 400 | `INVALID_ARGUMENT`, `UNSPECIFIED_ERROR` | doubt |
//! | 401 | `THIRD_PARTY_AUTH_ERROR` | doubt |
//! | 401 | none: the access token is refused, and is renewed | doubt, repeat after 10 s |
//! | 403 | `SENDER_ID_MISMATCH` | doubt |
//! | 403 | none: the API is not enabled, or the account may not send | alarm |
//! | 404 | `UNREGISTERED` | forget |
//! | 404 | none: the project or the URL is wrong | alarm |
//! | 429 | `QUOTA_EXCEEDED` | repeat after 60 s |
//! | 500 | `INTERNAL` | repeat after 10 s |
//! | 503 | `UNAVAILABLE` | repeat after 10 s |
//!
//! A longer time in `Retry-After` is obeyed.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, StatusCode, header};
use serde_json::{Value, json};
use switchboard_process::http_client::{HttpClient, describe_status};

use super::{
    PushKeyError,
    apns::AppleNotification,
    quote,
    service_account::{RETRY_PAUSE, ServiceAccount},
};
use crate::{
    config::{ApnsConfig, PushConfig},
    limits::RESPONSE_BYTES_MAX,
    notifier::{
        http_sender::{RequestOutcome, parse_retry_after},
        push_answer::PushAnswer,
        wake_up::{WakeUp, compute_ttl_s},
    },
};

const URL: &str = "https://fcm.googleapis.com";
/// Google's quotas are counted by the minute.
const QUOTA_PAUSE: Duration = Duration::from_secs(60);

pub(in crate::notifier) struct FcmSender {
    url: String,
    account: ServiceAccount,
    /// The settings of the notification that FCM passes on to Apple devices.
    apple: ApnsConfig,
    http: HttpClient,
    timeout: Duration,
}

impl FcmSender {
    pub(in crate::notifier) fn new(
        config: &PushConfig,
        account_file: &[u8],
        tls: rustls::ClientConfig,
    ) -> Result<Self, PushKeyError> {
        let account = ServiceAccount::parse(account_file)?;
        let server = config.fcm.url.as_deref().unwrap_or(URL).trim_end_matches('/');
        let project = config.fcm.project_id.as_ref().unwrap_or(&account.project_id);
        Ok(Self {
            url: format!("{server}/v1/projects/{project}/messages:send"),
            account,
            apple: config.apns.clone(),
            http: HttpClient::new(tls),
            timeout: Duration::from_millis(config.timeout_ms),
        })
    }

    pub(super) async fn send(
        &self,
        device_token: &str,
        wake_up: &WakeUp,
        now_s: u64,
    ) -> PushAnswer {
        if device_token.is_empty() {
            return PushAnswer::new(RequestOutcome::Refused, "a push token is only `fcm:`")
                .doubtful();
        }
        let access_token = match self.account.access_token(&self.http, self.timeout, now_s).await {
            Ok(token) => token,
            Err(answer) => return answer,
        };
        let outage = |error: &dyn std::fmt::Display| {
            PushAnswer::retry(RETRY_PAUSE, format!("FCM is not reached: {error}")).doubtful()
        };
        let request = Request::post(&self.url)
            .header(header::AUTHORIZATION, format!("Bearer {access_token}"))
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(self.message(device_token, wake_up, now_s).to_string().into()));
        let response = match request {
            Ok(request) => self.http.send(request, self.timeout, RESPONSE_BYTES_MAX).await,
            Err(error) => return outage(&error),
        };
        let response = match response {
            Ok(response) => response,
            Err(error) => return outage(&error),
        };
        let answer = interpret(&response, device_token);
        if response.status() == StatusCode::UNAUTHORIZED
            && answer.outcome != RequestOutcome::Refused
        {
            self.account.discard(&access_token).await;
        }
        answer
    }

    /// Builds the request for a wake-up. It has no collapse key, because FCM throttles such
    /// messages to one in 3 minutes after the first 20.
    fn message(&self, device_token: &str, wake_up: &WakeUp, now_s: u64) -> Value {
        let ttl_s = compute_ttl_s(wake_up.expires_at_ms, now_s);
        let AppleNotification { headers, payload } =
            AppleNotification::new(&self.apple, wake_up, now_s);
        json!({ "message": {
            "token": device_token,
            "data": { "messages": wake_up.messages.to_string() },
            "android": { "priority": "HIGH", "ttl": format!("{ttl_s}s") },
            "apns": { "headers": BTreeMap::from(headers), "payload": { "aps": payload["aps"] } },
            "webpush": { "headers": { "Urgency": "high", "TTL": ttl_s.to_string() } },
        } })
    }
}

fn interpret(response: &Response<Option<Bytes>>, device_token: &str) -> PushAnswer {
    use RequestOutcome::{Accepted, Gone, Refused, Unauthorized};
    let body = response.body().as_deref().unwrap_or_default();
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let error = &body["error"];
    // Only `errorCode` reliably identifies a bad device token. `status` is also `NOT_FOUND` for a
    // wrong project.
    let details = error["details"].as_array().into_iter().flatten();
    let code = details.filter_map(|detail| detail["errorCode"].as_str()).next();
    let text = |advice: &str| {
        let words = [code.or(error["status"].as_str()), error["message"].as_str()];
        let words: Vec<_> = words.into_iter().flatten().collect();
        let words = words.join(": ").replace(&format!(" {device_token}"), " …");
        format!("FCM answers {} ({}): {advice}", describe_status(response), quote(&words))
    };
    let refused = |advice| PushAnswer::new(Refused, text(advice)).doubtful();
    let retry = |pause: Duration| {
        let asked = parse_retry_after(response.headers(), SystemTime::now());
        PushAnswer::retry(asked.max(pause), text("try again later"))
    };
    match (response.status().as_u16(), code) {
        (200, _) if body["name"].is_string() => {
            PushAnswer::new(Accepted, "FCM has accepted the wake-up")
        }
        (404, Some("UNREGISTERED")) => {
            PushAnswer::new(Gone, text("the app is no longer registered with this token"))
        }
        (_, Some("SENDER_ID_MISMATCH")) => {
            refused("the token is for another project: check `push.fcm.service_account_file`")
        }
        (_, Some("THIRD_PARTY_AUTH_ERROR")) => {
            refused("check the key for APNs or Web Push in the Firebase project")
        }
        (429, _) => retry(QUOTA_PAUSE),
        (408 | 500.., _) => retry(RETRY_PAUSE),
        (400, _) | (_, Some("UNSPECIFIED_ERROR")) => {
            refused("the push token must be `fcm:` and the whole registration token")
        }
        (401, _) => PushAnswer::retry(RETRY_PAUSE, text("the access token is refused")).doubtful(),
        (403, _) => {
            let advice = "enable the Firebase Cloud Messaging API, and allow the service account \
                          to send";
            PushAnswer::new(Unauthorized, text(advice))
        }
        _ => PushAnswer::new(Unauthorized, text("check `project_id` and `url` in `[push.fcm]`")),
    }
}
