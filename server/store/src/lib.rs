//! The store process: its configuration, its start and shutdown, and the operators' console.
//!
//! ```text
//!  switchboard-store      this crate: opens the data directory, binds the addresses
//!     ├─ switchboard-admin   what operators do: placement, backups, cells, status
//!     ▼     ▼
//!  switchboard-node       what values and messages pass through: gRPC, HTTP, the Redis protocol
//! ```
//! `switchboard-replicated` starts the same node inside a program. A release build optimizes
//! `switchboard-node`, but not the other two.

#![forbid(unsafe_code)]

pub mod config;
#[cfg(feature = "console")]
mod console;
pub mod limits;
mod server;

pub use config::{DefaultPolicy, LimitsConfig, StoreConfig};
pub use server::{
    ApiKeyFileError, Environment, StoreFailure, StoreServer, StoreStartError, start,
    start_in_program, start_with,
};
pub use switchboard_admin::PERMISSIONS as ADMIN_PERMISSIONS;
pub use switchboard_admin::backup_file;
pub use switchboard_node::{MembershipFileError, PERMISSIONS as NODE_PERMISSIONS};
#[cfg(feature = "redis")]
pub use switchboard_node::{ParsedCommand, RespParser, RespSyntaxError};
/// For verifying and restoring backups without a running store.
pub use switchboard_raft::{
    RestoreError, RestoreOptions, RestoredCluster, ValueCounts, VerifiedGroup, VerifyError,
    restore, restore_store_dir, restore_with_values, verify, verify_with_values,
};
