//! The HTTP server of a process: `/healthz` (liveness), `/readyz` (readiness) and `/metrics`.

mod bounded_listener;

use std::net::SocketAddr;

pub use axum::Router;
use axum::{
    BoxError,
    body::Body,
    extract::Request,
    http::{StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use futures::future::BoxFuture;
use hyper::{client::conn::http1, upgrade};
use hyper_util::rt::TokioIo;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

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

/// Passes the request for a WebSocket on to `server`, and then copies the bytes in both directions.
///
/// The future is boxed, so that its code is compiled in this crate, which is optimized.
///
/// # Errors
/// When `server` does not answer.
pub fn relay_websocket(
    server: SocketAddr,
    mut request: Request,
) -> BoxFuture<'static, Result<Response, BoxError>> {
    Box::pin(async move {
        // If `server` is the address of all interfaces, this connects to the local machine.
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection.with_upgrades());
        let client = upgrade::on(&mut request);
        *request.uri_mut() = Uri::from_static("/");
        let mut response = sender.send_request(request.map(|_| Body::empty())).await?;
        let server = upgrade::on(&mut response);
        tokio::spawn(async move {
            if let (Ok(client), Ok(server)) = tokio::join!(client, server) {
                // Either side notices by itself that the connection has failed.
                let _ =
                    copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
            }
        });
        Ok(response.map(Body::new))
    })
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
