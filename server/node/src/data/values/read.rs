//! Reads values under the lease of their shard's leader.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, future::join_all};
use switchboard_api::v1::{self, ItemStatus, get_values_response};
use switchboard_engine::{
    Command, Fields, ShardRange, Value, ValueInfo, ValueKey, ValueKind, planted::PlantedBug,
};
use switchboard_raft::{Consistency, Group, shard_of};
use tonic::Status;

use super::{Values, describe, engine_key, is_expired};
use crate::{
    cluster::{
        forwarding::batches::BatchRequest as _,
        replicas::{check_owner, propose},
    },
    errors,
    limits::VALUE_RESPONSE_BYTES,
};

/// Any replica answers a read of the Redis protocol, also without a lease.
const STALE_REDIS_READ: PlantedBug = PlantedBug("stale-redis-read");

type GetResult = get_values_response::Result;
/// A live value, with its replica and with that replica's current time.
type FoundValue = (Arc<Group>, ValueInfo, u64);

impl Values {
    pub(crate) async fn get_values(
        &self,
        request: v1::GetValuesRequest,
    ) -> Result<Vec<GetResult>, Status> {
        self.check_format_supports_values()?;
        let is_temporary = |status| status == ItemStatus::Unavailable;
        let mut results = self
            .answer_with_retries(request, is_temporary, |it| self.get_values_locally(it))
            .await?;
        // Each leader has filled a response of its own.
        let mut room = ResponseRoom::default();
        for result in &mut results {
            if !room.take(result.value.as_ref().map_or(0, |it| it.data.len())) {
                *result = v1::GetValuesRequest::status_only_result(ItemStatus::TooLarge);
            }
        }
        Ok(results)
    }

    pub(crate) async fn get_value(
        &self,
        key: v1::ValueRef,
    ) -> Result<Option<v1::StoredValue>, Status> {
        self.get_one(v1::GetValuesRequest { keys: vec![key], ..Default::default() }).await
    }

    /// Like [`Self::get_values`], for a request with one key.
    pub(crate) async fn get_one(
        &self,
        request: v1::GetValuesRequest,
    ) -> Result<Option<v1::StoredValue>, Status> {
        let result = self.get_values(request).await?.pop();
        let answered = result.filter(|it| it.status() == ItemStatus::Ok);
        answered.map(|it| it.value).ok_or_else(errors::no_leader_of_value)
    }

    pub(crate) async fn get_values_locally(
        &self,
        request: v1::GetValuesRequest,
    ) -> Result<v1::GetValuesResponse, Status> {
        let found = self.find_all_on_leaders(&request.keys).await;
        let (mut results, mut room) = (Vec::with_capacity(found.len()), ResponseRoom::default());
        for (found, name) in found.into_iter().zip(&request.keys) {
            let (status, value) = match found {
                None => (ItemStatus::Unavailable, None),
                Some(None) => (ItemStatus::Ok, None),
                Some(Some(_)) if room.is_full() && !request.without_data => {
                    (ItemStatus::TooLarge, None)
                }
                Some(Some((_, info, now_ms))) if info.kind() != ValueKind::String => {
                    let value = read_fields(&info, now_ms, &request);
                    match room.take(value.data.len()) {
                        true => (ItemStatus::Ok, Some(value)),
                        false => (ItemStatus::TooLarge, None),
                    }
                }
                Some(Some((_, info, now_ms))) if request.without_data => {
                    (ItemStatus::Ok, Some(describe(&info, now_ms)))
                }
                Some(Some((_, info, _))) if !room.take(info.size()) => (ItemStatus::TooLarge, None),
                Some(Some((group, info, now_ms))) => match load(&group, info, now_ms).await? {
                    None if !group.owns(name.routing_key()) => (ItemStatus::Unavailable, None),
                    value => (ItemStatus::Ok, value),
                },
            };
            results.push(GetResult { status: status.into(), value });
        }
        Ok(v1::GetValuesResponse { results })
    }

    /// Reads keys of one shard in their order, and keys of several shards at the same time. `None`
    /// for a key that has to be asked for again.
    async fn find_all_on_leaders(&self, names: &[v1::ValueRef]) -> Vec<Option<Option<FoundValue>>> {
        if self.count_in_first_shard(names.iter().map(v1::ValueRef::routing_key)).0 < names.len() {
            return join_all(names.iter().map(|it| self.find_on_leader(it).map(Result::ok))).await;
        }
        let mut found = Vec::with_capacity(names.len());
        for name in names {
            let Ok(value) = self.find_on_leader(name).await else { break };
            found.push(Some(value));
        }
        found.resize_with(names.len(), || None);
        found
    }

    async fn find_on_leader(&self, name: &v1::ValueRef) -> Result<Option<FoundValue>, Status> {
        let (group, key) =
            (self.replicas.replica_for_user(name.routing_key())?, engine_key(name, &name.key)?);
        group.barrier(Consistency::Lease).await.map_err(|it| errors::from_barrier_error(&it))?;
        let mut now_ms = group.known_time_ms().ok_or_else(errors::no_leader_of_value)?;
        let log_time_ms = group.shard().log_time_ms();
        let mut found = group.shard().find_value(&key);
        let has_just_expired = |it| is_expired(it, now_ms) && !is_expired(it, log_time_ms);
        if found.as_ref().is_some_and(has_just_expired) && !self.replicas.is_disk_almost_full() {
            // The log must pass the expiry first. Otherwise a touch in flight, or a new leader with
            // a slower clock, could bring back a value that a client has seen gone.
            propose(&group, Command::Tick).await?;
            now_ms = group.shard().log_time_ms();
            found = group.shard().find_value(&key);
        }
        check_owner(&group, name.routing_key())?;
        Ok(found.filter(|it| !is_expired(it, now_ms)).map(|info| (group, info, now_ms)))
    }
}

/// Answers reads that need no waiting, on the caller's task. It checks the lease of each shard only
/// once, so use it only for requests that arrived before it was created.
pub(crate) struct LocalReader {
    shards: Arc<[Option<Arc<Group>>]>,
    /// Each shard whose lease was checked, with its current time; 0 until the time is needed.
    leased: Vec<(u32, u64)>,
}

impl LocalReader {
    pub(crate) fn new(values: &Values) -> Self {
        Self { shards: values.replicas.shard_table(), leased: Vec::new() }
    }

    /// Reads a small value that belongs to no user. Returns `None` if the read has to wait; the caller
    /// then uses [`Values::get_values`].
    pub(crate) fn get(&mut self, namespace: &[u8], key: &[u8]) -> Option<Option<Value>> {
        let shard = shard_of(key, self.shards.len().max(1) as u32);
        let group = self.shards.get(shard as usize)?.as_ref()?;
        let index = self.leased.iter().take_while(|it| it.0 != shard).count();
        if index == self.leased.len() {
            let range = ShardRange::new(shard, self.shards.len() as u32)?;
            let has_lease = group.has_lease() || STALE_REDIS_READ.is_planted();
            let can_read = has_lease && group.shard().range().covers(range);
            self.leased.push(can_read.then_some((shard, 0))?);
        }
        let Some(info) = group.shard().find_value(&ValueKey::new(&[], namespace, key).ok()?) else {
            return group.owns(key).then_some(None);
        };
        let now_ms = &mut self.leased[index].1;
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
    fn take(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        self.bytes == bytes || !self.is_full()
    }

    fn is_full(&self) -> bool {
        self.bytes > VALUE_RESPONSE_BYTES
    }
}

/// Describes a hash or a set, with the fields that `request` asks for.
pub(crate) fn read_fields(
    info: &ValueInfo,
    now_ms: u64,
    request: &v1::GetValuesRequest,
) -> v1::StoredValue {
    let all = info.fields().unwrap_or_default();
    let data = match &request.field_names[..] {
        _ if request.without_data => Bytes::new(),
        [] => all.encode(),
        names => all.named_in(&Fields::from_iter(names.iter().map(|name| (name, b"")))).encode(),
    };
    v1::StoredValue { data, fields: all.len() as u32, ..describe(info, now_ms) }
}

pub(super) async fn load(
    group: &Group,
    info: ValueInfo,
    now_ms: u64,
) -> Result<Option<v1::StoredValue>, Status> {
    let value = match info.into_small_value() {
        Ok(value) => Some(value),
        Err(info) => {
            let shard = group.shard().clone();
            let read = tokio::task::spawn_blocking(move || shard.load_value(info)).await;
            let read = read.map_err(|error| errors::internal(error.to_string()))?;
            read.map_err(|error| errors::unreadable_value(&error))?
        }
    };
    Ok(value.map(|value| {
        let described = describe(value.info(), now_ms);
        v1::StoredValue { data: Bytes::from_owner(value), ..described }
    }))
}
