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
mod body;
mod caller;
mod expired;
pub mod limits;
mod load;
mod messages;
mod problem;
mod reports;
mod request;
mod routes;
mod users;
mod values;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Router,
    extract::Request,
    http::{HeaderValue, Method, Version, header, request::Parts},
    response::{IntoResponse as _, Response},
    routing::{MethodFilter, on},
};
use bytes::Bytes;
use serde_json::Value;
use switchboard_messaging::Messaging;
use switchboard_node::{
    LoadMonitor, NodeExpiries, NodeHealth, NodeValues, Replicas, Scope, check_api_key,
    limits::RETRY_AFTER, may_lack_api_key, note_refused_api_key,
};
use switchboard_process::{
    Shutdown,
    budget::{BudgetShare, Charge, ClientAccount, ClientBudget, build_reply},
    grpc::out_of_service,
    http::HttpConnection,
    tls::CertificateRole,
};
use tokio::{sync::Semaphore, time::timeout};

use self::{
    body::{RequestBody, read_body},
    caller::{LOCAL_PREFIX, WrongKeyCounter},
    load::AnsweredRequest,
};

pub use self::{
    caller::{ApiCaller, LocalAccess},
    problem::ProblemDetails,
    request::{
        ApiRequest, decode_hex, insert_bytes, insert_user, required_bytes, text_or_base64,
        with_whole_numbers,
    },
    routes::{BACK_END_ROUTES, BoundRoute, Route, TAKE_ROUTE},
};

/// The OpenAPI document that describes all routes.
pub const OPENAPI: &str = include_str!("openapi.json");

/// The JSON body of a response, or why the request failed.
pub type ApiResult = Result<Value, ProblemDetails>;

/// The state from which the routes for back ends answer.
pub struct HttpApi {
    values: Arc<NodeValues>,
    expiries: Arc<NodeExpiries>,
    store: Arc<Messaging>,
    /// A permit for each take that may wait.
    waiting_takes: Semaphore,
}

impl HttpApi {
    /// `connections_max` is the limit of the port.
    pub fn new(
        values: &Arc<NodeValues>,
        expiries: &Arc<NodeExpiries>,
        store: &Arc<Messaging>,
        connections_max: usize,
    ) -> Self {
        Self {
            values: values.clone(),
            expiries: expiries.clone(),
            store: store.clone(),
            waiting_takes: Semaphore::new(connections_max / limits::WAITING_TAKES_DIVISOR),
        }
    }
}

/// Checks the caller and the size of every request, and bounds its memory and time.
struct RequestGuard {
    replicas: Arc<Replicas>,
    health: Arc<NodeHealth>,
    load: Arc<LoadMonitor>,
    shutdown: Shutdown,
    wrong_keys: WrongKeyCounter,
    local_access: LocalAccess,
    budget: Arc<ClientBudget>,
}

/// Builds the router for the paths under `/v1`, and for the console's calls without a key under
/// `/local`. It serves the routes for back ends and `further_routes`.
pub fn http_router(
    api: HttpApi,
    budget: &Arc<ClientBudget>,
    local_access: LocalAccess,
    further_routes: Vec<BoundRoute>,
) -> Router {
    let api = Arc::new(api);
    let store = &api.store;
    let guard = Arc::new(RequestGuard {
        replicas: store.replicas.clone(),
        health: store.health.clone(),
        load: store.load.clone(),
        shutdown: store.shutdown.clone(),
        wrong_keys: WrongKeyCounter::default(),
        local_access,
        budget: budget.clone(),
    });
    let openapi = async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI);
    let unknown_route = async || ProblemDetails::unknown_route();
    let mut router = Router::new()
        .route("/v1/openapi.json", on(MethodFilter::GET, openapi))
        .route("/v1/{*path}", axum::routing::any(unknown_route));
    let for_clients =
        |route: &Route<HttpApi>| BoundRoute { needs_service: true, ..route.bind(&api) };
    let take = BoundRoute { needs_service: true, is_long_poll: true, ..TAKE_ROUTE.bind(&api) };
    let routes = BACK_END_ROUTES.iter().map(for_clients).chain([take]).chain(further_routes);
    for route in routes.map(Arc::new) {
        let guard = guard.clone();
        let served = route.clone();
        let serve = move |request| guard.clone().serve(served.clone(), request);
        let method = MethodFilter::try_from(route.method.clone()).unwrap_or(MethodFilter::GET);
        // Most of these are refused, with an error that names the scope to get a key for.
        let local_path = format!("{LOCAL_PREFIX}{}", route.path);
        router = router.route(&local_path, on(method, serve.clone()));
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
            Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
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

    async fn answer(&self, route: &BoundRoute, request: Request) -> Result<Bytes, ProblemDetails> {
        let (head, body) = request.into_parts();
        let (path, caller) = match head.uri.path().strip_prefix(LOCAL_PREFIX) {
            Some(path) => (path, self.local_access.admit(&head.headers, route.path, route.scope)),
            None => (head.uri.path(), self.authenticate(&head.headers, route)),
        };
        let caller = caller.and_then(|caller| admit_connection(&head, route).map(|()| caller));
        let bytes_max = match (&caller, route.scope) {
            (Err(_), _) => 0,
            (_, Scope::Values) => limits::API_VALUE_REQUEST_BYTES_MAX,
            _ => limits::API_REQUEST_BYTES_MAX,
        };
        // Operators never wait for the budget.
        let account = route.needs_service.then(|| self.open_account(&head));
        let body = read_body(body, head.version, bytes_max, account.as_ref(), &self.shutdown).await;
        let caller = caller?;
        let RequestBody { bytes: body, room: _room } = body?;
        tracing::debug!(route = route.path, key = caller.key_id(), "request of a back end");
        let mut request = ApiRequest::new(caller, path, head.uri.query(), body);
        // In HTTP/2, the server drops the request of a client that has gone.
        if route.is_long_poll && head.version < Version::HTTP_2 {
            request.connection = HttpConnection::of_request(&head).cloned();
        }
        // A `GET` may have a query that defeats caches. The routes for values check their own.
        if route.method != Method::GET && !route.path.starts_with("/v1/values") {
            request.parameters([])?;
        }
        request.refuse_unused_body(&route.method)?;
        if route.needs_service
            && let Some(reason) = self.health.explain_outage()
        {
            return Err(out_of_service(&reason, Some(RETRY_AFTER)).into());
        }
        let began_at = Instant::now();
        if route.needs_service {
            self.health.hold_during_rise(limits::API_HOLD_MAX).await?;
            self.replicas.check_serving()?;
        }
        let answer = answer_within_budget(route, request, account);
        let wait_max = if route.is_long_poll { limits::API_WAIT_MAX } else { Duration::ZERO };
        let answer = tokio::select! {
            biased;
            answer = timeout(limits::API_ANSWER_TIMEOUT + wait_max, answer) => {
                answer.unwrap_or_else(|_| Err(ProblemDetails::timeout()))
            }
            reason = self.health.wait_for_outage(), if route.needs_service => {
                Err(out_of_service(&reason, None).into())
            }
        };
        if route.needs_service {
            // The waits of workers would push the real slow calls out of their list.
            let duration = if route.is_long_poll { Duration::ZERO } else { began_at.elapsed() };
            let request = AnsweredRequest { route, head: &head, path, caller };
            request.record(&self.load, &self.replicas, duration);
        }
        // The key may have been revoked during the wait. The notices come again after their lease.
        if route.is_long_poll && answer.is_ok() {
            self.authenticate(&head.headers, route)?;
        }
        answer
    }

    fn open_account(&self, request: &Parts) -> Arc<ClientAccount> {
        match HttpConnection::of_request(request) {
            Some(connection) => connection.account(&self.budget).clone(),
            None => ClientAccount::open_lasting(&self.budget),
        }
    }

    /// Checks the request's API key.
    fn authenticate(
        &self,
        headers: &axum::http::HeaderMap,
        route: &BoundRoute,
    ) -> Result<ApiCaller, ProblemDetails> {
        let value = headers.get(header::AUTHORIZATION).ok_or_else(ProblemDetails::missing_key)?;
        let credentials = value.to_str().ok().and_then(|value| value.split_once(' '));
        let key = credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let key = key.map_or("", |(_, key)| key.trim());
        match check_api_key(&self.replicas, key) {
            Some(key) if route.admits(&key) => Ok(ApiCaller::Key(key)),
            Some(_) => Err(ProblemDetails::missing_scope(route.scope.name())),
            None if may_lack_api_key(&self.replicas, key) => Err(ProblemDetails::unchecked_key()),
            None => {
                note_refused_api_key(&self.replicas);
                Err(self.wrong_keys.count())
            }
        }
    }
}

/// Returns the JSON of the answer. The answer to a `GET` needs room in the budget until it is sent.
async fn answer_within_budget(
    route: &BoundRoute,
    request: ApiRequest,
    account: Option<Arc<ClientAccount>>,
) -> Result<Bytes, ProblemDetails> {
    let account = match account {
        Some(account) if route.method == Method::GET => account,
        // A take cannot run again, because its notices are leased. So its answer is only counted.
        Some(account) if route.is_long_poll => {
            let json = (route.answer)(request).await?;
            return Ok(Charge::new(&account, json.len()).attach_to(json));
        }
        _ => return (route.answer)(request).await.map(Bytes::from),
    };
    let read = || (route.answer)(request.clone());
    let measure = |json: &Result<Vec<u8>, _>| json.as_ref().map_or(0, Vec::len);
    let share = BudgetShare::Replies;
    let (json, charge) =
        build_reply(&account, share, limits::BUDGET_WAIT_MAX, read, measure).await?;
    Ok(charge.attach_to(json?))
}
