//! Reads and lists values under the lease of their shard's leader.

use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{
    StreamExt as _,
    future::{BoxFuture, join_all},
    stream::{self, BoxStream},
};
use switchboard_engine::{
    ShardRange, Value, ValueInfo, ValueKey, ValueKind, limits::VALUE_PAGE_MAX, planted::PlantedBug,
};
use switchboard_raft::{Consistency, Group, NodeId, shard_of};
use switchboard_service::{
    budget::reserve_reply,
    grpc::{Caller, Patience},
};

use super::{
    NodeValues, PendingResults,
    error::{ValueCallError, ValueResult},
    forwarding::{forward_reads, forward_scan},
    is_expired,
    scan::{ScannedReplica, shorten, shorten_long_keys},
    traffic::{AnsweredCalls, TrafficHistory},
    view::{
        DataSelection, ListedValue, NamespaceListing, ShardPage, ShardScan, ValueListing,
        ValueView, WatchFilter, key_in_scope,
    },
    watch::{ValueChanges, start_watch},
};
use crate::{
    cluster::{
        holding::{AttemptVerdict, Destination, LeaderCall, RetrySchedule},
        replicas::{Replicas, pass_time},
    },
    errors,
    limits::VALUE_RESPONSE_BYTES,
};

/// How many shards one scan asks at the same time.
const SCAN_SHARDS_IN_FLIGHT_MAX: usize = 4;

/// Any replica answers a read of the Redis protocol, also without a lease.
const STALE_REDIS_READ: PlantedBug = PlantedBug("stale-redis-read");

type ReadResult = ValueResult<Option<ValueView>>;
/// A live value, with its replica and with that replica's current time.
type FoundValue = (Arc<Group>, ValueInfo, u64);

pub(crate) struct ReadCall<'a> {
    pub(crate) values: &'a NodeValues,
    pub(crate) selection: &'a DataSelection,
}

impl LeaderCall for ReadCall<'_> {
    type Item = ValueKey;
    type Outcome = ReadResult;

    fn destination<'a>(&'a self, key: &'a ValueKey) -> Destination<'a> {
        Destination::UserLeader(self.values.replicas.route_value(key))
    }

    fn ask(
        &self,
        leader: Option<NodeId>,
        keys: Vec<ValueKey>,
        _: Duration,
    ) -> PendingResults<'_, Option<ValueView>> {
        let Self { values, selection } = *self;
        match (leader, selection, &keys[..]) {
            (Some(node), ..) => forward_reads(&values.peers, node, &keys, selection),
            (None, DataSelection::ForUpdate { conflicts }, [key]) => {
                Box::pin(values.get_in_turn(key.clone(), *conflicts))
            }
            (None, ..) => Box::pin(values.get_values_here(keys, selection)),
        }
    }

    fn judge(&self, outcome: &ReadResult) -> AttemptVerdict {
        match outcome {
            Err(error) if error.is_unavailable() => AttemptVerdict::NotExecuted,
            _ => AttemptVerdict::Answered,
        }
    }

    fn no_leader() -> ReadResult {
        Err(ValueCallError::NoLeader)
    }

    fn outcome_unknown() -> ReadResult {
        Self::no_leader()
    }

    fn is_repeatable(&self) -> bool {
        true
    }
}

impl NodeValues {
    /// Returns a result for each key. The first value always fits into the response.
    pub fn get_values<'a>(
        &'a self,
        keys: &'a [ValueKey],
        selection: &'a DataSelection,
    ) -> PendingResults<'a, Option<ValueView>> {
        Box::pin(async move {
            if let Err(error) = self.check_format_supports_values() {
                return vec![Err(error); keys.len()];
            }
            let started_at = Instant::now();
            let call = ReadCall { values: self, selection };
            let mut results = self.holder.ask(&call, keys, Patience::default()).await;
            // Each leader has filled a response of its own.
            let mut room = ResponseRoom::default();
            for result in &mut results {
                let bytes = if let Ok(Some(view)) = result { view.data.len() } else { 0 };
                if let Err(full) = room.take(bytes) {
                    *result = Err(full);
                }
            }
            let mut calls = AnsweredCalls::default();
            for found in results.iter().flatten() {
                calls.add_read(found.is_some());
            }
            self.traffic.count_calls(calls, started_at.elapsed());
            results
        })
    }

    pub async fn get_value(&self, key: &ValueKey) -> ReadResult {
        self.get_selected(key, &DataSelection::All).await
    }

    pub async fn get_selected(&self, key: &ValueKey, selection: &DataSelection) -> ReadResult {
        let mut results = self.get_values(std::slice::from_ref(key), selection).await;
        results.pop().unwrap_or(Err(ValueCallError::NoLeader))
    }

    async fn get_in_turn(&self, key: ValueKey, conflicts: u32) -> Vec<ReadResult> {
        let turn = self.turns.wait(&key, conflicts).await;
        let results = self.get_values_here(vec![key.clone()], &DataSelection::All).await;
        if let Some(turn) = turn
            && let [Ok(found)] = &results[..]
        {
            self.turns.grant(key, turn, found.as_ref().map_or(0, |view| view.version), conflicts);
        }
        results
    }

    async fn get_values_here(
        &self,
        keys: Vec<ValueKey>,
        selection: &DataSelection,
    ) -> Vec<ReadResult> {
        let mut results = Vec::with_capacity(keys.len());
        let mut room = ResponseRoom::default();
        for (found, key) in self.find_all_on_leaders(&keys).await.into_iter().zip(&keys) {
            results.push(match found {
                Ok(Some(found)) => select_data(found, key, selection, &mut room).await,
                Ok(None) => Ok(None),
                Err(_) => Err(ValueCallError::NoLeader),
            });
        }
        results
    }

    /// Reads keys of one shard in their order, and keys of several shards at the same time.
    async fn find_all_on_leaders(&self, keys: &[ValueKey]) -> Vec<ValueResult<Option<FoundValue>>> {
        if !self.are_in_one_shard(keys.iter()) {
            return join_all(keys.iter().map(|key| self.find_on_leader(key))).await;
        }
        let mut found = Vec::with_capacity(keys.len());
        for key in keys {
            let Ok(value) = self.find_on_leader(key).await else { break };
            found.push(Ok(value));
        }
        found.resize(keys.len(), Err(ValueCallError::NoLeader));
        found
    }

    async fn find_on_leader(&self, key: &ValueKey) -> ValueResult<Option<FoundValue>> {
        let group = self
            .replicas
            .shard_for(self.replicas.route_value(key))
            .ok_or(ValueCallError::NoLeader)?;
        group.barrier(Consistency::Lease).await.map_err(|_| ValueCallError::NoLeader)?;
        let mut now_ms = group.known_time_ms().ok_or(ValueCallError::NoLeader)?;
        let log_time_ms = group.shard().log_time_ms();
        let mut found = group.shard().find_value(key);
        let has_just_expired = |it| is_expired(it, now_ms) && !is_expired(it, log_time_ms);
        if found.as_ref().is_some_and(has_just_expired) && !self.replicas.is_disk_almost_full() {
            // The log must pass the expiry first. Otherwise a touch in flight, or a new leader with
            // a slower clock, could bring back a value that a client has seen gone.
            pass_time(&group, now_ms).await?;
            now_ms = group.shard().log_time_ms();
            found = group.shard().find_value(key);
        }
        if !group.owns_value(key) {
            return Err(errors::shard_was_split().into());
        }
        Ok(found.filter(|it| !is_expired(it, now_ms)).map(|info| (group, info, now_ms)))
    }
}

/// Scans and watches. For a scan, the leaders return keys, which are merged. Then the data is read.
impl NodeValues {
    /// The shards that can have values under a prefix.
    pub fn shards_of_prefix(&self, prefix: &ValueKey) -> ValueResult<Range<u32>> {
        self.check_format_supports_values()?;
        let count = self.replicas.shard_count().ok_or_else(errors::not_initialized)?;
        let (user, ..) = prefix.parts();
        let of_user = shard_of(user, count);
        Ok(if user.is_empty() { 0..count } else { of_user..of_user + 1 })
    }

    /// Returns a page of the values under `prefix`, in byte order.
    pub fn scan_values<'a>(
        &'a self,
        prefix: &'a ValueKey,
        after: Option<Bytes>,
        limit: usize,
        selection: &'a DataSelection,
    ) -> BoxFuture<'a, ValueResult<ValueListing>> {
        Box::pin(async move {
            let limit = limit.min(VALUE_PAGE_MAX) as u32;
            let scan = ShardScan { after, limit, ..ShardScan::new(0, prefix.clone()) };
            let listing = self.replicas.read_shards(|| self.merge_shards(&scan)).await?;
            match selection {
                DataSelection::Nothing => Ok(listing),
                _ => self.add_data(prefix, listing, selection).await,
            }
        })
    }

    /// Counts the values with the user and the namespace of `scope`, whose key is empty.
    pub fn count_values(&self, scope: ValueKey) -> BoxFuture<'_, ValueResult<u64>> {
        let scan = ShardScan::new(0, scope);
        Box::pin(async move { self.replicas.read_shards(|| self.add_up_shards(&scan)).await })
    }

    async fn add_up_shards(&self, scan: &ShardScan) -> ValueResult<u64> {
        let mut parts = self.scan_each_shard(scan)?;
        let mut count = 0;
        while let Some(part) = parts.next().await {
            count += part?.count;
        }
        Ok(count)
    }

    /// Returns a page of the namespaces of the user of `scope`.
    pub(crate) fn scan_namespaces(
        &self,
        scope: ValueKey,
        after: Option<Bytes>,
    ) -> BoxFuture<'_, ValueResult<NamespaceListing>> {
        let scan = ShardScan { after, lists_namespaces: true, ..ShardScan::new(0, scope) };
        Box::pin(async move { self.replicas.read_shards(|| self.merge_namespaces(&scan)).await })
    }

    async fn merge_namespaces(&self, scan: &ShardScan) -> ValueResult<NamespaceListing> {
        let mut parts = self.scan_each_shard(scan)?;
        let mut namespaces = Vec::new();
        while let Some(part) = parts.next().await {
            let too_old = || errors::leader_too_old("listing namespaces");
            namespaces.extend(part?.listed_namespaces.ok_or_else(too_old)?);
            namespaces.sort_by(|one, other| one.len().cmp(&other.len()).then(one.cmp(other)));
            namespaces.dedup();
            namespaces.truncate(VALUE_PAGE_MAX);
        }
        let next_after = namespaces.get(VALUE_PAGE_MAX - 1).cloned();
        Ok(NamespaceListing { namespaces, next_after })
    }

    /// Makes `scan` in each shard of its prefix.
    fn scan_each_shard<'a>(
        &'a self,
        scan: &'a ShardScan,
    ) -> ValueResult<BoxStream<'a, ValueResult<ShardPage>>> {
        let shards = stream::iter(self.shards_of_prefix(&scan.prefix)?);
        let parts = shards.map(|shard| self.scan_shard(ShardScan { shard, ..scan.clone() }));
        Ok(parts.buffer_unordered(SCAN_SHARDS_IN_FLIGHT_MAX).boxed())
    }

    async fn merge_shards(&self, scan: &ShardScan) -> ValueResult<ValueListing> {
        let mut parts = self.scan_each_shard(scan)?;
        let mut page = ValueListing::default();
        while let Some(part) = parts.next().await {
            let part = part?.listing;
            // The page ends where the first shard has stopped.
            page.next_after = page.next_after.into_iter().chain(part.next_after).min();
            page.values.extend(part.values);
            page.values.retain(|value| page.next_after.as_ref().is_none_or(|end| value.key <= end));
            page.values.sort_by(|one, other| one.key.cmp(&other.key));
            shorten(&mut page, scan.limit as usize);
            shorten_long_keys(&mut page);
        }
        Ok(page)
    }

    async fn add_data(
        &self,
        scope: &ValueKey,
        mut page: ValueListing,
        selection: &DataSelection,
    ) -> ValueResult<ValueListing> {
        let keys = page.values.iter().map(|value| key_in_scope(scope, &value.key));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let results = self.get_values(&keys, selection).await;
        let is_full = |result: &ValueResult<_>| matches!(result, Err(ValueCallError::ResponseFull));
        shorten(&mut page, results.iter().position(is_full).unwrap_or(results.len()));
        // A large hash or set gets a page of its own. With other keys, it could exceed a response.
        let large_position = results.iter().position(|result| match result {
            Ok(Some(view)) => view.data.len() > VALUE_RESPONSE_BYTES,
            _ => false,
        });
        if let Some(position) = large_position {
            shorten(&mut page, position.max(1));
        }
        let (user, ..) = scope.parts();
        for (listed, result) in std::mem::take(&mut page.values).into_iter().zip(results) {
            let current = result?;
            let has_changed =
                current.as_ref().is_none_or(|view| view.version != listed.view.version);
            page.values.extend(current.map(|view| ListedValue { key: listed.key.clone(), view }));
            // The change may belong to a batch, which may have added keys that the listing lacks.
            if has_changed && !user.is_empty() {
                page.next_after = Some(listed.key);
                break;
            }
        }
        Ok(page)
    }

    /// Asks the leader of the shard, and waits through an election.
    pub fn scan_shard(&self, scan: ShardScan) -> BoxFuture<'_, ValueResult<ShardPage>> {
        Box::pin(async move {
            let mut schedule = RetrySchedule::start();
            loop {
                let shards = self.replicas.shard_count().unwrap_or(0);
                let replica = self.replicas.shard_replica(scan.shard);
                let page = match self.leaders.remote_shard_leader(scan.shard, replica.as_deref()) {
                    Some(node) => forward_scan(&self.peers, node, scan.clone(), shards).await,
                    None => self.scan_shard_here(scan.clone(), shards).await,
                };
                match page {
                    Err(error) if error.is_unavailable() && schedule.wait().await => {}
                    page => return page,
                }
            }
        })
    }

    /// `shards` is the number of shards that the caller knows.
    pub(crate) async fn scan_shard_here(
        &self,
        scan: ShardScan,
        shards: u32,
    ) -> ValueResult<ShardPage> {
        let is_splitting = self.replicas.active_split().is_some();
        let can_write = !self.replicas.is_disk_almost_full();
        let mut page = ShardPage { format: self.replicas.active_format(), ..Default::default() };
        let shard = scan.shard;
        let routing = self.key_placement().routing;
        let read = move |group: &Group, range: ShardRange| -> ValueResult<_> {
            if shards != range.shards() {
                return Err(errors::shard_was_split().into());
            }
            let now_ms = group.known_time_ms().ok_or(ValueCallError::NoLeader)?;
            let replica =
                ScannedReplica { shard: group.shard(), range, routing, now_ms, is_splitting };
            if scan.lists_namespaces {
                page.listed_namespaces = Some(replica.list_namespaces(&scan)?);
                return Ok((page, None));
            }
            replica.count(&scan, &mut page)?;
            let hides_expired = replica.list(&scan, &mut page)?;
            Ok((page, (hides_expired && can_write).then_some((group.id(), now_ms))))
        };
        let (page, time_to_pass) = self.replicas.read_shard_on_leader(shard, read).await??;
        if let Some((group, now_ms)) = time_to_pass {
            // The log must pass the expiry first, so that no slower clock brings the value back.
            let group = self.replicas.raft().group(group).ok_or(ValueCallError::NoLeader)?;
            pass_time(&group, now_ms).await.map_err(|_| ValueCallError::NoLeader)?;
        }
        Ok(page)
    }

    /// Returns when the watch has started. `caller` is `None` within this process. Only other nodes
    /// name `shards`; empty means all.
    pub fn watch_values<'a>(
        &'a self,
        caller: Option<&'a Caller>,
        filter: WatchFilter,
        shards: Vec<u32>,
    ) -> BoxFuture<'a, ValueResult<ValueChanges>> {
        Box::pin(start_watch(self, caller, filter, shards))
    }
}

/// Answers reads that need no waiting, on the caller's task. It checks the lease of each shard only
/// once, so use it only for requests that arrived before it was created.
pub struct LocalReader<'a> {
    replicas: &'a Replicas,
    shards: Arc<[Option<Arc<Group>>]>,
    /// Each shard whose lease was checked, with its current time; 0 until the time is needed.
    leased: Vec<(u32, u64)>,
    traffic: &'a TrafficHistory,
    created_at: Instant,
    answered: AnsweredCalls,
}

impl Drop for LocalReader<'_> {
    fn drop(&mut self) {
        if self.answered.reads > 0 {
            self.traffic.count_calls(self.answered, self.created_at.elapsed());
        }
    }
}

impl<'a> LocalReader<'a> {
    pub fn new(values: &'a NodeValues) -> Self {
        Self {
            replicas: &values.replicas,
            shards: values.replicas.shard_table(),
            leased: Vec::new(),
            traffic: &values.traffic,
            created_at: Instant::now(),
            answered: AnsweredCalls::default(),
        }
    }

    /// Reads a small value. Returns `None` if the read has to wait; the caller
    /// then uses [`NodeValues::get_values`].
    pub fn get(&mut self, key: &ValueKey) -> Option<Option<Value>> {
        let found = self.find(key)?;
        // The caller refuses other kinds on the usual way, where they are counted.
        if found.as_ref().is_none_or(|value| value.info().kind() == ValueKind::String) {
            self.answered.add_read(found.is_some());
        }
        Some(found)
    }

    fn find(&mut self, key: &ValueKey) -> Option<Option<Value>> {
        let shard = shard_of(self.replicas.route_value(key), self.shards.len().max(1) as u32);
        let group = self.shards.get(shard as usize)?.as_ref()?;
        let index = self.leased.iter().take_while(|(leased, _)| *leased != shard).count();
        if index == self.leased.len() {
            let range = ShardRange::new(shard, self.shards.len() as u32)?;
            let has_lease = group.has_lease() || STALE_REDIS_READ.is_planted();
            let can_read = has_lease && group.shard().range().covers(range);
            if !can_read {
                return None;
            }
            self.leased.push((shard, 0));
        }
        let Some(info) = group.shard().find_value(key) else {
            return group.owns_value(key).then_some(None);
        };
        let (_, now_ms) = &mut self.leased[index];
        if *now_ms == 0 && info.expires_at_ms().is_some() {
            *now_ms = group.known_time_ms()?;
        }
        info.into_small_value().ok().filter(|it| !is_expired(it.info(), *now_ms)).map(Some)
    }
}

/// Counts the data in a response. Any one value fits into an empty response.
#[derive(Default)]
struct ResponseRoom {
    bytes: usize,
}

impl ResponseRoom {
    fn take(&mut self, bytes: usize) -> ValueResult<()> {
        let was_empty = self.bytes == 0;
        self.bytes += bytes;
        if was_empty || self.bytes <= VALUE_RESPONSE_BYTES {
            Ok(())
        } else {
            Err(ValueCallError::ResponseFull)
        }
    }
}

async fn select_data(
    (group, info, now_ms): FoundValue,
    key: &ValueKey,
    selection: &DataSelection,
    room: &mut ResponseRoom,
) -> ReadResult {
    if info.kind() != ValueKind::String {
        // Encoding a large hash for a full response would be wasted work.
        room.take(0)?;
        let view = ValueView::of_fields(&info, now_ms, selection);
        room.take(view.data.len())?;
        reserve_reply(|| view.data.len()).await;
        return Ok(Some(view));
    }
    if matches!(selection, DataSelection::Nothing) {
        return Ok(Some(ValueView::without_data(&info, now_ms)));
    }
    room.take(info.size())?;
    match load(&group, info).await? {
        Some(value) => {
            // A read that waits for the disk has held no room, which other reads would lack.
            reserve_reply(|| value.len()).await;
            let view = ValueView::without_data(value.info(), now_ms);
            Ok(Some(ValueView { data: Bytes::from_owner(value), ..view }))
        }
        None if group.owns_value(key) => Ok(None),
        None => Err(ValueCallError::NoLeader),
    }
}

/// Gets the bytes of a value, which may wait for the disk.
pub(super) async fn load(group: &Group, info: ValueInfo) -> ValueResult<Option<Value>> {
    let info = match info.into_small_value() {
        Ok(value) => return Ok(Some(value)),
        Err(info) => info,
    };
    let read = group.shard().load_value_for_client(info).await;
    read.map_err(|error| {
        tracing::error!(%error, "cannot read a value from the disk");
        if group.may_get_stand_in() {
            ValueCallError::NoLeader
        } else {
            ValueCallError::Unreadable(Arc::new(error))
        }
    })
}
