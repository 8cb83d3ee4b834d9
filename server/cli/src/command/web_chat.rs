//! Serves the web chat's static files and its WebSocket.
//!
//! The socket of a WebSocket is handed to the gateway. A relay would take three open files for each
//! device, and would hide the device's address.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, OnceLock};

use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::KeyPair;
use serde_json::{Value, json};
use switchboard_gateway::{GatewayServer, WebSocketPort};
use switchboard_output::{CommandError, ErrorContext};
use switchboard_transport::read_pem_file;

use super::server::address_of;

macro_rules! files {
    ($($prefix:literal = $folder:literal [$($name:literal,)*])*) => {
        /// The files below `/chat/`: path and contents.
        static FILES: &[(&str, &[u8])] = &[$($((
            concat!($prefix, $name),
            include_bytes!(concat!("../../../../client/web/", $folder, $name)),
        ),)*)*];
    };
}

files! {
    "" = "chat/" [
        "index.html",
        "icon.png",
        "icon.svg",
        "manifest.json",
        "styles/base.css",
        "styles/layout.css",
        "styles/messages.css",
        "account/devices.js",
        "account/recovery.js",
        "account/settings.js",
        "attention.js",
        "chat.js",
        "composer/attached_files.js",
        "composer/composer.js",
        "composer/voice_recorder.js",
        "conversation/blocking.js",
        "conversation/bubble.js",
        "conversation/emoji_picker.js",
        "conversation/forwarding.js",
        "conversation/header.js",
        "conversation/log.js",
        "conversation/log_page.js",
        "conversation/menu.js",
        "conversation/messages.js",
        "conversation/options.js",
        "conversation/safety_number.js",
        "conversation/similar_name.js",
        "conversation/unread_messages.js",
        "conversation_list.js",
        "files/attachment_view.js",
        "files/file_cache.js",
        "files/media.js",
        "files/uploads.js",
        "format.js",
        "installation.js",
        "navigation.js",
        "notices.js",
        "notifications.js",
        "offline_worker.js",
        "page.js",
        "qr_code.js",
        "service_worker.js",
        "session.js",
    ]
    "client/" = "dist/" [
        "browser/indexed_database.js",
        "browser/shared_device.js",
        "browser/vite.js",
        "connection.js",
        "database.js",
        "device.js",
        "errors.js",
        "exports.js",
        "file_queue.js",
        "file_rows.js",
        "files.js",
        "index.js",
        "listeners.js",
        "messenger.js",
        "qr_code.js",
        "switchboard_web.js",
        "watched_users.js",
        "switchboard_web_bg.wasm",
    ]
}

/// Changes with any file. The page then renews its copy for offline use.
static PAGE_VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    FILES.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
});

/// The running servers that the web chat's routes depend on.
pub(super) struct Servers {
    /// The address of the gateway's WebSocket listener.
    websocket: SocketAddr,
    websocket_port: WebSocketPort,
    /// The public VAPID key, with which browsers subscribe to Web Push.
    push_key: Option<String>,
}

impl Servers {
    /// `None` if the gateway has no WebSocket listener.
    pub(super) fn new(gateway: &GatewayServer, push_key: Option<String>) -> Option<Self> {
        let websocket = address_of(&gateway.addresses(), "gateway-ws")?;
        Some(Self { websocket, websocket_port: gateway.websocket_port()?, push_key })
    }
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
        .route("/chat/{*path}", get(async |Path(path): Path<String>| serve_file(&path)))
        .with_state(servers.clone())
}

/// Returns the value that browsers pass to `subscribe` as `applicationServerKey`.
pub(super) fn read_vapid_public_key(path: &std::path::Path) -> Result<String, CommandError> {
    let pem = read_pem_file(path).context("cannot read `push.vapid_key_file`")?;
    let key = KeyPair::from_pem(&pem).context("invalid key in `push.vapid_key_file`")?;
    Ok(URL_SAFE_NO_PAD.encode(key.public_key_raw()))
}

async fn serve_page(State(servers): State<RunningServers>) -> Response {
    if servers.get().is_some() { serve_file("index.html") } else { starting_response() }
}

/// Hands the connection of a WebSocket over to the gateway. The page then needs only its own
/// address, also behind a proxy or in a container.
async fn serve_websocket(State(servers): State<RunningServers>, request: Request) -> Response {
    let Some(servers) = servers.get() else { return starting_response() };
    let (request, _) = request.into_parts();
    match servers.websocket_port.adopt(&request).await {
        // This response is not sent, because the gateway has the socket.
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => {
            let reason = format!("the gateway does not answer: {error}\n");
            (StatusCode::BAD_GATEWAY, reason).into_response()
        }
    }
}

fn starting_response() -> Response {
    let refresh = [(header::REFRESH, "1")];
    (StatusCode::SERVICE_UNAVAILABLE, refresh, "Switchboard is starting.\n").into_response()
}

async fn serve_config(State(servers): State<RunningServers>, headers: HeaderMap) -> Json<Value> {
    let gateways: Vec<String> = gateway_url(&servers, &headers).into_iter().collect();
    let push_key = servers.get().and_then(|servers| servers.push_key.as_ref());
    Json(
        json!({ "gateways": gateways, "push_key": push_key, "page_version": PAGE_VERSION.as_str() }),
    )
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

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("css") => "text/css",
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript",
        Some("json") => "application/json",
        Some("png") => "image/png",
        Some("svg") => "image/svg+xml",
        Some("wasm") => "application/wasm",
        _ => "application/octet-stream",
    }
}

fn serve_file(path: &str) -> Response {
    let Some((_, contents)) = FILES.iter().find(|(known, ..)| *known == path) else {
        return (StatusCode::NOT_FOUND, "no such file\n").into_response();
    };
    // Caching is disabled, so that a browser does not mix files from different releases.
    let headers = [(header::CONTENT_TYPE, content_type(path)), (header::CACHE_CONTROL, "no-store")];
    // WebAssembly needs `wasm-unsafe-eval`, which does not permit JavaScript's `eval`.
    let policy = "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; style-src 'self'; \
         img-src 'self' blob:; media-src blob:; manifest-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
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
