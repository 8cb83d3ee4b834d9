//! The chat process: stores the messages and receipts that gateways send, and pushes them to the
//! gateways of the recipients.
//!
//! ```text
//! gateway ══ Route ══▶ routing/ ── enqueue ──▶ store
//!                         │ results: the devices that have the message, and their sessions
//!                         ├──▶ delivery/ ══ Deliver ══▶ gateways of the connected devices
//!                         └──▶ notifier/ ── HTTP ─────▶ webhooks, push services: all other devices
//! ```
//!
//! The process has no durable state. If the process ends, gateways send their unanswered requests
//! again. If a message was stored but not pushed, the gateway of the recipient finds it in the
//! mailbox.
//!
//! Invariants:
//! - A message or receipt is answered OK or DUPLICATE only after the store has made it durable.
//! - For each pair of sender and recipient, at most one batch is in flight to the store. This keeps
//!   messages in order.
//! - Every queue has a named bound, beside its use or in `limits.rs`.
//! - A slow gateway does not delay requests to the store.

#![forbid(unsafe_code)]

mod config;
mod delivery;
mod limits;
mod notifier;
mod routing;
mod server;

pub use config::{ApnsConfig, ChatConfig, EventsConfig, FcmConfig, PushConfig};
pub use notifier::{
    NotifierStartError, PushKeyError, REPLAY_WINDOW_S, SecretsError, VapidKeyError, WakeUpTrial,
    try_wake_up,
};
pub use routing::PERMISSIONS;
pub use server::{ChatServer, ChatStartError, start, start_in};
