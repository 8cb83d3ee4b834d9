//! The store process: sessions, mailboxes, leases of other processes, and placement, over gRPC.
//!
//! ```text
//!  api/                         gRPC: a row for each rpc, with its roles, checks and forwarding
//!  http_api/                    the same for back ends and the console, over HTTP with API keys
//!  resp/                        the Redis protocol
//!     ├─ values/                the key-value store
//!     ├─ sessions/  mailboxes/  what clients do with devices and messages
//!     ├─ access.rs  reports.rs  who may write to whom, and how much; what users report
//!     ├─ leases/  events/       gateway and chat processes; changes of sessions for watchers
//!     ├─ placement/  cluster/   where replicas are and how they move; what operators do
//!     ▼
//!  forwarding/                  answers a request here or at the leader of the shard
//!     ├─ switchboard_raft::Node the replicas on this node
//!     └─ peers/                 the other nodes
//! ```
//! Only the replicas have durable state. Leases and session events are only in memory. If the
//! process ends, they are lost, and clients may have to retry.

#![forbid(unsafe_code)]

mod access;
mod api;
mod api_keys;
mod batch_proposal;
mod cluster;
pub mod config;
mod console;
mod convert;
mod device_keys;
mod device_lists;
mod errors;
mod events;
mod format_choice;
mod forwarding;
mod http_api;
mod leases;
pub mod limits;
mod mailboxes;
mod metrics;
mod peers;
mod placement;
mod reports;
mod resp;
mod response_size;
mod server;
mod sessions;
mod shard_rules;
mod shard_watch;
mod store_node;
mod streams;
mod values;

pub use api::{
    admin_rpcs::PERMISSIONS as ADMIN_PERMISSIONS, node_rpcs::PERMISSIONS as NODE_PERMISSIONS,
};
pub use config::{DefaultPolicy, LimitsConfig, StoreConfig};
pub use peers::membership::MembershipFileError;
pub use resp::parser::{ParsedCommand, RespParser, RespSyntaxError};
pub use server::{
    ApiKeyFileError, Environment, StoreFailure, StoreServer, StoreStartError, start, start_with,
};
/// For verifying and restoring backups without a running store.
pub use switchboard_raft::{
    RestoreError, RestoreOptions, RestoredCluster, VerifiedGroup, VerifyError, restore, verify,
};
