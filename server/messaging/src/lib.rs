//! What a store node does for gateways and chat processes. The engine keeps the state; these parts
//! turn requests into its commands and reads.
//!
//! ```text
//!  rpcs                checks a request, and sends it to its leader
//!  batches             sends each item of a batch to its leader; `enqueue_stream` does so for a stream
//!    ▼
//!  messaging           holds the parts below, and starts their tasks
//!    ▼
//!  mailboxes           messages that wait for devices
//!  sessions            where devices are connected; revoked logins; events for gateways, watchers and the back end
//!  keys                public keys and signed lists of devices
//!  access              who may write to whom, and how much
//!  reports             messages that users have reported
//!  leases, chats       gateway and chat processes
//!    ▼
//!  batch_items         divides a batch by shard, confirms that this node leads each, and proposes items
//!  item_faults         names the wrong field of an invalid item
//!  call_marks          lets the commands of a call take effect once
//! ```
//! Leases and session events are in memory, so clients may have to retry after a restart.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and many names say all")]

mod access;
mod batch_items;
mod batches;
mod call_marks;
mod chats;
mod convert;
mod enqueue_stream;
mod errors;
mod item_faults;
mod keys;
mod leases;
pub mod limits;
mod mailboxes;
mod messaging;
mod reports;
mod rpcs;
mod sessions;

pub use self::{
    batch_items::BatchRequest,
    leases::Leases,
    messaging::{Messaging, MessagingOptions},
    reports::list_reports_of_shard,
    rpcs::{FORWARDED_COUNT, PERMISSIONS, messaging_rpcs, offer_calls},
};
