//! The HTTP server of a process: `/healthz` (liveness), `/readyz` (readiness) and `/metrics`.

mod bounded_listener;

use std::net::SocketAddr;

pub use axum::Router;
use axum::{
    http::{StatusCode, header},
    response::IntoResponse,
    routing::get,
};
use tokio::net::TcpListener;

use self::bounded_listener::BoundedListener;
use crate::{Readiness, Shutdown, limits, metrics};

/// Serves `/healthz`, `/readyz`, `/metrics` and `routes` in a background task, which ends with
/// `shutdown`. Returns the bound address.
///
/// # Errors
/// When the address of the listener cannot be read.
pub fn serve(
    listener: TcpListener,
    readiness: &Readiness,
    routes: Router,
    shutdown: &Shutdown,
) -> std::io::Result<SocketAddr> {
    let address = listener.local_addr()?;
    metrics::recorder();
    let router = build_router(readiness.clone()).merge(routes);
    let server = axum::serve(BoundedListener::new(listener, readiness), router)
        .with_graceful_shutdown(shutdown.token().cancelled_owned());
    shutdown.spawn(async move {
        if let Err(error) = server.await {
            tracing::error!(%error, "HTTP server failed");
        }
    });
    shutdown.spawn_until_triggered(maintain_metrics());
    Ok(address)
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
