//! Serves the web chat's static files, its WebSocket, and the device list of a user.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};
use switchboard_api::v1;
use switchboard_core::SignedDeviceList;
use switchboard_sdk::Client;

use super::websocket_relay::relay;

macro_rules! files {
    ($($path:literal: $kind:literal = $source:literal,)*) => {
        /// The files below `/chat/`: path, content type, contents.
        const FILES: &[(&str, &str, &[u8])] =
            &[$(($path, $kind, include_bytes!(concat!("../../../../../client/web/", $source)))),*];
    };
}

files! {
    "": "text/html; charset=utf-8" = "chat/index.html",
    "chat.css": "text/css" = "chat/chat.css",
    "icon.svg": "image/svg+xml" = "chat/icon.svg",
    "activity.js": "text/javascript" = "chat/activity.js",
    "blocking.js": "text/javascript" = "chat/blocking.js",
    "chat.js": "text/javascript" = "chat/chat.js",
    "conversation_list.js": "text/javascript" = "chat/conversation_list.js",
    "devices.js": "text/javascript" = "chat/devices.js",
    "log.js": "text/javascript" = "chat/log.js",
    "notifications.js": "text/javascript" = "chat/notifications.js",
    "page.js": "text/javascript" = "chat/page.js",
    "service_worker.js": "text/javascript" = "chat/service_worker.js",
    "client/browser/indexed_database.js": "text/javascript" = "dist/browser/indexed_database.js",
    "client/browser/shared_device.js": "text/javascript" = "dist/browser/shared_device.js",
    "client/browser/vite.js": "text/javascript" = "dist/browser/vite.js",
    "client/connection.js": "text/javascript" = "dist/connection.js",
    "client/database.js": "text/javascript" = "dist/database.js",
    "client/device.js": "text/javascript" = "dist/device.js",
    "client/errors.js": "text/javascript" = "dist/errors.js",
    "client/exports.js": "text/javascript" = "dist/exports.js",
    "client/index.js": "text/javascript" = "dist/index.js",
    "client/listeners.js": "text/javascript" = "dist/listeners.js",
    "client/messenger.js": "text/javascript" = "dist/messenger.js",
    "client/qr_code.js": "text/javascript" = "dist/qr_code.js",
    "client/switchboard_web.js": "text/javascript" = "dist/switchboard_web.js",
    "client/watched_users.js": "text/javascript" = "dist/watched_users.js",
    "client/switchboard_web_bg.wasm": "application/wasm" = "dist/switchboard_web_bg.wasm",
}

/// The running servers that the web chat's routes depend on.
pub(super) struct Servers {
    /// The address of the gateway's WebSocket listener.
    pub(super) websocket: SocketAddr,
    pub(super) store: Client,
    /// The public VAPID key, with which browsers subscribe to Web Push.
    pub(super) push_key: String,
}

/// Empty until the servers have started.
pub(super) type RunningServers = Arc<OnceLock<Servers>>;

/// The routes of the web chat. All links are relative, so that a proxy can add a path.
pub(super) fn router(servers: &RunningServers) -> Router {
    Router::new()
        .route("/chat", get(async || Redirect::permanent("chat/")))
        .route("/chat/", get(serve_page))
        .route("/chat/config.json", get(serve_config))
        .route("/chat/gateway", get(serve_websocket))
        .route("/chat/devices/{user}", get(serve_devices))
        .route("/chat/{*path}", get(async |Path(path): Path<String>| serve_file(&path)))
        .with_state(servers.clone())
}

async fn serve_page(State(servers): State<RunningServers>) -> Response {
    if servers.get().is_some() { serve_file("") } else { starting_response() }
}

async fn serve_websocket(State(servers): State<RunningServers>, request: Request) -> Response {
    match servers.get() {
        Some(servers) => relay(servers.websocket, request).await,
        None => starting_response(),
    }
}

fn starting_response() -> Response {
    let refresh = [(header::REFRESH, "1")];
    (StatusCode::SERVICE_UNAVAILABLE, refresh, "Switchboard is starting.\n").into_response()
}

async fn serve_config(State(servers): State<RunningServers>, headers: HeaderMap) -> Json<Value> {
    let gateways: Vec<String> = gateway_url(&servers, &headers).into_iter().collect();
    let push_key = servers.get().map(|servers| &servers.push_key);
    Json(json!({ "gateways": gateways, "push_key": push_key }))
}

async fn serve_devices(
    State(servers): State<RunningServers>,
    Path(user): Path<String>,
) -> Response {
    match fetch_device_numbers(&servers, user).await {
        Some(devices) => Json(json!({ "devices": devices })).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "the store does not answer\n").into_response(),
    }
}

/// Returns the device numbers in the user's signed device list, for pages of release 0.2, which pick
/// their own number. Returns `None` if the store does not answer.
async fn fetch_device_numbers(servers: &RunningServers, user: String) -> Option<Vec<u16>> {
    let request = v1::DevicesRequest { user: user.clone().into() };
    let list = servers.get()?.store.devices(request).await.ok()?.device_list;
    let signed = list.map(|list| SignedDeviceList::from_bytes(list.signed.to_vec()));
    let verified = signed.and_then(|signed| signed.verify(user.as_bytes(), None).ok());
    let devices = verified.map_or_else(Vec::new, |(list, _)| list.devices);
    Some(devices.iter().map(|device| device.device).collect())
}

/// The URL of the gateway's own port, for the program that has sent `headers`. `None` until all
/// servers have started.
fn gateway_url(servers: &RunningServers, headers: &HeaderMap) -> Option<String> {
    let address = servers.get()?.websocket;
    if !address.ip().is_unspecified() {
        return Some(format!("ws://{address}"));
    }
    // The gateway listens on all interfaces, so the host in the browser's `Host` header reaches it
    // too.
    url_on_host(headers.get(header::HOST)?.to_str().ok()?, address.port())
}

/// Builds a WebSocket URL from the host name in a `Host` header and the given port.
fn url_on_host(host: &str, port: u16) -> Option<String> {
    let host = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let is_valid =
        host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte));
    is_valid.then(|| format!("ws://{host}:{port}"))
}

fn serve_file(path: &str) -> Response {
    let Some((_, kind, contents)) = FILES.iter().find(|(known, ..)| *known == path) else {
        return (StatusCode::NOT_FOUND, "no such file\n").into_response();
    };
    // Caching is disabled, so that a browser does not mix files from different releases.
    let headers = [(header::CONTENT_TYPE, *kind), (header::CACHE_CONTROL, "no-store")];
    // WebAssembly needs `wasm-unsafe-eval`, which does not permit JavaScript's `eval`.
    let policy = "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
    (headers, [(header::CONTENT_SECURITY_POLICY, policy)], *contents).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_is_named_on_every_kind_of_host() {
        for (host, url) in [("example.org:1", "ws://example.org:2"), ("[::1]", "ws://[::1]:2")] {
            assert_eq!(url_on_host(host, 2).as_deref(), Some(url));
        }
        assert_eq!(url_on_host("host; script-src *", 2), None);
    }
}
