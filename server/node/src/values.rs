//! The key-value store of a cluster, in the types of the engine.
//!
//! ```text
//!  any node        write.rs, read.rs ─▶ cluster/holding.rs ─▶ forwarding.rs
//!                                           │                     │ protobuf
//!  shard's leader  write.rs, read.rs ◀──────┴──────────── grpc/values.rs
//! ```
//! A scan asks the leader of each shard (`listing.rs`), and any replica can serve a watch. The
//! commands of the Redis port take the path in `steps.rs`.

pub(crate) mod error;
mod forwarding;
mod listing;
pub(crate) mod local_reader;
mod memory;
pub(crate) mod read;
mod request_ids;
mod scan;
pub(crate) mod steps;
pub(crate) mod traffic;
mod turns;
pub(crate) mod view;
pub(crate) mod watch;
pub(crate) mod write;
mod write_batches;

use std::{
    future::ready,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::Mutex;
use switchboard_api::alarm;
use switchboard_api::v1;
use switchboard_engine::{
    AsyncValueWatch, Value, ValueError, ValueInfo,
    internal::{
        Command, KeyRouting, ValueKey, ValueReply, unknown_outcome, value_event, value_watch,
    },
};
use switchboard_raft::{Group, executor::StepTickets, shard_of};
use switchboard_service::budget::{ClientAccount, ClientBudget};
use switchboard_transport::RequestIdPool;

use self::{
    error::ValueCallError,
    memory::ValueMemory,
    read::load,
    steps::{
        ClientSteps, KeyPlacement, PendingSteps, SplitLossHistory, StepDecoder, StepRouter,
        TicketBook,
    },
    traffic::TrafficHistory,
    view::{ChangedValue, DataSelection, WatchFilter, key_in_scope},
};
use crate::cluster::{
    client_news::ClientNews,
    holding::{CallHolder, PendingOutcomes, RetrySchedule},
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
    pub(crate) replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    holder: Arc<CallHolder>,
    watches: Arc<Watches>,
    memory: Arc<ValueMemory>,
    pub(crate) steps: Arc<StepRouter>,
    pub(crate) traffic: Arc<TrafficHistory>,
    request_ids: RequestIdPool,
    open_batches: write_batches::OpenBatches,
    turns: turns::LeaderTurns,
    tickets: TicketBook,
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
        let value_memory = Arc::new(ValueMemory::new(replicas, memory));
        let traffic = Arc::new(TrafficHistory::new());
        let steps = StepRouter {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            client_news: client_news.clone(),
            memory: value_memory.clone(),
            traffic: traffic.clone(),
            forwarded_steps: ClientAccount::open_lasting(&memory.client_budget),
            decoder: OnceLock::new(),
            split_loss: Mutex::new(SplitLossHistory::new()),
        };
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            holder: holder.clone(),
            watches: watches.clone(),
            memory: value_memory,
            steps: Arc::new(steps),
            traffic,
            request_ids: RequestIdPool::default(),
            open_batches: Mutex::default(),
            turns: turns::LeaderTurns::default(),
            tickets: TicketBook::new(RequestIdPool::default().take().id.to_le_bytes()),
        })
    }

    pub fn traffic(&self) -> &TrafficHistory {
        &self.traffic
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

/// The memory limits.
impl NodeValues {
    /// The memory that the values of all shards together may take, if the shards are equally large.
    pub fn memory_bytes_max(&self) -> u64 {
        self.replicas.memory_shares().total_bytes_max
    }

    /// Like [`Self::memory_bytes_max`], for all that is stored.
    pub fn state_memory_bytes_max(&self) -> u64 {
        self.replicas.memory_shares().total_state_bytes_max
    }

    /// The memory that the values of the replicas on this node may take.
    pub fn own_memory_bytes_max(&self) -> u64 {
        self.memory.watch().own_bytes_max()
    }

    /// The bytes that this process uses, and those of its machine. 0 stands for unknown.
    pub fn memory_usage(&self) -> (u64, u64) {
        self.memory.watch().usage()
    }

    /// The most memory that the values on this node have taken. They take `used_bytes` now.
    pub fn update_memory_peak(&self, used_bytes: u64) -> u64 {
        self.memory.watch().update_value_peak(used_bytes)
    }

    /// Whether each shard has the memory for the growth of its keys, as far as this node knows.
    pub fn has_memory_for<'a>(&self, growth: impl Iterator<Item = (&'a ValueKey, i64)>) -> bool {
        self.memory.has_room_for(growth)
    }

    /// Whether the namespace of `key` refuses new values, as far as a replica on this node knows.
    pub fn has_too_many_notices(&self, key: &ValueKey) -> bool {
        self.memory.has_too_many_notices(key)
    }

    pub fn count_memory_refusals(&self, count: u64) {
        self.memory.count_refusals(count);
    }

    /// Whether new data is refused for lack of memory.
    pub fn refuses_for_memory(&self) -> bool {
        self.memory.watch().refuses_data()
    }

    pub fn client_budget(&self) -> &ClientBudget {
        &self.memory.watch().client_budget
    }

    /// The names and texts of the alarms about memory.
    pub fn memory_alarms(&self) -> impl Iterator<Item = (&'static str, String)> {
        let of_clients = self.client_budget().pressure().explain_alarm();
        self.memory.watch().alarms().chain(of_clients.map(|text| (alarm::CLIENT_MEMORY, text)))
    }
}

/// The steps of the Redis port.
impl NodeValues {
    /// Only the first call has an effect.
    pub fn set_step_decoder(&self, decoder: StepDecoder) {
        self.steps.decoder.get_or_init(|| decoder);
    }

    pub fn tickets(&self) -> &TicketBook {
        &self.tickets
    }

    pub fn key_placement(&self) -> KeyPlacement {
        self.replicas.read_meta(KeyPlacement::of)
    }

    /// Makes one attempt. The steps are queued before this returns, so calls keep their order.
    pub fn send_steps(
        self: &Arc<Self>,
        steps: Arc<dyn ClientSteps>,
        tickets: StepTickets,
        routing: KeyRouting,
    ) -> PendingSteps {
        self.steps.send_steps(steps, tickets, routing)
    }

    /// Adds steps that a connection has sent behind a write. `in_second` is its total for this second.
    pub fn note_steps_behind_writes(&self, count: u32, in_second: u32) {
        self.steps.note_steps_behind_writes(count, in_second);
    }

    /// Asks all nodes of this cell. Those that do not answer are left out.
    pub async fn collect_split_loss(&self) -> v1::SplitLoss {
        self.steps.collect_split_loss().await
    }
}

fn is_expired(info: &ValueInfo, now_ms: u64) -> bool {
    info.expires_at_log_time_ms().is_some_and(|at_ms| at_ms <= now_ms)
}

/// The calls of a program that contains this node, for `AsyncValues`.
impl NodeValues {
    /// Reads from memory: under a lease, or from a replica that is at most `age_max` behind. `None` if
    /// the read has to wait; the caller then uses [`Self::read`].
    pub fn read_now(&self, key: &ValueKey, age_max: Option<Duration>) -> Option<Option<Value>> {
        let group = self.find_readable_replica(key, age_max)?;
        let found = group.shard().find_value(key);
        if !group.owns_value(key) {
            return None;
        }
        let Some(info) = found else { return Some(None) };
        if info.expires_at_log_time_ms().is_some() && is_expired(&info, group.known_time_ms()?) {
            // A fresh read has to let the log pass the expiry first.
            return age_max.is_some().then_some(None);
        }
        info.into_small_value().ok().map(Some)
    }

    /// Like [`Self::read_now`], but also reads files and asks the leader.
    pub async fn read(
        &self,
        key: &ValueKey,
        age_max: Option<Duration>,
    ) -> Result<Option<Value>, ValueError> {
        if age_max.is_some()
            && let Some(group) = self.find_readable_replica(key, age_max)
        {
            let now_ms = group.log_time_now_ms();
            if let Some(info) = group.shard().find_value(key).filter(|it| !is_expired(it, now_ms))
                && let Ok(Some(value)) = load(&group, info).await
            {
                return Ok(Some(value));
            }
        }
        let view = self.get_value(key).await?;
        Ok(view.map(|view| view.into_value(key)).transpose()?)
    }

    /// Reads at the leader, when it is the turn of an update that has had `conflicts`.
    pub async fn read_for_update(
        &self,
        key: &ValueKey,
        conflicts: u32,
    ) -> Result<Option<Value>, ValueError> {
        let view = self.get_selected(key, &DataSelection::ForUpdate { conflicts }).await?;
        Ok(view.map(|view| view.into_value(key)).transpose()?)
    }

    fn find_readable_replica(
        &self,
        key: &ValueKey,
        age_max: Option<Duration>,
    ) -> Option<Arc<Group>> {
        let is_recent = |group: &Group, age_max| {
            let age = group.staleness().ms.map(Duration::from_millis);
            age.is_some_and(|age| age <= age_max) && !group.is_learner()
        };
        let group = self.replicas.shard_for(self.replicas.route_value(key))?;
        (group.has_lease() || age_max.is_some_and(|it| is_recent(&group, it))).then_some(group)
    }

    /// The time until a value expires that this node has returned. `None` if that is unknown.
    pub fn time_left(&self, key: &ValueKey, value: &Value) -> Option<Duration> {
        let end_ms = value.info().expires_at_log_time_ms()?;
        let group = self.replicas.shard_for(self.replicas.route_value(key));
        // A value from another node has only its date.
        let now_ms = if value.info().expires_at_ms() == Some(end_ms) {
            group.as_ref().unwrap_or(self.replicas.meta()).date_now_ms()
        } else {
            group?.known_time_ms()?
        };
        Some(Duration::from_millis(end_ms.saturating_sub(now_ms)))
    }

    /// Commits a `WriteValue` or a `WriteBatch` once, through elections and splits.
    pub async fn commit(self: &Arc<Self>, command: Command) -> Result<ValueReply, ValueError> {
        let namespace = command.copy_value_namespace();
        let reply = match command {
            Command::WriteValue(write) => self.write_value(write).await?,
            Command::WriteBatch(batch) => self.write_batch(batch).await?,
            _ => return Err(ValueCallError::Invalid.into()),
        };
        reply.check_outcome(&namespace, self.memory_bytes_max())?;
        Ok(reply)
    }

    /// Returns `max` values under `prefix` in byte order, or fewer at the end.
    pub async fn scan(
        &self,
        prefix: &ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> Result<Vec<Value>, ValueError> {
        let mut values = Vec::new();
        let mut after = after.map(Bytes::from);
        while values.len() < max {
            let page =
                self.scan_values(prefix, after, max - values.len(), &DataSelection::All).await?;
            for listed in page.values {
                values.push(listed.view.into_value(&key_in_scope(prefix, &listed.key)?)?);
            }
            after = page.next_after;
            if after.is_none() {
                break;
            }
        }
        Ok(values)
    }

    /// All namespaces of the user of `scope`.
    pub async fn list_namespaces(&self, scope: &ValueKey) -> Result<Vec<Vec<u8>>, ValueError> {
        let mut namespaces = Vec::new();
        let mut after = None;
        loop {
            let page = self.scan_namespaces(scope.clone(), after).await?;
            namespaces.extend(page.namespaces.into_iter().map(Vec::from));
            after = page.next_after;
            if after.is_none() {
                return Ok(namespaces);
            }
        }
    }

    /// Follows the changes under `prefix`. Waits through an election.
    pub async fn watch(&self, prefix: &ValueKey) -> Result<AsyncValueWatch, ValueError> {
        let mut schedule = RetrySchedule::start();
        let changes = loop {
            match self.watch_values(None, WatchFilter::Prefix(prefix.clone()), Vec::new()).await {
                Err(error) if error.is_unavailable() && schedule.wait().await => {}
                started => break started.map_err(ValueCallError::after_retries)?,
            }
        };
        let to_event = |ChangedValue { change, value, .. }| {
            value_event(change, value.key.into(), value.view.version)
        };
        // An error is always the last item.
        Ok(value_watch(changes.filter_map(move |change| ready(change.ok().map(to_event)))))
    }
}

impl From<ValueCallError> for ValueError {
    fn from(error: ValueCallError) -> Self {
        if error.may_have_taken_effect() {
            unknown_outcome(error.to_string())
        } else {
            Self::Cluster(Box::new(error))
        }
    }
}
