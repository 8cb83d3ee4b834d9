//! The parts of a node that all its tasks build on.
//!
//! | type | owns |
//! |---|---|
//! | [`LocalNode`] | the options, the log and the history of the disk |
//! | [`GroupTable`] | the running groups, and the lock that allows adding or removing one |
//! | [`GroupOpener`] | what groups share with each other: clocks and snapshot files |

use std::sync::atomic::{AtomicU64, Ordering};
use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_engine::{
    Clock, LogOptions, Rules, SystemClock,
    internal::{
        Formats, MetaState, NodeInfo, ShardOptions,
        fs::{Files, RealFiles},
        log::Log,
    },
};
use switchboard_tasks::BackgroundTasks;
use tokio::runtime::Handle;

use crate::{
    NodeId,
    disk_history::DiskHistory,
    error::NodeOpenError,
    limits,
    openraft::{
        config::ElectionTiming,
        transport::{NoPeers, Transport},
    },
    tasks,
};

mod group_opener;
mod group_table;
mod import_mark;

pub(crate) use group_opener::GroupOpener;
pub(crate) use group_table::GroupTable;
pub(crate) use import_mark::ImportMark;

/// The identity, options and log of this node.
pub(crate) struct LocalNode {
    options: NodeOptions,
    log: Log,
    disk_history: Arc<DiskHistory>,
    /// From the [`ImportMark`]. The lock is held only to read or clear the id.
    import_id: Mutex<Option<u128>>,
    /// The memory of the machine or container. 0 if it is unknown.
    machine_bytes: AtomicU64,
}

impl LocalNode {
    pub(crate) fn new(
        options: NodeOptions,
        log: Log,
        disk_history: DiskHistory,
        import_id: Option<u128>,
    ) -> Self {
        Self {
            options,
            machine_bytes: AtomicU64::new(0),
            log,
            disk_history: Arc::new(disk_history),
            import_id: Mutex::new(import_id),
        }
    }

    pub(crate) fn import_id(&self) -> Option<u128> {
        *self.import_id.lock()
    }

    pub(crate) async fn write_import_mark(&self, mark: ImportMark) -> Result<(), NodeOpenError> {
        let options = self.options.clone();
        Ok(tasks::run_or_panic(move || mark.write(&options)).await?)
    }

    /// Removes the [`ImportMark`], if there is one.
    pub(crate) async fn end_import(&self) -> Result<(), NodeOpenError> {
        if self.import_id().is_some() {
            self.write_import_mark(ImportMark::Absent).await?;
            *self.import_id.lock() = None;
        }
        Ok(())
    }

    pub(crate) fn disk_history(&self) -> &Arc<DiskHistory> {
        &self.disk_history
    }

    pub(crate) fn id(&self) -> NodeId {
        self.options.node_id
    }

    pub(crate) fn options(&self) -> &NodeOptions {
        &self.options
    }

    pub(crate) fn machine_bytes(&self) -> u64 {
        self.machine_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_machine_bytes(&self, bytes: u64) {
        self.machine_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn transport(&self) -> &dyn Transport {
        &*self.options.transport
    }

    /// The record that the meta group should store for this node.
    pub(crate) fn info(&self) -> NodeInfo {
        let address = self.options.address.clone();
        NodeInfo { node_id: self.id(), address, disk_id: self.log.disk_id() }
    }

    /// Whether `nodes` contains this node, and the meta group records the disk that it has now.
    pub(crate) fn is_among(&self, meta: &MetaState, nodes: &[NodeId]) -> bool {
        nodes.contains(&self.id())
            && meta.nodes().any(|it| it.node_id == self.id() && it.disk_id == self.log.disk_id())
    }
}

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
    /// Has the panics of the node's tasks, and of the server around it.
    #[doc(hidden)]
    pub tasks: BackgroundTasks,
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
            tasks: BackgroundTasks::default(),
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
