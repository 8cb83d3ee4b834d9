//! Tests what all server processes share, over real files and connections.

mod bad_requests;
mod config;
mod event_loops;
mod grpc;
mod http;
mod http2;
mod http_client;
mod tls;

use switchboard_process::connections::{LimitedListener, PortRule, ServerPorts};

/// Binds a free port on loopback.
fn listen(rule: PortRule) -> LimitedListener {
    let listener = switchboard_process::bind("listen", ([127, 0, 0, 1], 0).into()).unwrap();
    ServerPorts::default().limit(listener, rule)
}
