//! The gateway process: devices connect to it, receive their messages and send new ones.
//!
//! | module | what happens there |
//! |---|---|
//! | `transport` | bytes become frames: TCP, TLS, WebSocket, QUIC |
//! | `login` | a device logs in: limits, Hello, token, claim of the session |
//! | `tokens` | checks login tokens, and mints them |
//! | `connection_task` | the task of one connection: its I/O |
//! | `connection` | the protocol with a device: delivery, acknowledgements, receipts, sends |
//! | `user_limits` | the budgets and rates of each user |
//! | `files` | attachments and backups, in a directory or in S3 |
//! | `route` | sends and receipts travel to chats |
//! | `reachability` | finds out whether gateway and chats reach each other |
//! | `cell_health` | finds out which other cells are cut off |
//! | `sessions` | claims, releases, lease, pushes, reconciliation, drain |
//!
//! A gateway has no state that must survive a crash. Messages are still in the mailboxes at the
//! store, and devices repeat the sends that were not accepted.
//!
//! Invariants:
//! - Only the newest session of a device gets messages.
//! - The messages of a mailbox are written in the order of their seq.
//! - A message is acknowledged at the store only after its receipt is durable, or has been
//!   acknowledged by the sender's device.
//! - Every queue has a named bound, beside its use or in `limits.rs`.

#![forbid(unsafe_code)]

mod ack_schedule;
mod cell_health;
mod clock;
mod config;
mod connection;
mod connection_task;
mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod gateway;
mod limits;
mod login;
mod metrics;
#[cfg(test)]
mod model_check;
mod rate_limiter;
mod reachability;
mod route;
mod seeded_backoff;
mod server;
mod sessions;
mod start_error;
mod tokens;
mod transport;
mod user_limits;

pub use config::{AttachmentsConfig, BudgetsConfig, GatewayConfig};
pub use login::WebSocketPort;
pub use server::{
    GatewayServer, require_login_check, start, start_in, start_with, start_with_pages,
};
pub use sessions::{
    delivery_service::PERMISSIONS as DELIVERY_PERMISSIONS,
    drain_service::PERMISSIONS as DRAIN_PERMISSIONS,
};
pub use start_error::GatewayStartError;
pub use tokens::{
    LoginKeyError, LoginKeyFault, MintError, SigningKey, TokenCheckerError, TokenError,
    TokenRequest, TokenVerifier,
};
