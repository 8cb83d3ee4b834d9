//! The HTTP API for back ends and the console. It uses JSON and serves the same state as the gRPC
//! services.
//!
//! ```text
//! request ─▶ key and scope ─▶ body ─▶ handler ─┬─ JSON
//!                                              └─ ProblemDetails: application/problem+json
//! ```
//! `openapi.json` describes the API. A test compares this description with the routes.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and many names say all")]

mod access;
mod caller;
mod chat_processes;
pub mod limits;
mod messages;
mod problem;
mod reports;
mod request;
mod routes;
mod users;
mod uuid_recipients;
mod values;

use std::{sync::Arc, time::Instant};

use axum::{
    Json, Router,
    body::Body,
    extract::Request,
    http::{HeaderValue, Method, header, request::Parts},
    response::{IntoResponse as _, Response},
    routing::{MethodFilter, on},
};
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use serde_json::Value;
use switchboard_messaging::Messaging;
use switchboard_node::{
    NodeHealth, NodeValues, Replicas, Scope, check_api_key, limits::RETRY_AFTER, may_lack_api_key,
};
use switchboard_process::{
    Shutdown, grpc::out_of_service, http::HttpConnection, tls::CertificateRole,
};
use tokio::{sync::Semaphore, time::timeout};

use self::{
    caller::{LOCAL_PREFIX, LOCAL_SCOPES, WrongKeyCounter},
    uuid_recipients::UuidRecipients,
};

pub use self::{
    caller::{ApiCaller, LocalAccess},
    problem::ProblemDetails,
    request::{
        ApiRequest, decode_hex, insert_bytes, insert_user, required_bytes, text_or_base64,
        with_whole_numbers,
    },
    routes::{BACK_END_ROUTES, BoundRoute, Route},
};

/// The OpenAPI document that describes all routes.
pub const OPENAPI: &str = include_str!("openapi.json");

/// The JSON body of a response, or why the request failed.
pub type ApiResult = Result<Value, ProblemDetails>;

/// The state from which the routes for back ends answer.
pub struct HttpApi {
    values: Arc<NodeValues>,
    store: Arc<Messaging>,
    uuid_recipients: UuidRecipients,
}

/// Checks the caller and the size of every request, and bounds their number and time.
struct RequestGuard {
    replicas: Arc<Replicas>,
    health: Arc<NodeHealth>,
    shutdown: Shutdown,
    wrong_keys: WrongKeyCounter,
    local_access: LocalAccess,
    permits: Semaphore,
}

/// Builds the router for the paths under `/v1`, and for those that the console repeats under
/// `/local`. It serves the routes for back ends and `further_routes`.
pub fn http_router(
    values: &Arc<NodeValues>,
    store: &Arc<Messaging>,
    local_access: LocalAccess,
    further_routes: Vec<BoundRoute>,
) -> Router {
    let api = Arc::new(HttpApi {
        values: values.clone(),
        store: store.clone(),
        uuid_recipients: UuidRecipients::default(),
    });
    let guard = Arc::new(RequestGuard {
        replicas: store.replicas.clone(),
        health: store.health.clone(),
        shutdown: store.shutdown.clone(),
        wrong_keys: WrongKeyCounter::default(),
        local_access,
        permits: Semaphore::new(limits::API_REQUESTS_MAX),
    });
    let openapi = async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI);
    let unknown_route = async || ProblemDetails::unknown_route();
    let mut router = Router::new()
        .route("/v1/openapi.json", on(MethodFilter::GET, openapi))
        .route("/v1/{*path}", axum::routing::any(unknown_route));
    let for_clients =
        |route: &Route<HttpApi>| BoundRoute { needs_service: true, ..route.bind(&api) };
    for route in BACK_END_ROUTES.iter().map(for_clients).chain(further_routes).map(Arc::new) {
        let (guard, served) = (guard.clone(), route.clone());
        let serve = move |request| guard.clone().serve(served.clone(), request);
        let method = MethodFilter::try_from(route.method.clone()).unwrap_or(MethodFilter::GET);
        // The console has routes of its own for values, which are audited.
        if LOCAL_SCOPES.contains(&route.scope) && !route.path.starts_with("/v1/values") {
            let path = format!("{LOCAL_PREFIX}{}", route.path);
            router = router.route(&path, on(method, serve.clone()));
        }
        router = router.route(route.path, on(method, serve));
    }
    router.method_not_allowed_fallback(async || ProblemDetails::method_not_allowed())
}

/// At a full port, back ends are refused, and operators use their reserve.
fn admit_connection(request: &Parts, route: &BoundRoute) -> Result<(), ProblemDetails> {
    let Some(connection) = HttpConnection::of_request(request) else { return Ok(()) };
    let role =
        if route.needs_service { CertificateRole::Application } else { CertificateRole::Operator };
    Ok(connection.admit_as(role)?)
}

impl RequestGuard {
    async fn serve(self: Arc<Self>, route: Arc<BoundRoute>, request: Request) -> Response {
        let started = Instant::now();
        // The guard makes a shutdown wait until this request is done.
        let _call = self.shutdown.hold();
        let answer = self.answer(&route, request).await;
        metrics::histogram!("switchboard_store_http_api_seconds", "route" => route.path)
            .record(started.elapsed());
        let mut response = match answer {
            Ok(json) => Json(json).into_response(),
            Err(problem) => {
                problem.count(route.path);
                problem.into_response()
            }
        };
        if route.needs_service && self.health.explain_outage().is_some() {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn answer(&self, route: &BoundRoute, request: Request) -> ApiResult {
        let (head, body) = request.into_parts();
        let (path, caller) = match head.uri.path().strip_prefix(LOCAL_PREFIX) {
            Some(path) => (path, self.local_access.admit(&head.headers, route.scope)),
            None => (head.uri.path(), self.authenticate(&head.headers, route.scope)),
        };
        let caller = caller.and_then(|caller| admit_connection(&head, route).map(|()| caller));
        let caller = caller.and_then(|caller| {
            let permit = self.permits.try_acquire().map_err(|_| ProblemDetails::overloaded())?;
            Ok((caller, permit))
        });
        let bytes_max = match (&caller, route.scope) {
            (Err(_), _) => 0,
            (_, Scope::Values) => limits::API_VALUE_REQUEST_BYTES_MAX,
            _ => limits::API_REQUEST_BYTES_MAX,
        };
        let body = timeout(limits::API_BODY_TIMEOUT, read_body(body, bytes_max)).await;
        let (caller, _permit) = caller?;
        let body = body.unwrap_or_else(|_| Err(ProblemDetails::slow_body()))?;
        tracing::debug!(route = route.path, key = caller.key_id(), "request of a back end");
        let request = ApiRequest::new(caller, path, head.uri.query(), body);
        // A `GET` may have a query that defeats caches. The routes for values check their own.
        if route.method != Method::GET && !route.path.starts_with("/v1/values") {
            request.parameters([])?;
        }
        request.refuse_unused_body(&route.method)?;
        if let Some(reason) = self.health.explain_outage().filter(|_| route.needs_service) {
            return Err(out_of_service(&reason, Some(RETRY_AFTER)).into());
        }
        tokio::select! {
            biased;
            answer = timeout(limits::API_ANSWER_TIMEOUT, (route.answer)(request)) => {
                answer.unwrap_or_else(|_| Err(ProblemDetails::timeout()))
            }
            reason = self.health.wait_for_outage(), if route.needs_service => {
                Err(out_of_service(&reason, None).into())
            }
        }
    }

    /// Checks the request's API key.
    fn authenticate(
        &self,
        headers: &axum::http::HeaderMap,
        scope: Scope,
    ) -> Result<ApiCaller, ProblemDetails> {
        let value = headers.get(header::AUTHORIZATION).ok_or_else(ProblemDetails::missing_key)?;
        let credentials = value.to_str().ok().and_then(|value| value.split_once(' '));
        let key = credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let key = key.map_or("", |(_, key)| key.trim());
        match check_api_key(&self.replicas, key) {
            Some(key) if key.allows(scope) => Ok(ApiCaller::Key(key)),
            Some(_) => Err(ProblemDetails::missing_scope(scope.name())),
            None if may_lack_api_key(&self.replicas, key) => Err(ProblemDetails::unchecked_key()),
            None => Err(self.wrong_keys.count()),
        }
    }
}

/// Reads a body to its end, even if it is too large, because a client that is still sending might
/// not see the answer.
async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, ProblemDetails> {
    let mut chunks = body.into_data_stream();
    let mut bytes = BytesMut::new();
    let mut is_too_large = false;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| ProblemDetails::incomplete_body())?;
        is_too_large |= bytes.len() + chunk.len() > bytes_max;
        if !is_too_large {
            bytes.extend_from_slice(&chunk);
        }
    }
    if is_too_large {
        Err(ProblemDetails::request_too_large(bytes_max))
    } else {
        Ok(bytes.freeze())
    }
}
