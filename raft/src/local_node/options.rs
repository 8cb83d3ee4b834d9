//! The options of a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::command::Rules;
use switchboard_engine::fs::{Files, RealFiles};
use switchboard_engine::log::LogOptions;
use switchboard_engine::{Clock, Formats, ShardOptions, SystemClock};
use tokio::runtime::Handle;

use crate::NodeId;
use crate::error::NodeOpenError;
use crate::limits;
use crate::openraft::config::ElectionTiming;
use crate::openraft::transport::{NoPeers, Transport};

/// The options of a node.
#[derive(Clone)]
#[non_exhaustive]
pub struct NodeOptions {
    /// The data directory. It is created if it is missing.
    pub data_dir: PathBuf,
    /// The id of this node. It must never be reused in a cluster.
    pub node_id: NodeId,
    /// The address of this node's gRPC service, for other nodes and clients.
    pub address: String,
    /// The clock. Default: the system's.
    pub clock: Arc<dyn Clock>,
    /// The file system. Default: the system's.
    pub files: Arc<dyn Files>,
    /// The connections to other nodes. Default: there are no other nodes.
    pub transport: Arc<dyn Transport>,
    /// The limits that new shards start with.
    pub rules: Rules,
    /// Options of the log.
    pub log: LogOptions,
    /// Options of each group's state.
    pub shard: ShardOptions,
    /// Commands that a group's proposal queue can hold.
    pub waiting_items_max: usize,
    /// Bytes that a group's proposal queue can hold.
    pub waiting_bytes_max: usize,
    /// Bytes of log that a group writes between checkpoints.
    pub checkpoint_bytes: u64,
    /// When the whole log reaches this size, a group with entries in the oldest segment is
    /// checkpointed.
    pub log_bytes_max: u64,
    /// The data formats that this node reads. Default: the formats of this build.
    pub formats: Formats,
    /// The runtimes over which the groups are spread. All tasks of a group run on one of them.
    /// Default: none, and groups use the runtime that opens them.
    pub runtimes: Vec<Handle>,
    /// Whether those runtimes write and sync small entries themselves, while they are nearly idle
    /// and syncs take less than a millisecond. Default: only the log's thread writes.
    pub writes_on_runtimes: bool,
    /// The shortest election timeout, from 250 ms to 2 s. A dead leader is replaced after about three
    /// times this. Slow disks lengthen it by themselves. Default: 250 ms.
    pub election_timeout: Duration,
    /// The shortest pause between two passes that verify all files. Default: 10 minutes.
    pub scrub_interval: Duration,
    /// How often replicas compare their hashes. It must be the same on all nodes. Default: 10 minutes.
    pub hash_interval: Duration,
}

impl NodeOptions {
    /// The default options for a node on the system's disk.
    pub fn new(data_dir: impl Into<PathBuf>, node_id: NodeId, address: impl Into<String>) -> Self {
        Self {
            data_dir: data_dir.into(),
            node_id,
            address: address.into(),
            clock: Arc::new(SystemClock::new()),
            files: Arc::new(RealFiles),
            transport: Arc::new(NoPeers),
            rules: Rules::default(),
            log: LogOptions::default(),
            shard: ShardOptions::default(),
            waiting_items_max: limits::WAITING_ITEMS_MAX,
            waiting_bytes_max: limits::WAITING_BYTES_MAX,
            checkpoint_bytes: limits::CHECKPOINT_BYTES,
            log_bytes_max: limits::LOG_BYTES_MAX,
            formats: Formats::OF_THIS_BUILD,
            runtimes: Vec::new(),
            writes_on_runtimes: false,
            election_timeout: limits::ELECTION_TIMEOUT,
            scrub_interval: limits::SCRUB_INTERVAL,
            hash_interval: limits::HASH_INTERVAL,
        }
    }

    pub(crate) fn timing(&self) -> ElectionTiming {
        ElectionTiming(self.election_timeout)
    }

    /// Refuses segments that are too small for the log to accept a full entry, and an election timeout
    /// outside its range.
    pub(crate) fn check(&self) -> Result<(), NodeOpenError> {
        let found = self.log.segment_bytes;
        let bytes_min = limits::SEGMENT_BYTES_MIN;
        if found < bytes_min {
            let reason = format!("{found} is too small: must be at least {bytes_min}");
            return Err(NodeOpenError::Options { option: "log.segment_bytes", reason });
        }
        let shortest = limits::ELECTION_TIMEOUT;
        let longest = limits::ELECTION_TIMEOUT_LONGEST;
        if !(shortest..=longest).contains(&self.election_timeout) {
            let reason = format!("must be from {shortest:?} to {longest:?}");
            return Err(NodeOpenError::Options { option: "election_timeout", reason });
        }
        Ok(())
    }
}

impl std::fmt::Debug for NodeOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeOptions")
            .field("data_dir", &self.data_dir)
            .field("node_id", &self.node_id)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}
