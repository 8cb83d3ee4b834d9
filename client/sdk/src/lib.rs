//! The Rust SDK of Switchboard: a client of the store for gateways, chat processes, tools and
//! applications.
//!
//! ```text
//!            ┌─ queues: the calls of many tasks share a batch, on a stream or in a unary call
//! Client ────┼─ unary calls (retried within a budget)                        ──▶ store nodes,
//!            ├─ watches: shard map, gateways, sessions (reconnect by themselves)  leaders first
//!            └─ Registration: Register, KeepAlive, fencing
//! ```
//!
//! For keys and values, start at [`Client::values`]. For sessions and mailboxes, start at
//! [`Client::directory`].
//!
//! Devices do not use this crate: `switchboard-device` is the client of the gateway. The SDK stores
//! no messages. The caller sends a message again, with the same message id, until the store has
//! acknowledged it.
//!
//! Invariants:
//! - Every queue is bounded, and a call that finds it full fails with OVERLOADED.
//! - The items of one call for one shard are stored in their order.
//! - Requests for different cells share no batch, connection, queue or retry budget ([`Lane`]).
//! - After a failure, a node gets no calls until it answers a probe, unless all nodes have failed.
//! - A client keeps to one cluster, even if its addresses lead to several.
//! - A lease is counted from a time before its renewal was sent.

#![forbid(unsafe_code)]

mod alarms;
mod batch;
mod client;
mod cluster_guard;
mod core;
mod endpoint;
mod error;
mod holding;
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
    AsyncValueWatch, AsyncValues, Batch, DeviceId, Directory, DirectoryError, Expiry, MessageKind,
    UpdateExpiry, Value, ValueChange, ValueError, ValueEvent, directory, internal::AccessPolicy,
};
pub use switchboard_transport::{Backoff, CertificateFileError, Credentials};
pub use watch::{SessionWatch, ValueWatch};
