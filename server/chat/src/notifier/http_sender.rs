//! Sends HTTP requests to webhooks and push services, with timeouts and retries.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{HeaderMap, Request, Response, StatusCode, Uri, header};
use metrics::Counter;
use switchboard_process::{
    http_client::{HttpClient, describe_status},
    telemetry::LogThrottle,
};
use switchboard_transport::Backoff;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::limits::{REFUSAL_REASON_BYTES_MAX, REQUEST_WARNING_INTERVAL, RESPONSE_BYTES_MAX};

/// Cap on the delay that a `Retry-After` header can request. Microsoft's push service may ask
/// clients to wait for up to a day.
const SERVER_RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);

/// The longest pause between two attempts of a request. If a server asks for a longer pause, the
/// request ends, and its wake-ups are scheduled again.
const REQUEST_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestOutcome {
    /// The server has accepted the request.
    Accepted,
    /// The push service no longer knows the subscription or token of the device.
    Gone,
    /// The server has refused the request permanently.
    Refused,
    /// The server refuses the credentials of this process, which only the operator can change.
    Unauthorized,
    /// Every attempt so far has failed. The server asks to wait for `retry_after` before the next
    /// attempt.
    Failed { attempts: u32, retry_after: Duration },
}

/// How often a request is attempted, and how long each attempt may take.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetryOptions {
    pub(super) attempts_max: u32,
    pub(super) timeout: Duration,
    pub(super) backoff_min: Duration,
    pub(super) backoff_max: Duration,
}

/// Sends requests over shared connections.
pub(super) struct HttpSender {
    client: HttpClient,
    retry_options: RetryOptions,
    /// The outcome of a request that gets the status 404 or 410.
    outcome_if_gone: RequestOutcome,
    /// The configuration keys of the credentials, for the warning that a server has rejected them.
    credentials: &'static str,
    /// Limits the warnings about a server that refuses the credentials.
    credentials_throttle: LogThrottle,
    /// Limits the warnings about all other failures.
    failure_throttle: LogThrottle,
    /// Cancelled when the process shuts down. From then on, failed requests are not repeated.
    shutdown: CancellationToken,
    retries: Counter,
}

/// The result of one attempt.
enum HttpAttemptResult {
    Final(RequestOutcome),
    /// The request should be retried after at least this delay.
    Retry(Duration),
}

impl HttpSender {
    pub(super) fn new(
        tls: rustls::ClientConfig,
        retry_options: RetryOptions,
        outcome_if_gone: RequestOutcome,
        credentials: &'static str,
        shutdown: CancellationToken,
        retries: Counter,
    ) -> Self {
        Self {
            client: HttpClient::new(tls),
            retry_options,
            outcome_if_gone,
            credentials,
            credentials_throttle: LogThrottle::new(REQUEST_WARNING_INTERVAL),
            failure_throttle: LogThrottle::new(REQUEST_WARNING_INTERVAL),
            shutdown,
            retries,
        }
    }

    /// Posts `body` to `uri` until an attempt has a final result, no attempts are left, or the
    /// server asks for a long pause.
    ///
    /// `headers` is called for each attempt, because signatures expire.
    pub(super) async fn post(
        &self,
        uri: &Uri,
        body: Bytes,
        headers: impl Fn() -> Option<HeaderMap>,
    ) -> RequestOutcome {
        let RetryOptions { attempts_max, backoff_min, backoff_max, .. } = self.retry_options;
        let mut backoff = Backoff::new(backoff_min, backoff_max);
        let mut attempts = 0;
        loop {
            let Some(headers) = headers() else { return RequestOutcome::Refused };
            let retry_after = match self.attempt(uri, body.clone(), headers).await {
                HttpAttemptResult::Final(outcome) => return outcome,
                HttpAttemptResult::Retry(retry_after) => retry_after,
            };
            attempts += 1;
            let wait = backoff.next().max(retry_after);
            if attempts >= attempts_max
                || wait > REQUEST_PAUSE_MAX
                || self.shutdown.run_until_cancelled(sleep(wait)).await.is_none()
            {
                return RequestOutcome::Failed { attempts, retry_after };
            }
            self.retries.increment(1);
        }
    }

    async fn attempt(&self, uri: &Uri, body: Bytes, headers: HeaderMap) -> HttpAttemptResult {
        let mut request = Request::post(uri.clone());
        if let Some(request_headers) = request.headers_mut() {
            *request_headers = headers;
        }
        let Ok(request) = request.body(Full::new(body)) else {
            return HttpAttemptResult::Final(RequestOutcome::Refused);
        };
        // Only the host is logged: the path of a push endpoint is a secret of its device.
        let host = uri.host().unwrap_or_default();
        match self.client.send(request, self.retry_options.timeout, RESPONSE_BYTES_MAX).await {
            Ok(response) => {
                let result = classify_response(&response, self.outcome_if_gone);
                if !response.status().is_success() {
                    self.log_refusal(host, &response, &result);
                }
                result
            }
            Err(error) => {
                debug!(host, %error, "HTTP request failed");
                self.warn_about_failure(host, &error);
                HttpAttemptResult::Retry(Duration::ZERO)
            }
        }
    }

    /// Logs an error response. Its body may contain a user id, so it is logged only at DEBUG level.
    /// If the server has rejected the credentials, the body is not about a user and is logged in a
    /// warning.
    fn log_refusal(
        &self,
        host: &str,
        response: &Response<Option<Bytes>>,
        result: &HttpAttemptResult,
    ) {
        let status = describe_status(response);
        let body = response.body().as_deref().unwrap_or_default();
        let reason = String::from_utf8_lossy(&body[..body.len().min(REFUSAL_REASON_BYTES_MAX)]);
        debug!(host, %status, ?reason, "HTTP request refused");
        match result {
            HttpAttemptResult::Final(RequestOutcome::Unauthorized)
                if self.credentials_throttle.allows_line() =>
            {
                let credentials = self.credentials;
                warn!(host, %status, ?reason, "the server refuses requests: check {credentials}");
            }
            // A device may withdraw its subscription at any time.
            HttpAttemptResult::Final(RequestOutcome::Unauthorized | RequestOutcome::Gone) => {}
            _ => self.warn_about_failure(host, &status),
        }
    }

    fn warn_about_failure(&self, host: &str, reason: &dyn fmt::Display) {
        if self.failure_throttle.allows_line() {
            warn!(host, %reason, "HTTP requests fail");
        }
    }
}

fn classify_response<B>(
    response: &Response<B>,
    outcome_if_gone: RequestOutcome,
) -> HttpAttemptResult {
    let retry =
        || HttpAttemptResult::Retry(parse_retry_after(response.headers(), SystemTime::now()));
    HttpAttemptResult::Final(match response.status() {
        status if status.is_success() => RequestOutcome::Accepted,
        StatusCode::NOT_FOUND | StatusCode::GONE => outcome_if_gone,
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => RequestOutcome::Unauthorized,
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS => {
            return retry();
        }
        // Microsoft's push service throttles with this status.
        StatusCode::NOT_ACCEPTABLE => return retry(),
        status if status.is_server_error() => return retry(),
        _ => RequestOutcome::Refused,
    })
}

/// Returns how long the header `Retry-After` asks to wait, at most [`SERVER_RETRY_AFTER_MAX`]. The
/// header has a number of seconds or a date.
pub(super) fn parse_retry_after(headers: &HeaderMap, now: SystemTime) -> Duration {
    let value = headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
    let wait = value.and_then(|value| match value.trim().parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(now).ok(),
    });
    wait.unwrap_or_default().min(SERVER_RETRY_AFTER_MAX)
}

/// Returns the current Unix time in seconds, for signatures.
pub(super) fn unix_time_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn final_outcome(status: u16) -> Option<RequestOutcome> {
        let response = Response::builder().status(status).body(()).unwrap();
        match classify_response(&response, RequestOutcome::Gone) {
            HttpAttemptResult::Final(outcome) => Some(outcome),
            HttpAttemptResult::Retry(_) => None,
        }
    }

    #[test]
    fn only_temporary_errors_are_retried() {
        for status in [200, 201, 202, 204] {
            assert_eq!(final_outcome(status), Some(RequestOutcome::Accepted));
        }
        for status in [404, 410] {
            assert_eq!(final_outcome(status), Some(RequestOutcome::Gone));
        }
        for status in [401, 403] {
            assert_eq!(final_outcome(status), Some(RequestOutcome::Unauthorized));
        }
        for status in [301, 400, 413] {
            assert_eq!(final_outcome(status), Some(RequestOutcome::Refused));
        }
        for status in [406, 408, 425, 429, 500, 502, 503, 504] {
            assert_eq!(final_outcome(status), None);
        }
    }

    #[test]
    fn the_server_chooses_the_time_of_a_retry_within_a_bound() {
        let now = httpdate::parse_http_date("Fri, 31 Dec 1999 23:59:00 GMT").unwrap();
        let after = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::RETRY_AFTER, value.parse().unwrap());
            parse_retry_after(&headers, now)
        };
        assert_eq!(after("7"), Duration::from_secs(7));
        assert_eq!(after("99999999"), SERVER_RETRY_AFTER_MAX);
        assert_eq!(after("Fri, 31 Dec 1999 23:59:59 GMT"), Duration::from_secs(59));
        assert_eq!(after("Fri, 31 Dec 1999 23:58:59 GMT"), Duration::ZERO);
        assert_eq!(after("soon"), Duration::ZERO);
        assert_eq!(parse_retry_after(&HeaderMap::new(), now), Duration::ZERO);
    }
}
