//! Tests what all server processes share, over real files and connections.

#[path = "../../../../benches/src/rows/misbehaving_clients/bad_requests.rs"]
mod bad_requests;
mod config;
mod event_loops;
mod grpc;
mod http;
mod http_client;
mod tls;
