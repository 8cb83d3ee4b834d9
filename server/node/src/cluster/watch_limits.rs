//! Admits the streams that stay open. Each kind has its own room, so that watches crowd out no other.
//!
//! | kind | limit |
//! |---|---|
//! | watches of sessions and values | a part of the node's memory, and a part of their connection's streams |
//! | shard map, process lists, events of gateways, removed values | [`CLUSTER_STREAMS_MAX`] |
//! | progress of moves | [`OPERATOR_STREAMS_MAX`] |

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use switchboard_api::limits::WATCHES_PER_CONNECTION_MAX;
use switchboard_engine::internal::SharedChangeLimit;
use switchboard_service::grpc::Caller;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::memory_watch::MemoryWatch;
use crate::{
    errors,
    limits::{CLUSTER_STREAMS_MAX, OPERATOR_STREAMS_MAX, WATCH_MEMORY_DIVISOR},
};

/// The changes of values that wait for their watchers may take this part of the node's memory.
const UNREAD_CHANGES_DIVISOR: u64 = 8;
/// The node's memory for these limits, if the system does not tell it.
const ASSUMED_MEMORY_BYTES: u64 = 4 << 30;
/// The estimated memory of a watch's stream, with its tasks and buffers.
const WATCH_STREAM_BYTES: u64 = 32 << 10;

pub struct WatchLimits {
    memory: Arc<MemoryWatch>,
    /// The estimated memory of all watches.
    reserved_bytes: AtomicU64,
    /// The changes of values that wait for all watches.
    unread_bytes: Arc<AtomicU64>,
    cluster_streams: Arc<Semaphore>,
    operator_streams: Arc<Semaphore>,
}

impl WatchLimits {
    pub(crate) fn new(memory: &Arc<MemoryWatch>) -> Arc<Self> {
        Arc::new(Self {
            memory: memory.clone(),
            reserved_bytes: AtomicU64::new(0),
            unread_bytes: Arc::default(),
            cluster_streams: Arc::new(Semaphore::new(CLUSTER_STREAMS_MAX)),
            operator_streams: Arc::new(Semaphore::new(OPERATOR_STREAMS_MAX)),
        })
    }

    /// The memory for all watches together.
    pub fn bytes_max(&self) -> u64 {
        self.memory.machine_bytes().unwrap_or(ASSUMED_MEMORY_BYTES) / WATCH_MEMORY_DIVISOR
    }

    /// The part of [`Self::bytes_max`] that open watches take.
    pub fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes.load(Relaxed)
    }

    /// The limit for the unread changes of all watches of values together.
    pub(crate) fn limit_unread_changes(&self) -> SharedChangeLimit {
        let machine_bytes = self.memory.machine_bytes().unwrap_or(ASSUMED_MEMORY_BYTES);
        SharedChangeLimit::new(self.unread_bytes.clone(), machine_bytes / UNREAD_CHANGES_DIVISOR)
    }

    /// Admits a watch that needs `bytes` beyond its stream. `caller` is `None` within this process.
    pub fn admit_watch(
        self: &Arc<Self>,
        caller: Option<&Caller>,
        bytes: u64,
    ) -> Result<StreamPermit, Status> {
        let connection_is_full =
            || errors::too_many_streams("watches on this connection", WATCHES_PER_CONNECTION_MAX);
        let slot = caller.map(|it| it.take_watch_slot().ok_or_else(connection_is_full));
        let mut permit = self.new_permit(slot.transpose()?);
        if permit.reserve(1, WATCH_STREAM_BYTES + bytes) == 0 {
            return Err(errors::watch_memory_full(self.bytes_max()));
        }
        Ok(permit)
    }

    /// Admits a stream of which each process has only a few.
    pub fn admit_cluster_stream(self: &Arc<Self>) -> Result<StreamPermit, Status> {
        let slot = self.cluster_streams.clone().try_acquire_owned();
        let is_full = |_| errors::too_many_streams("streams of processes", CLUSTER_STREAMS_MAX);
        Ok(self.new_permit(Some(slot.map_err(is_full)?)))
    }

    pub fn admit_operator_stream(self: &Arc<Self>) -> Result<StreamPermit, Status> {
        let slot = self.operator_streams.clone().try_acquire_owned();
        let is_full = |_| errors::too_many_streams("streams of operators", OPERATOR_STREAMS_MAX);
        Ok(self.new_permit(Some(slot.map_err(is_full)?)))
    }

    fn new_permit(self: &Arc<Self>, slot: Option<OwnedSemaphorePermit>) -> StreamPermit {
        StreamPermit { limits: self.clone(), bytes: 0, _slot: slot }
    }
}

/// The room of one stream. Dropping it frees the room.
pub struct StreamPermit {
    limits: Arc<WatchLimits>,
    bytes: u64,
    _slot: Option<OwnedSemaphorePermit>,
}

impl StreamPermit {
    /// Reserves memory for up to `count` items. Returns how many fit.
    pub fn reserve(&mut self, count: usize, item_bytes: u64) -> usize {
        let bytes_max = self.bytes_max();
        let mut fitting = 0;
        let add_fitting = |reserved: u64| {
            fitting = (bytes_max.saturating_sub(reserved) / item_bytes).min(count as u64);
            Some(reserved + fitting * item_bytes)
        };
        let _ = self.limits.reserved_bytes.try_update(Relaxed, Relaxed, add_fitting);
        self.bytes += fitting * item_bytes;
        fitting as usize
    }

    /// Frees the memory of items that [`Self::reserve`] has admitted.
    pub fn release(&mut self, count: usize, item_bytes: u64) {
        let bytes = count as u64 * item_bytes;
        self.bytes -= bytes;
        self.limits.reserved_bytes.fetch_sub(bytes, Relaxed);
    }

    /// See [`WatchLimits::bytes_max`].
    pub fn bytes_max(&self) -> u64 {
        self.limits.bytes_max()
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.limits.reserved_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
