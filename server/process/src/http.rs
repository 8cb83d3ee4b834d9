//! The HTTP server of a process: `/healthz` (liveness), `/readyz` (readiness) and `/metrics`.

mod bounded_listener;
mod connection;

use std::{net::SocketAddr, pin::pin};

pub use axum::{Router, http::request::Parts as RequestHead};
use axum::{
    extract::{ConnectInfo, Request},
    http::{HeaderValue, StatusCode, header},
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::get,
};
use hyper::{
    body::Incoming,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use tokio_util::sync::CancellationToken;

use self::bounded_listener::{BoundedListener, IdleTimeoutStream};
pub use self::connection::{DetachedConnection, HttpConnection};
use crate::{Readiness, Shutdown, connections::LimitedListener, limits, metrics};

/// Serves `/healthz`, `/readyz`, `/metrics` and `routes` in a background task, which ends with
/// `shutdown`. Returns the bound address.
///
/// While the port is full, a new connection is closed after one request. A route for clients refuses
/// that request with [`HttpConnection::admit_as`].
///
/// # Errors
/// When the address of the listener cannot be read.
pub fn serve(
    listener: LimitedListener,
    readiness: &Readiness,
    routes: Router,
    shutdown: &Shutdown,
) -> std::io::Result<SocketAddr> {
    let address = listener.local_addr()?;
    metrics::recorder();
    let router = build_router(readiness.clone()).merge(routes).layer(from_fn(track_request));
    let listener = BoundedListener::new(listener, readiness);
    let tasks = shutdown.background();
    let state = (listener, router, shutdown.clone());
    tasks.start_borrowing("http_listener", state, |(listener, router, shutdown)| {
        Box::pin(accept_connections(listener, router, shutdown))
    });
    tasks.start("metrics_upkeep", (), |()| maintain_metrics());
    Ok(address)
}

async fn accept_connections(listener: &mut BoundedListener, router: &Router, shutdown: &Shutdown) {
    let stop = shutdown.token();
    while let Some(stream) = stop.run_until_cancelled(listener.accept()).await {
        shutdown.spawn(serve_connection(stream, router.clone(), stop.clone()));
    }
}

/// The server of axum would drop the request of a client that has closed its sending side.
async fn serve_connection(stream: IdleTimeoutStream, router: Router, stop: CancellationToken) {
    let connection = stream.connection().clone();
    let info = ConnectInfo(connection.clone());
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(info.clone());
        router.call(request)
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().half_close(true);
    builder.http2().max_pending_accept_reset_streams(limits::HTTP_CANCELLED_REQUESTS_MAX);
    let mut serving = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let serve_until_stopped = async {
        if stop.run_until_cancelled(serving.as_mut()).await.is_none() {
            serving.as_mut().graceful_shutdown();
            // An error concerns only this client.
            drop(serving.await);
        }
    };
    // A request that waits for memory does not use its socket, so it would not notice the end.
    connection.closed().run_until_cancelled(serve_until_stopped).await;
}

async fn track_request(
    ConnectInfo(connection): ConnectInfo<HttpConnection>,
    request: Request,
    next: Next,
) -> Response {
    let _in_progress = connection.begin_request();
    let mut response = next.run(request).await;
    if connection.came_to_full_port() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

async fn maintain_metrics() {
    let mut interval = tokio::time::interval(limits::METRICS_UPKEEP_INTERVAL);
    loop {
        interval.tick().await;
        metrics::recorder().run_upkeep();
    }
}

fn build_router(readiness: Readiness) -> Router {
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(async move || readiness_response(&readiness)))
        .route(
            "/metrics",
            get(async || {
                let content_type = "text/plain; version=0.0.4; charset=utf-8";
                ([(header::CONTENT_TYPE, content_type)], metrics::render()).into_response()
            }),
        )
}

fn readiness_response(readiness: &Readiness) -> (StatusCode, &'static str) {
    if readiness.is_ready() {
        (StatusCode::OK, "ready\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready\n")
    }
}
