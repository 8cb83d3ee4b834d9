//! Replication: openraft groups on the engine's log.
//!
//! A [`Node`] has one log and many [`Group`]s. Each group is a Raft replica of one shard, except
//! group 0, which is the meta group. Commands go in through [`Group::propose`]. Reads go to
//! [`Group::shard`], after a [`Group::barrier`] if they have to be fresh.
//!
//! openraft is a private dependency: callers mostly see types of the engine. This crate knows
//! neither gRPC nor protobuf; a [`Transport`] carries the requests between nodes.
//!
//! ```text
//!                    Node
//!   ┌─────────────────┼──────────────────┐
//!  Group 0  …       Group n          background tasks
//!   │ writer ───▶ openraft ─▶ LogStore ─▶ Log ─▶ disk
//!   │                │
//!   └── Shard ◀── StateMachine
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `node` | the public handle, and how a node starts |
//! | `local_node` | the options, the log and the table of groups |
//! | `group` | one replica: its members, checkpoints, and the requests of its peers |
//! | `propose`, `entry_sink` | the queue of proposals, and the task that turns them and the steps into entries |
//! | `admission` | which commands a disk that is almost full still takes |
//! | `memory_limit`, `split_memory` | how much a node may hold, and what a split needs |
//! | `overlap` | how a busy leader works while its entry is on its way |
//! | `read` | barriers, and how stale a follower is |
//! | `time` | clocks, and the log time that they give |
//! | `replicas` | bootstrap, placement, lost disks, leaders, rebuilds |
//! | `health`, `replica_health` | what is wrong with this node, and what each replica may still do |
//! | `disk_history` | finds out that the disk is an older copy |
//! | `hand_over` | splits shards, or copies them to another cell, while they serve |
//! | `cells`, `cell_client`, `cell_protocol` | which cluster owns which shard |
//! | `executor` | runs commands, transactions and scripts in order at the leader |
//! | `background` | ticks, checkpoints, scrubs, clock exchange, failures |
//! | `openraft` | the adapter: log, state machine, network, wire format |
//! | `restore` | creates data directories from a backup |
//! | `salvage` | saves the last copy: from a stopped node, and before a rebuild |
//! | `tasks` | spawns and joins tasks, and runs blocking work |
//!
//! The body of an `async fn` is compiled again in each crate that awaits it. So a public `async fn`
//! leaves its work to a plain function that returns a `BoxFuture`, which is compiled here only.

#![forbid(unsafe_code)]

mod admission;
mod background;
mod cell_client;
mod cell_protocol;
mod cells;
#[cfg(test)]
mod cluster_tests;
mod disk_history;
mod entry_sink;
mod error;
#[doc(hidden)]
#[allow(missing_docs, reason = "only for the crates of this workspace")]
pub mod executor;
mod group;
mod hand_over;
mod health;
pub mod limits;
mod local_node;
mod memory_limit;
mod node;
mod openraft;
#[cfg(feature = "simulation")]
pub mod operator;
mod overlap;
pub mod planted_bugs;
mod propose;
mod read;
mod replica_health;
mod replicas;
mod restore;
mod salvage;
mod shard_of;
#[cfg(feature = "simulation")]
pub mod simulation;
mod split_memory;
mod tasks;
mod time;

pub use cell_protocol::{CellChange, CellError, CellReport};
pub use error::{
    BarrierError, BootstrapError, ClusterBootstrapError, GroupOpenError, MembershipError,
    NodeFailure, NodeOpenError, OverloadReason, Overloaded, ProposeError, TransferError, WaitError,
};
pub use group::Group;
pub use group::membership::ReplicationProgress;
pub use group::receive::ReceiveError;
pub use group::status::{GroupStatus, ReplicaRole};
pub use health::{HealthFinding, Sickness};
pub use local_node::NodeOptions;
#[doc(hidden)]
pub use memory_limit::NodeMemoryLimit;
pub use node::Node;
pub use propose::proposer::ProposerStats;
pub use propose::replies::PendingReplies;
pub use read::{Consistency, Staleness};
pub use restore::{
    BackupContents, GroupSize, RestoreError, RestoreOptions, RestoredCluster, ValueCounts,
    VerifiedGroup, VerifyError, import_store, restore, restore_store_dir,
};
#[doc(hidden)]
pub use restore::{ClusterLayout, RestoredNode, check_empty, restore_cluster};
pub use salvage::{SalvageError, SalvagedBackup, salvage};
pub use shard_of::shard_of;
pub use split_memory::{SplitMemory, SplitShortage};

pub use crate::openraft::apply_notifier::AppliedEntry;
pub use crate::openraft::catch_ups::{CatchUpPhase, CatchUpProgress};
pub use crate::openraft::codec::{RaftCodecError, decode_vote, encode_vote};
pub use crate::openraft::snapshot::{
    PartialSnapshot, SnapshotFile, SnapshotObstacle, SnapshotProblem, SnapshotReservation,
};
pub use crate::openraft::transport::{
    AppendResponse, HandOverProgress, NoPeers, PeerRequest, PeerResponse, Transport, TransportError,
};
pub use crate::openraft::types::{RaftVote, vote_parts};

/// The id of a node. The operator chooses it and never reuses it.
pub type NodeId = u64;
