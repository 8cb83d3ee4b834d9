//! The store process: its settings, its HTTP address with metrics and the console, and its Redis port.
//!
//! ```text
//!  switchboard-store            this crate
//!    ├─ switchboard-redis       the Redis port
//!    ├─ switchboard-http        the routes for back ends
//!    └─ switchboard-admin       starts and stops the node; what operators do
//!        └─ switchboard-messaging   the services for gateways and chats
//!            └─ switchboard-node    replicas, other nodes, values
//! ```
//! `switchboard-replicated` starts the same node inside a program, without the first three.

#![forbid(unsafe_code)]

pub mod config;
mod console;
mod formation;
pub mod limits;
mod load_json;
mod node_metrics;
mod operator_routes;
mod start;

pub use config::{DefaultPolicy, LimitsConfig, RespOrder, StoreConfig};
#[doc(hidden)]
pub use load_json::{VisibleSecrets, load_json};
pub use start::{Environment, start, start_with};
pub use switchboard_admin::{
    ApiKeyFileError, ClusterRestore, PERMISSIONS as ADMIN_PERMISSIONS, StoreFailure, StoreServer,
    StoreStartError, backup_file, event_json, generate_api_key,
    view::{self, summary},
};
pub use switchboard_messaging::PERMISSIONS as MESSAGING_PERMISSIONS;
pub use switchboard_node::{MembershipFileError, PERMISSIONS as NODE_PERMISSIONS, hash_key, hex};
/// For verifying and restoring backups without a running store.
pub use switchboard_raft::{
    BackupContents, ClusterLayout, RestoreError, RestoreOptions, RestoredCluster, ValueCounts,
    VerifiedGroup, VerifyError, restore, restore_store_dir,
};
#[doc(hidden)]
pub use switchboard_redis::key_events;
pub use switchboard_redis::{ParsedCommand, RespParser, RespSyntaxError, offers_command};
