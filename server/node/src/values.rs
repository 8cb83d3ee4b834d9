//! The key-value store of a cluster, in the types of the engine.
//!
//! ```text
//!  any node        write.rs ─▶ write_batches.rs ─┐
//!                  read.rs ──────────────────────┴─▶ cluster/holding.rs ─▶ forwarding.rs
//!                                                           │                 │ protobuf
//!  shard's leader  write.rs, read.rs ◀──────────────────────┴───────── grpc/values.rs
//! ```
//! A scan asks the leader of each shard, and any replica can serve a watch. A program that contains
//! the node enters at `in_process.rs`, and the Redis port at `steps.rs`.

pub(crate) mod error;
mod flush;
mod formats;
mod forwarding;
mod in_process;
mod memory;
pub(crate) mod read;
mod scan;
pub(crate) mod steps;
pub(crate) mod tickets;
pub(crate) mod traffic;
mod turns;
pub(crate) mod view;
pub(crate) mod watch;
pub(crate) mod write;
mod write_batches;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Instant,
};

use parking_lot::Mutex;
use switchboard_engine::{CellId, ValueInfo, ValueKey};
use switchboard_raft::shard_of;
use switchboard_service::budget::ClientAccount;
use switchboard_transport::RequestIdPool;

use crate::cluster::client_news::ClientNews;
use crate::cluster::{
    holding::{CallHolder, PendingOutcomes},
    leaders::Leaders,
    memory_watch::MemoryWatch,
    peers::PeerNodes,
    replicas::Replicas,
    watches::Watches,
};

/// One result for each item of a call, in their order.
pub(crate) type PendingResults<'a, T> = PendingOutcomes<'a, error::ValueResult<T>>;

/// Reads, writes and lists values, on this node or through the leaders of their shards.
pub struct NodeValues {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    holder: Arc<CallHolder>,
    watches: Arc<Watches>,
    memory: Arc<MemoryWatch>,
    client_news: Arc<ClientNews>,
    /// True once this node has known all that the meta group had committed.
    has_caught_up: AtomicBool,
    request_ids: RequestIdPool,
    open_batches: write_batches::OpenBatches,
    turns: turns::LeaderTurns,
    tickets: tickets::TicketBook,
    /// Pays for the large replies to the steps of other nodes.
    forwarded_steps: Arc<ClientAccount>,
    step_decoder: OnceLock<steps::StepDecoder>,
    split_loss: Mutex<steps::SplitLossHistory>,
    /// The formats that other cells are known to have reached.
    cell_formats: Mutex<BTreeMap<CellId, u32>>,
    last_memory_refusal: Mutex<Option<Instant>>,
    traffic: traffic::TrafficHistory,
}

impl NodeValues {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        holder: &Arc<CallHolder>,
        watches: &Arc<Watches>,
        memory: &Arc<MemoryWatch>,
        client_news: &Arc<ClientNews>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            holder: holder.clone(),
            watches: watches.clone(),
            memory: memory.clone(),
            client_news: client_news.clone(),
            has_caught_up: AtomicBool::new(false),
            request_ids: RequestIdPool::default(),
            open_batches: Mutex::default(),
            turns: turns::LeaderTurns::default(),
            tickets: tickets::TicketBook::new(RequestIdPool::default().take().id.to_le_bytes()),
            forwarded_steps: ClientAccount::open_lasting(&memory.client_budget),
            step_decoder: OnceLock::new(),
            split_loss: Mutex::new(steps::SplitLossHistory::new()),
            cell_formats: Mutex::default(),
            last_memory_refusal: Mutex::default(),
            traffic: traffic::TrafficHistory::new(),
        })
    }

    pub fn holder(&self) -> &CallHolder {
        &self.holder
    }

    fn are_in_one_shard<'a>(&self, keys: impl Iterator<Item = &'a ValueKey>) -> bool {
        let count = self.replicas.shard_count().unwrap_or(1);
        let mut shards = keys.map(|key| shard_of(self.replicas.route_value(key), count));
        count == 1 || shards.next().is_none_or(|first| shards.all(|shard| shard == first))
    }

    fn shard_of(&self, routing_key: &[u8]) -> u32 {
        shard_of(routing_key, self.replicas.shard_count().unwrap_or(1))
    }
}

fn is_expired(info: &ValueInfo, now_ms: u64) -> bool {
    info.expires_at_log_time_ms().is_some_and(|at_ms| at_ms <= now_ms)
}
