//! What a store node does for gateways and chat processes. The engine keeps the state; these parts
//! turn requests into its commands and reads.
//!
//! ```text
//!  rpcs, local_calls   check a request, and send it to its leader; so do `batches` and `enqueue_stream`
//!  shard_items         divides a batch by shard, and confirms once that this node leads each
//!    ▼
//!  messaging           holds the parts below, and starts their tasks
//!    ▼
//!  mailboxes           messages that wait for devices
//!  sessions            where devices are connected; revoked logins; events for gateways, watchers and the back end
//!  keys                public keys and signed lists of devices
//!  access              who may write to whom, and how much
//!  reports             messages that users have reported
//!  leases, chats       gateway and chat processes
//! ```
//! Leases and session events are in memory, so clients may have to retry after a restart.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and many names say all")]

mod access;
mod batch_request;
mod batches;
mod chats;
mod convert;
mod enqueue_stream;
mod errors;
mod keys;
mod leases;
pub mod limits;
mod local_calls;
mod mailboxes;
mod messaging;
mod proposals;
mod reports;
mod rpcs;
mod sessions;
mod shard_items;

pub use self::{
    batch_request::BatchRequest,
    leases::Leases,
    local_calls::offer_calls,
    messaging::{Messaging, MessagingOptions},
    reports::list_reports_of_shard,
    rpcs::{FORWARDED_COUNT, PERMISSIONS, messaging_rpcs},
};
