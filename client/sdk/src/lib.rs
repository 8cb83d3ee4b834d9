//! The Rust SDK of Switchboard: a client of a cluster, for applications, gateways and tools.
//!
//! | to | start at |
//! |---|---|
//! | connect to a cluster | [`Client`], [`ClientOptions`], [`Credentials`] |
//! | read and write values | [`Client::values`], [`AsyncValues`] |
//! | connect devices, and queue messages for them | [`Client::directory`], [`Directory`] |
//! | make a call of the gRPC protocol, or operate the cluster | the other methods of [`Client`] |
//! | handle a failure | [`ValueError`], [`DirectoryError`], [`Error`] |
//!
//! ```no_run
//! use std::time::Duration;
//! use switchboard_sdk::{Client, ClientOptions};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(&["127.0.0.1:7400".to_owned()], ClientOptions::default())?;
//! client.values().put("cart", "tea", Duration::from_secs(3600)).await?;
//! client.directory().send(("alice", 1), 0x5f0c_93a1, "bob", "hello").await?;
//! # Ok(())
//! # }
//! ```
//!
//! These calls are the same as those of an embedded and of a replicated store. They need a Tokio runtime.
//! Devices do not use this crate: `switchboard-device` is the client of the gateway.
//!
//! # What it promises
//!
//! - The client finds the leaders, reconnects, and retries a call until its deadline.
//! - It keeps to one cluster, even if its addresses lead to several.
//! - Every queue is bounded. A call that finds its queue full fails, and has no effect.
//! - It stores no messages. Send a message again, with the same id, until a call succeeds.

//            ┌─ queues: the calls of many tasks share a batch, on a stream or in a unary call
// Client ────┼─ unary calls (retried within a budget)                        ──▶ store nodes,
//            ├─ watches: shard map, gateways, sessions (reconnect by themselves)  leaders first
//            └─ Registration: Register, KeepAlive, fencing
//
// Invariants:
// - The items of one call for one shard are stored in their order.
// - Requests for different cells share no batch, connection, queue or retry budget (`Lane`).
// - After a failure, a node gets no calls until it answers a probe, unless all nodes have failed.
// - A lease is counted from a time before its renewal was sent.

#![forbid(unsafe_code)]

mod alarms;
mod batch;
mod client;
mod cluster_guard;
mod core;
mod endpoint;
mod error;
mod expiries;
mod holding;
// Without this module, rustdoc sees its items as private, and warns of each link to them.
#[cfg(not(doc))]
#[doc(hidden)]
pub mod internal;
mod lane;
mod limits;
mod nodes;
mod observed_health;
mod options;
mod queue;
mod registration;
mod remote_directory;
mod retries;
#[allow(missing_docs, reason = "only for the crates of this workspace")]
mod session_calls;
mod value_backend;
mod watch;

pub use alarms::Alarms;
pub use batch::LocatedView;
pub use client::{Client, LocatedUsers};
pub use error::Error;
pub use lane::{Lane, PerLane};
pub use options::ClientOptions;
pub use registration::{Lease, LeaseState, Load, Registration};
pub use switchboard_api::locate::{LocatedDevice, LocatedSession, LocatedUser};
#[doc(no_inline)]
pub use switchboard_engine::{
    AsyncValueWatch, AsyncValues, Batch, DeviceId, Directory, DirectoryError, ExpiredValue, Expiry,
    ExpiryReceipt, MessageKind, TakeOptions, UpdateExpiry, Value, ValueChange, ValueError,
    ValueEvent, directory, internal::AccessPolicy,
};
pub use switchboard_transport::{Backoff, CertificateFileError, Credentials};
pub use watch::{SessionWatch, ValueWatch};
