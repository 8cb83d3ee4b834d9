//! The HTTP request that opens a WebSocket. A request that is refused gets a status and a reason.
//! If the gateway only closed the connection, proxies and browsers would report a broken network.

use switchboard_process::url::is_loopback;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, timeout_at},
};
use tokio_tungstenite::{
    accept_hdr_async,
    tungstenite::{
        Error as WebSocketError,
        error::ProtocolError,
        handshake::server::{ErrorResponse, Request, Response, write_response},
        http::{HeaderMap, HeaderValue, StatusCode, Uri, header},
    },
};

use crate::config::GatewayConfig;

/// The WebSocket subprotocol of the device protocol.
pub(super) const SUBPROTOCOL: &str = "switchboard.v1";

/// Answers the HTTP upgrade request at the start of `stream`, which has to arrive by `deadline`.
/// Passes its headers to `on_headers`. Returns the status if the request was refused.
pub(crate) async fn upgrade<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    deadline: Instant,
    config: &GatewayConfig,
    on_headers: impl FnOnce(&HeaderMap) + Unpin,
) -> Result<(), StatusCode> {
    #[allow(clippy::result_large_err)]
    let answer = |request: &Request, mut response: Response| -> Result<Response, ErrorResponse> {
        on_headers(request.headers());
        check_headers(request.headers(), config)?;
        let subprotocol = HeaderValue::from_static(SUBPROTOCOL);
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, subprotocol);
        Ok(response)
    };
    let refusal = match timeout_at(deadline, accept_hdr_async(&mut *stream, answer)).await {
        Ok(Ok(_)) => return Ok(()),
        // The handshake has already sent this response.
        Ok(Err(WebSocketError::Http(refusal))) => return Err(refusal.status()),
        Ok(Err(error)) => refusal_from_error(&error),
        Err(_) => build_refusal(StatusCode::REQUEST_TIMEOUT, "the request is incomplete"),
    };
    let mut bytes = Vec::new();
    if write_response(&mut bytes, &refusal).is_ok() {
        bytes.extend(refusal.body().iter().flat_map(|body| body.bytes()));
        // The client may be gone.
        let _ = stream.write_all(&bytes).await;
    }
    Err(refusal.status())
}

#[allow(clippy::result_large_err)]
fn check_headers(headers: &HeaderMap, config: &GatewayConfig) -> Result<(), ErrorResponse> {
    // Only browsers send an origin. Scripts of a page cannot change it.
    if let Some(origin) = headers.get(header::ORIGIN)
        && !is_allowed_origin(origin, config)
    {
        let reason = "pages of this origin may not connect: see `allowed_origins` of the gateway";
        return Err(build_refusal(StatusCode::FORBIDDEN, reason));
    }
    let is_offered = headers
        .get_all(header::SEC_WEBSOCKET_PROTOCOL)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|name| name.trim() == SUBPROTOCOL);
    if !is_offered {
        let reason = "WebSocket subprotocol missing: offer switchboard.v1";
        return Err(build_refusal(StatusCode::BAD_REQUEST, reason));
    }
    Ok(())
}

fn is_allowed_origin(origin: &HeaderValue, config: &GatewayConfig) -> bool {
    let origin = origin.as_bytes();
    if config.allowed_origins.iter().any(|it| it.as_bytes().eq_ignore_ascii_case(origin)) {
        return true;
    }
    if config.expects_local_pages {
        is_local_origin(origin)
    } else {
        config.allowed_origins.is_empty()
    }
}

/// No name is resolved, because the owner of any name can point it to loopback. The origin `null`
/// is not local, because any page can give it to a frame.
fn is_local_origin(origin: &[u8]) -> bool {
    let Ok(uri) = Uri::try_from(origin) else { return false };
    // Browsers keep the names below `localhost` on loopback (RFC 6761, section 6.3).
    is_loopback(&uri) || uri.host().is_some_and(|host| host.ends_with(".localhost"))
}

fn refusal_from_error(error: &WebSocketError) -> ErrorResponse {
    let WebSocketError::Protocol(error) = error else {
        let reason = "the request is invalid or too large";
        return build_refusal(StatusCode::BAD_REQUEST, reason);
    };
    let (status, reason) = match error {
        ProtocolError::WrongHttpMethod => {
            (StatusCode::METHOD_NOT_ALLOWED, "this address serves WebSocket only: use GET")
        }
        ProtocolError::WrongHttpVersion => (
            StatusCode::UPGRADE_REQUIRED,
            "WebSocket needs HTTP/1.1; for nginx, set `proxy_http_version 1.1`",
        ),
        ProtocolError::MissingConnectionUpgradeHeader
        | ProtocolError::MissingUpgradeWebSocketHeader => (
            StatusCode::UPGRADE_REQUIRED,
            "this address serves WebSocket only: send `Connection: Upgrade` and `Upgrade: \
             websocket`, and let proxies pass both on",
        ),
        ProtocolError::MissingSecWebSocketVersionHeader => {
            (StatusCode::UPGRADE_REQUIRED, "unsupported version of WebSocket: use 13")
        }
        ProtocolError::MissingSecWebSocketKey | ProtocolError::InvalidSecWebSocketKey => {
            (StatusCode::BAD_REQUEST, "`Sec-WebSocket-Key` must be 16 bytes in base64")
        }
        ProtocolError::JunkAfterRequest => {
            (StatusCode::BAD_REQUEST, "data after the request: wait for the response first")
        }
        _ => (StatusCode::BAD_REQUEST, "the request is not valid HTTP"),
    };
    build_refusal(status, reason)
}

fn build_refusal(status: StatusCode, reason: &str) -> ErrorResponse {
    let body = format!("{reason}\n");
    let length = HeaderValue::from(body.len());
    let mut refusal = ErrorResponse::new(Some(body));
    *refusal.status_mut() = status;
    let headers = refusal.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    headers.insert(header::CONTENT_LENGTH, length);
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    // These two statuses require further headers (RFC 9110, sections 15.5.6 and 15.5.22).
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(header::ALLOW, HeaderValue::from_static("GET"));
    } else if status == StatusCode::UPGRADE_REQUIRED {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade, close"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    }
    refusal
}
