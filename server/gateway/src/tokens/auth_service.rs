//! Asks an HTTP service of the application whether a token is valid.

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http_body_util::Full;
use hyper::{Request, StatusCode, Uri, header};
use parking_lot::Mutex;
use serde::Serialize;
use switchboard_api::device::v1::Hello;
use switchboard_process::{
    http_client::{HttpClient, describe_status},
    telemetry::LogThrottle,
};
use switchboard_transport::decode_text;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tracing::warn;

use super::{
    claims::{Claims, GrantCache, TokenGrant, digest},
    refusal::TokenRefusal,
};
use crate::{
    clock::unix_ms,
    limits::{AUTH_CACHE_TTL_MS, AUTH_REQUEST_TIMEOUT},
    metrics::GatewayMetrics,
};

/// Maximum number of requests to `auth_url` in flight.
const AUTH_REQUESTS_IN_FLIGHT_MAX: usize = 256;

/// Minimum interval between warnings that tokens cannot be checked.
const AUTH_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A failed request counts as a refusal of clients for this long. Its alarm lasts until the next
/// login, which may be hours away.
pub(super) const AUTH_FAILURE_MEMORY: Duration = Duration::from_secs(60);

/// Maximum size of a response from `auth_url`.
const AUTH_ANSWER_BYTES_MAX: usize = 16 * 1024;

#[derive(Serialize)]
struct TokenCheckRequest<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    /// Replaces `user` if the id is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    user_base64: Option<String>,
    device: u32,
    token: &'a str,
}

impl<'a> TokenCheckRequest<'a> {
    fn new(hello: &'a Hello) -> Self {
        let user = std::str::from_utf8(&hello.user).ok();
        let user_base64 = user.is_none().then(|| STANDARD.encode(&hello.user));
        Self { user, user_base64, device: hello.device, token: &hello.token }
    }
}

/// Asks the service at `auth_url`, and caches its answers.
#[derive(Debug)]
pub(super) struct AuthService {
    url: Uri,
    http: Arc<HttpClient>,
    user_claim: Option<String>,
    /// When and why the last request has failed.
    failure: Mutex<Option<(Instant, String)>>,
    in_flight: Semaphore,
    answers: GrantCache,
    /// Limits how often a failure of the service is logged.
    throttle: LogThrottle,
}

impl AuthService {
    pub(super) fn new(url: Uri, user_claim: Option<String>, http: Arc<HttpClient>) -> Self {
        let in_flight = Semaphore::new(AUTH_REQUESTS_IN_FLIGHT_MAX);
        let throttle = LogThrottle::new(AUTH_WARNING_INTERVAL);
        let failure = Mutex::default();
        let answers = GrantCache::new();
        Self { url, http, user_claim, failure, in_flight, answers, throttle }
    }

    pub(super) fn alarm(&self) -> Option<String> {
        let failure = self.failure.lock();
        let (_, cause) = failure.as_ref()?;
        Some(format!("cannot check login tokens at `auth_url`: {cause}"))
    }

    pub(super) fn has_failed_lately(&self) -> bool {
        self.failure.lock().as_ref().is_some_and(|(at, _)| at.elapsed() < AUTH_FAILURE_MEMORY)
    }

    /// Checks the token of `hello`. The answer is cached for a short time only, so that the service
    /// can revoke tokens.
    pub(super) async fn check(&self, hello: &Hello) -> Result<TokenGrant, TokenRefusal> {
        let digest = digest(hello);
        let now_ms = unix_ms();
        let known = self.answers.get(&digest, now_ms).filter(|grant| !grant.has_expired(now_ms));
        if let Some(grant) = known {
            return Ok(grant);
        }
        let claims = timeout(AUTH_REQUEST_TIMEOUT, self.request_claims(hello)).await;
        let claims = claims.unwrap_or_else(|_| Err("no answer in time".to_owned()));
        *self.failure.lock() = claims.as_ref().err().map(|cause| (Instant::now(), cause.clone()));
        let claims = claims.map_err(|error| self.report_failure(&error))?;
        let claims = claims.ok_or(TokenRefusal::Rejected)?;
        let mut grant = claims.check_answer(hello, self.user_claim.as_deref(), unix_ms())?;
        if !claims.has_issue_time() {
            // The service has accepted the token just now, so the token counts as newer than all
            // revocations so far.
            grant.issued_at_ms = now_ms;
        }
        self.answers.insert(digest, grant, now_ms + AUTH_CACHE_TTL_MS);
        Ok(grant)
    }

    /// Logs a failure of the service, and returns the refusal for the device. Logs at most once a
    /// minute, because every login fails while the service is unavailable.
    fn report_failure(&self, error: &str) -> TokenRefusal {
        GatewayMetrics::count_auth_failure("tokens");
        if self.throttle.allows_line() {
            warn!(error, "cannot check login tokens at `auth_url`");
        }
        TokenRefusal::Unavailable
    }

    /// Asks the service for the claims of the token. Returns `None` if the service refuses the
    /// token.
    async fn request_claims(&self, hello: &Hello) -> Result<Option<Claims>, String> {
        let _permit = self.in_flight.acquire().await.map_err(|error| error.to_string())?;
        let body = serde_json::to_vec(&TokenCheckRequest::new(hello));
        let body = body.map_err(|error| error.to_string())?;
        let request = Request::post(self.url.clone())
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(body.into()))
            .map_err(|error| error.to_string())?;
        let response = self.http.send(request, AUTH_REQUEST_TIMEOUT, AUTH_ANSWER_BYTES_MAX).await;
        let response = response.map_err(|error| error.to_string())?;
        match response.status() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Ok(None),
            status if !status.is_success() => {
                return Err(format!("status {}", describe_status(&response)));
            }
            _ => {}
        }
        let body = response.into_body().unwrap_or_default();
        let claims = Claims::parse(&decode_text(&body));
        claims.map(Some).ok_or_else(|| "the answer is not a JSON object".to_owned())
    }
}
