//! What operators do with a store, and the tasks that keep its cluster in shape. No value or
//! message passes through this crate, so a release build does not optimize it.
//!
//! ```text
//!  api/           the operators' gRPC calls and HTTP routes
//!  backup_file/   collects a backup from the nodes, for the command line and for programs
//!    ▼
//!  admin.rs       holds the parts below, and starts their tasks
//!    ▼
//!  bootstrap.rs   creates a cluster
//!  backup.rs      exports and verifies replicas
//!  placement/     where replicas are, and how they move and split
//!    ▼
//!  cluster/       members, cells, the storage format, API keys
//!    ▼
//!  inspection/    status, metrics, probes and comparisons, which change nothing
//! ```
//! The parts work on those of `switchboard-node`, which does not know this crate.

#![forbid(unsafe_code)]

mod admin;
mod api;
mod backup;
pub mod backup_file;
mod bootstrap;
mod cluster;
mod errors;
mod inspection;
pub mod limits;
mod placement;

pub use self::{
    admin::Admin,
    api::{
        http::http_routes,
        rpcs::{PERMISSIONS, admin_rpcs},
    },
    cluster::api_keys::ApiKeys,
    inspection::status::NodeStatuses,
    placement::default_shards::{note_default_shards, shards_for_this_machine},
};
