//! Errors of the HTTP API, in the format of RFC 9457.
//!
//! `reason` has the same values as in gRPC errors. `type` is the address of the OpenAPI document,
//! with the reason as its fragment.

use std::time::Duration;

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use metrics::counter;
use serde_json::{Value, json};
use switchboard_api::{
    limits as contract, reasons,
    v1::{ItemStatus, write_values_response},
    validate::ValidationError,
};
use switchboard_engine::ValueError;
use switchboard_node::ValueCallError;
use switchboard_process::budget::BudgetFull;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::limits;

/// Why a request failed.
#[derive(Debug)]
pub struct ProblemDetails {
    status: StatusCode,
    reason: String,
    detail: String,
    retry_after: Option<Duration>,
}

impl ProblemDetails {
    fn new(status: StatusCode, reason: &str, detail: impl Into<String>) -> Self {
        let is_temporary =
            matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS);
        let retry_after = is_temporary.then_some(limits::RETRY_AFTER);
        Self { status, reason: reason.to_owned(), detail: detail.into(), retry_after }
    }

    /// Counts this error in the metrics for `route`.
    pub(crate) fn count(&self, route: &'static str) {
        let reason = self.reason.clone();
        counter!("switchboard_store_http_api_errors_total", "route" => route, "reason" => reason)
            .increment(1);
    }

    /// Sets the delay for the `Retry-After` header.
    pub(crate) fn retry_after(self, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..self }
    }

    /// Names the part of the request that is wrong.
    pub(crate) fn at(self, place: &str) -> Self {
        Self { detail: format!("{place}: {}", self.detail), ..self }
    }

    pub(crate) fn to_json(&self) -> Value {
        let Self { status, reason, detail, .. } = self;
        json!({
            "type": format!("/v1/openapi.json#{reason}"),
            "title": status.canonical_reason(),
            "status": status.as_u16(),
            "detail": detail,
            "reason": reason,
        })
    }

    // Before the request is read

    pub(crate) fn unknown_route() -> Self {
        let detail = "there is no such route: /v1/openapi.json describes all routes";
        Self::new(StatusCode::NOT_FOUND, reasons::UNKNOWN_ROUTE, detail)
    }

    pub(crate) fn method_not_allowed() -> Self {
        let detail = "the route has no such method: /v1/openapi.json describes all methods";
        Self::new(StatusCode::METHOD_NOT_ALLOWED, reasons::METHOD_NOT_ALLOWED, detail)
    }

    pub(crate) fn missing_key() -> Self {
        let detail = "the header `Authorization: Bearer KEY` is missing: create a key with \
                      `switchboard key create`";
        Self::new(StatusCode::UNAUTHORIZED, reasons::UNAUTHENTICATED, detail)
    }

    pub(crate) fn wrong_key() -> Self {
        let detail = "the API key is unknown or revoked: `switchboard key list` shows all keys";
        Self::new(StatusCode::UNAUTHORIZED, reasons::UNAUTHENTICATED, detail)
    }

    pub(crate) fn unchecked_key() -> Self {
        let detail = "this node cannot check the API key now: try again, or ask another node";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reasons::UNAVAILABLE, detail)
    }

    pub(crate) fn too_many_wrong_keys() -> Self {
        let detail = "too many requests with wrong API keys";
        Self::new(StatusCode::TOO_MANY_REQUESTS, reasons::TOO_MANY_WRONG_KEYS, detail)
    }

    pub(crate) fn missing_scope(scope: &str) -> Self {
        let detail = format!("the API key lacks the scope `{scope}`: use or create another key");
        Self::new(StatusCode::FORBIDDEN, reasons::MISSING_SCOPE, detail)
    }

    /// A request without a key does not come from the console on the node's own machine.
    pub(crate) fn not_local(cause: &str) -> Self {
        let detail = format!("{cause}: use an API key");
        Self::new(StatusCode::UNAUTHORIZED, reasons::UNAUTHENTICATED, detail)
    }

    /// A request without a key asks for more than the state of the cluster.
    pub(crate) fn scope_needs_key(scope: &str) -> Self {
        let detail = format!(
            "this route needs an API key: create one with `switchboard key create NAME --scope \
             {scope}`, and sign in with it, or send it to the same path without `/local`"
        );
        Self::new(StatusCode::UNAUTHORIZED, reasons::UNAUTHENTICATED, detail)
    }

    pub(crate) fn slow_body() -> Self {
        let seconds = limits::API_BODY_PAUSE_MAX.as_secs();
        let detail = format!("the body has paused for {seconds} s");
        Self::new(StatusCode::REQUEST_TIMEOUT, reasons::SLOW_BODY, detail)
    }

    pub(crate) fn incomplete_body() -> Self {
        let detail = "the body is incomplete";
        Self::new(StatusCode::BAD_REQUEST, reasons::INCOMPLETE_BODY, detail)
    }

    pub(crate) fn request_too_large(bytes_max: usize) -> Self {
        let detail = format!("the body has more than {bytes_max} bytes");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, reasons::REQUEST_TOO_LARGE, detail)
    }

    /// The answer took too long. The request may have been carried out.
    pub(crate) fn timeout() -> Self {
        let seconds = limits::API_ANSWER_TIMEOUT.as_secs();
        let detail = format!(
            "no answer within {seconds} s: the request may have been carried out; a message can be \
             sent again with the same `id`"
        );
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reasons::OUTCOME_UNKNOWN, detail)
    }

    // The content of the request

    pub(crate) fn invalid_json(error: &serde_json::Error) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            reasons::INVALID_JSON,
            format!("invalid JSON body: {error}"),
        )
    }

    /// `place` is `query` or `body`.
    pub(crate) fn unknown_parameter(name: &str, place: &str) -> Self {
        let detail = format!(
            "the {place} has `{name}`, which this route does not take there, or not twice: see \
             /v1/openapi.json. Nothing was changed"
        );
        Self::new(StatusCode::BAD_REQUEST, reasons::UNKNOWN_PARAMETER, detail)
    }

    pub(crate) fn invalid_base64(field: &str, error: &base64::DecodeError) -> Self {
        let detail = format!("`{field}` is not valid base64: {error}");
        Self::new(StatusCode::BAD_REQUEST, reasons::INVALID_BASE64, detail)
    }

    pub(crate) fn both_fields(one: &str, other: &str) -> Self {
        let detail = format!("the request has both `{one}` and `{other}`: leave one out");
        Self::new(StatusCode::BAD_REQUEST, reasons::AMBIGUOUS_FIELDS, detail)
    }

    pub(crate) fn missing_field(one: &str, other: &str) -> Self {
        let detail = format!("the request has neither `{one}` nor `{other}`: set one of them");
        Self::new(StatusCode::BAD_REQUEST, reasons::MISSING_FIELD, detail)
    }

    pub(crate) fn invalid(fault: &ValidationError) -> Self {
        let status = match fault.status() {
            ItemStatus::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, fault.reason(), fault.to_string())
    }

    pub(crate) fn invalid_device() -> Self {
        let detail = "invalid `device` in the path: use a number from 1 to 65535";
        Self::new(StatusCode::BAD_REQUEST, reasons::DEVICE_RANGE, detail)
    }

    pub(crate) fn invalid_report_id() -> Self {
        let detail = "invalid `id` in the path: use the UUID of a report";
        Self::new(StatusCode::BAD_REQUEST, reasons::INVALID, detail)
    }

    pub(crate) fn invalid_cursor() -> Self {
        let detail = "invalid query: use only `cursor`, with `next_cursor` of the previous page";
        Self::new(StatusCode::BAD_REQUEST, reasons::INVALID_CURSOR, detail)
    }

    pub(crate) fn invalid_version() -> Self {
        let detail = "invalid `if_version`: use the `version` of a value, or \"0\" for none";
        Self::new(StatusCode::BAD_REQUEST, reasons::INVALID_VERSION, detail)
    }

    /// An argument of a call for kept expiries is out of range, or names a reserved namespace.
    pub(crate) fn invalid_option(error: &ValueError) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reasons::INVALID, error.to_string())
    }

    pub(crate) fn too_many_takes() -> Self {
        let detail = "too many takes wait at this node: run fewer workers, or try again later";
        Self::new(StatusCode::TOO_MANY_REQUESTS, reasons::OVERLOADED, detail)
    }

    pub(crate) fn invalid_notice() -> Self {
        let detail = "a shard has sent a notice with invalid data";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, reasons::INTERNAL, detail)
    }

    /// The key has no value.
    pub fn no_value() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            reasons::NOT_FOUND,
            "the key has no value, or it has expired",
        )
    }

    pub(crate) fn from_write(result: &write_values_response::Result) -> Option<Self> {
        let (status, reason) = match result.status() {
            ItemStatus::Ok => (StatusCode::CONFLICT, result.reason()),
            ItemStatus::Overloaded => (StatusCode::TOO_MANY_REQUESTS, reasons::OVERLOADED),
            _ => (StatusCode::SERVICE_UNAVAILABLE, reasons::OUTCOME_UNKNOWN),
        };
        Some(Self::new(status, reason, result.refusal()?))
    }

    pub(crate) fn too_many_pairs(count: usize) -> Self {
        let detail = format!("`pairs` has {count} items: send at most {}", limits::API_PAIRS_MAX);
        Self::new(StatusCode::BAD_REQUEST, reasons::TOO_MANY_PAIRS, detail)
    }

    pub(crate) fn from_access_status(status: ItemStatus) -> Self {
        match status {
            ItemStatus::TooLarge => {
                let detail = "the access list is full: remove entries";
                Self::new(StatusCode::CONFLICT, reasons::ACCESS_LIST_FULL, detail)
            }
            ItemStatus::Unavailable => {
                let detail = "the user's shard or gateway has not confirmed the change: try again";
                Self::new(StatusCode::SERVICE_UNAVAILABLE, status.as_str_name(), detail)
            }
            _ => Self::from_item_status(status),
        }
    }

    /// A user was revoked or erased, but a gateway has not closed all of their connections in time.
    pub(crate) fn still_connected() -> Self {
        let detail = "the login tokens are revoked, but a gateway has not closed all connections \
                      yet: the store continues to close them";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reasons::STILL_CONNECTED, detail)
    }

    /// The id of a plan differs from that of the plan that the node makes now.
    pub fn outdated_plan() -> Self {
        let detail = "the cluster has changed since the plan was made: make a new plan";
        Self::new(StatusCode::CONFLICT, reasons::PLAN_OUTDATED, detail)
    }

    /// A message is not stored, because its deadline cannot be set now.
    pub(crate) fn refused_deadline(reason: &str, detail: &str) -> Self {
        Self::new(StatusCode::CONFLICT, reason, detail)
    }

    /// A message or another item was not processed.
    pub(crate) fn from_item_status(status: ItemStatus) -> Self {
        let (code, detail) = match status {
            ItemStatus::MailboxFull => {
                (StatusCode::CONFLICT, "the mailbox is full: the user has to connect first")
            }
            ItemStatus::NotAllowed => (
                StatusCode::CONFLICT,
                "the recipient does not accept messages from this sender: allow the pair first",
            ),
            ItemStatus::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "the message is too large"),
            ItemStatus::Overloaded => {
                (StatusCode::TOO_MANY_REQUESTS, "the store is overloaded: try again later")
            }
            ItemStatus::Unavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "no leader of the user's shard answers: try again",
            ),
            _ => (StatusCode::BAD_REQUEST, "the store refused the request"),
        };
        Self::new(code, status.as_str_name(), detail)
    }
}

impl From<BudgetFull> for ProblemDetails {
    fn from(error: BudgetFull) -> Self {
        Status::from(error).into()
    }
}

impl From<Status> for ProblemDetails {
    fn from(status: Status) -> Self {
        let code = match status.code() {
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::FailedPrecondition => StatusCode::CONFLICT,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let details = status.get_error_details();
        let reason = details.error_info().map_or(reasons::INTERNAL, |info| info.reason.as_str());
        let problem = Self::new(code, reason, status.message());
        match details.retry_info().and_then(|info| info.retry_delay) {
            Some(wait) => problem.retry_after(wait),
            None => problem,
        }
    }
}

impl From<ValueCallError> for ProblemDetails {
    fn from(error: ValueCallError) -> Self {
        Status::from(error).into()
    }
}

impl IntoResponse for ProblemDetails {
    fn into_response(self) -> Response {
        let Self { status, retry_after, .. } = self;

        let mut response = (status, self.to_json().to_string()).into_response();
        let headers = response.headers_mut();
        let content_type = HeaderValue::from_static("application/problem+json");
        headers.insert(header::CONTENT_TYPE, content_type);
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(wait) = retry_after {
            // `Retry-After` takes whole seconds, so the delay is rounded up.
            let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

const _: () = assert!(limits::API_REQUEST_BYTES_MAX > 6 * contract::BODY_BYTES_MAX);
