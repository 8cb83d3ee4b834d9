//! The HTTP server of a process: `/healthz` (liveness), `/readyz` (readiness) and `/metrics`.

mod bounded_listener;
mod connection;

use std::net::SocketAddr;

pub use axum::{Router, http::request::Parts as RequestHead};
use axum::{
    extract::{ConnectInfo, Request},
    http::{HeaderValue, StatusCode, header},
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::get,
};

use self::bounded_listener::BoundedListener;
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
    let service = router.into_make_service_with_connect_info::<HttpConnection>();
    let server = axum::serve(BoundedListener::new(listener, readiness), service)
        .with_graceful_shutdown(shutdown.token().cancelled_owned());
    shutdown.spawn(async move {
        if let Err(error) = server.await {
            tracing::error!(%error, "HTTP server failed");
        }
    });
    shutdown.spawn_until_triggered(maintain_metrics());
    Ok(address)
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
