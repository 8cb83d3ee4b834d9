//! Starts and stops a node, serves its operators, and keeps its cluster in shape. No value or
//! message passes through this crate, so a release build does not optimize it.
//!
//! ```text
//!  server.rs      opens a data directory, serves gRPC, and shuts down
//!    ▼
//!  rpcs.rs        the operators' gRPC calls
//!  backup_file/   collects a backup from the nodes, for the command line and for programs
//!  restore.rs     turns a backup into the directories of a new cluster
//!    ▼
//!  admin.rs       holds the parts below, and starts their tasks
//!    ▼
//!  bootstrap.rs   creates a cluster
//!  backup.rs      exports and verifies replicas
//!  placement/     requests for moves and splits; runs `switchboard-controller`
//!    ▼
//!  cluster/       members, cells, the storage format, API keys
//!    ▼
//!  history/       records what happens, and copies the events of other nodes
//!  view/          the cluster at one moment and its problems, from what the nodes report
//!    ▼
//!  inspection/    status, probes and comparisons, which change nothing
//! ```
//! The parts work on those of `switchboard-node`, which does not know this crate.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and many names say all")]

mod admin;
mod backup;
pub mod backup_file;
mod bootstrap;
mod cluster;
pub mod errors;
mod format_rise;
mod history;
mod inspection;
pub mod limits;
mod marker_file;
mod placement;
mod restore;
mod rpcs;
mod server;
pub mod view;
mod zones;

pub use self::{
    admin::Admin,
    cluster::{
        api_keys::{ApiKeys, generate_api_key},
        founding,
    },
    history::{HistoryKeeper, event_json, to_audit_record},
    inspection::{
        mailbox_search::merge_deepest,
        status::{NodeStatuses, replica_status},
    },
    marker_file::MarkerFile,
    placement::moves::replica_move,
    restore::{ClusterRestore, InvalidPeers},
    rpcs::PERMISSIONS,
    server::{
        ApiKeyFileError, ServerOptions, StoreFailure, StoreServer, StoreStartError, start_node,
    },
    zones::SimilarZone,
};
