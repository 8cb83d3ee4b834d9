//! Gets Google's access tokens with the key of a service account (RFC 7523).
//!
//! | status | `error` | action |
//! |---|---|---|
//! | 400 | `invalid_grant`, `invalid_scope` | alarm |
//! | 401 | `invalid_client`, `unauthorized_client`, `disabled_client`, `deleted_client` | alarm |
//! | 403 | `access_denied` | alarm |
//! | 400, 401, 403 | any other | alarm |
//! | 408, 429, 500, 503 | | doubt, repeat after 10 s |

use std::time::Duration;

use http_body_util::Full;
use hyper::{Request, header};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use switchboard_process::{
    http_client::{HttpClient, describe_status},
    url::parse_protected,
};
use switchboard_transport::{decode_text, normalize_pem};
use tokio::sync::Mutex;

use super::{PushKeyError, quote};
use crate::{
    limits::RESPONSE_BYTES_MAX,
    notifier::{http_sender::RequestOutcome, push_answer::PushAnswer},
};

const SCOPE: &str = "https://www.googleapis.com/auth/firebase.messaging";
const GRANT_TYPE: &str = "urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer";
/// The longest life of an assertion, and the usual life of an access token.
const TOKEN_LIFE_S: u64 = 3600;
/// An access token is replaced this long before it expires.
const RENEWAL_MARGIN_S: u64 = 300;
/// Google asks for at least this pause before a failed request is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct ServiceAccount {
    pub(super) project_id: String,
    email: String,
    key_id: Option<String>,
    key: EncodingKey,
    token_url: String,
    /// The lock is held during a request, so that all wake-ups share its result.
    last_request: Mutex<Option<TokenResult>>,
}

struct TokenResult {
    token: Result<String, PushAnswer>,
    /// The Unix times, in seconds, at which `token` is used instead of a new request.
    valid_s: std::ops::Range<u64>,
}

impl ServiceAccount {
    pub(super) fn parse(file: &[u8]) -> Result<Self, PushKeyError> {
        let json: Value = serde_json::from_slice(&decode_text(file)).unwrap_or_default();
        let invalid = |field| PushKeyError::ServiceAccount { field };
        let text =
            |field: &'static str| json[field].as_str().map(str::to_owned).ok_or(invalid(field));
        // Templates and secret stores often escape the line breaks a second time.
        let pem = normalize_pem(text("private_key")?.replace("\\n", "\n").as_bytes());
        let account = Self {
            project_id: text("project_id")?,
            email: text("client_email")?,
            key_id: text("private_key_id").ok(),
            key: EncodingKey::from_rsa_pem(pem.as_bytes()).map_err(|_| invalid("private_key"))?,
            token_url: text("token_uri")?,
            last_request: Mutex::new(None),
        };
        parse_protected(&account.token_url, false).map_err(|_| invalid("token_uri"))?;
        account.sign_assertion(0).ok_or(invalid("private_key"))?;
        Ok(account)
    }

    /// Returns the current access token, and requests a new one if needed. On failure, returns the
    /// answer to record for the wake-up.
    pub(super) async fn access_token(
        &self,
        http: &HttpClient,
        timeout: Duration,
        now_s: u64,
    ) -> Result<String, PushAnswer> {
        let mut last = self.last_request.lock().await;
        if let Some(last) = last.as_ref().filter(|last| last.valid_s.contains(&now_s)) {
            return last.token.clone();
        }
        let (token, use_s) = match self.request_token(http, timeout, now_s).await {
            Ok((token, life_s)) => (Ok(token), life_s - RENEWAL_MARGIN_S.min(life_s / 2)),
            Err(answer) => (Err(answer), RETRY_PAUSE.as_secs()),
        };
        // The range begins in the past, because callers that wait for the lock read `now_s`
        // earlier.
        let valid_s = now_s.saturating_sub(RENEWAL_MARGIN_S)..now_s + use_s;
        last.insert(TokenResult { token, valid_s }).token.clone()
    }

    /// Forgets an access token that FCM has refused.
    pub(super) async fn discard(&self, token: &str) {
        let mut last = self.last_request.lock().await;
        last.take_if(|last| last.token.as_ref().is_ok_and(|current| current == token));
    }

    /// Returns a new access token, and for how many seconds it is valid.
    async fn request_token(
        &self,
        http: &HttpClient,
        timeout: Duration,
        now_s: u64,
    ) -> Result<(String, u64), PushAnswer> {
        let failure = |cause: &str| format!("Google gives no access token: {cause}");
        let outage = |cause: &str| PushAnswer::retry(RETRY_PAUSE, failure(cause)).doubtful();
        let assertion = self.sign_assertion(now_s).unwrap_or_default();
        let request = Request::post(&self.token_url)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::new(format!("grant_type={GRANT_TYPE}&assertion={assertion}").into()))
            .map_err(|error| outage(&error.to_string()))?;
        let response = http.send(request, timeout, RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| outage(&error.to_string()))?;
        let body = response.body().as_deref().unwrap_or_default();
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        match (response.status().as_u16(), body["access_token"].as_str()) {
            (200, Some(token)) => {
                let life_s = body["expires_in"].as_u64().unwrap_or(TOKEN_LIFE_S);
                Ok((token.to_owned(), life_s.min(TOKEN_LIFE_S)))
            }
            (200 | 408 | 429 | 500.., _) => Err(outage(&describe_status(&response))),
            _ => {
                let words =
                    ["error", "error_description"].map(|it| body[it].as_str().unwrap_or(""));
                let cause = format!(
                    "{} ({}): check `push.fcm.service_account_file` and the clock of this machine",
                    describe_status(&response),
                    quote(words.join(" ").trim()),
                );
                Err(PushAnswer::new(RequestOutcome::Unauthorized, failure(&cause)))
            }
        }
    }

    fn sign_assertion(&self, now_s: u64) -> Option<String> {
        let mut header = Header::new(Algorithm::RS256);
        header.kid.clone_from(&self.key_id);
        let claims = json!({
            "iss": self.email,
            "scope": SCOPE,
            "aud": self.token_url,
            "iat": now_s,
            "exp": now_s + TOKEN_LIFE_S,
        });
        jsonwebtoken::encode(&header, &claims, &self.key).ok()
    }
}
