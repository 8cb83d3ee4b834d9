//! The key-value store, for gRPC, HTTP and the Redis protocol. Each of them validates its requests.
//!
//! ```text
//!  any node: get_values, write_values, scan_values ── retry.rs: repeats through an election ──┐
//!  the shard's leader: read.rs, write.rs, scan.rs ◀───────────────────────────────────────────┘
//! ```
//! Any replica can serve a watch. A program that contains the node enters at `in_process.rs`.

mod atomic_batches;
mod flush;
mod formats;
mod in_process;
pub(crate) mod memory;
pub(crate) mod read;
mod retry;
mod scan;
pub(crate) mod write;
mod write_batches;

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use parking_lot::Mutex;
use switchboard_api::{
    limits as contract,
    v1::{self, value_service_client::ValueServiceClient, watch_values_response::Change},
};
use switchboard_engine::{
    CellId, Value, ValueChange, ValueInfo, ValueKey, ValueKind, ValueLimitError,
    limits as engine_limits,
};
use switchboard_raft::{Group, shard_of};
use switchboard_transport::RequestIdPool;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

use crate::{
    cluster::{forwarding::Forwarder, leaders::Leaders, replicas::Replicas, watches::ShardWatch},
    errors,
    limits::VALUE_CHANGES_MAX,
};

/// Reads, writes and lists values, on this node or through the leaders of their shards.
pub struct Values {
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    forwarder: Arc<Forwarder>,
    /// The limit for all shards together.
    memory_bytes_max: u64,
    request_ids: RequestIdPool,
    open_batches: write_batches::OpenBatches,
    /// Shards that have long had no leader. Requests for their values fail at once.
    lost_shards: Mutex<BTreeSet<u32>>,
    /// Other cells that are known to have hashes, sets and long values.
    cells_with_fields: Mutex<BTreeSet<CellId>>,
    last_memory_refusal: Mutex<Option<Instant>>,
}

impl Values {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        leaders: &Arc<Leaders>,
        forwarder: &Arc<Forwarder>,
        memory_bytes_max: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            leaders: leaders.clone(),
            forwarder: forwarder.clone(),
            memory_bytes_max,
            request_ids: RequestIdPool::default(),
            open_batches: Mutex::default(),
            lost_shards: Mutex::default(),
            cells_with_fields: Mutex::default(),
            last_memory_refusal: Mutex::default(),
        })
    }

    /// The memory that the values of all shards together may take.
    pub fn memory_bytes_max(&self) -> u64 {
        self.memory_bytes_max
    }

    /// How many of the first `keys` have the shard of the first one, and that shard.
    pub(crate) fn count_in_first_shard<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a [u8]>,
    ) -> (usize, u32) {
        let shards = self.replicas.shard_count().unwrap_or(1);
        let Some(first) = keys.next().map(|key| shard_of(key, shards)) else { return (0, 0) };
        (1 + keys.take_while(|key| shards == 1 || shard_of(key, shards) == first).count(), first)
    }
}

/// Builds the engine's key from `key` and from the user and namespace of `scope`.
pub(crate) fn engine_key(scope: &v1::ValueRef, key: &[u8]) -> Result<ValueKey, Status> {
    ValueKey::new(&scope.user, &scope.namespace, key).map_err(errors::value_limit)
}

pub(crate) fn to_value(key: &ValueKey, stored: v1::StoredValue) -> Result<Value, ValueLimitError> {
    let expires_at_ms = Some(stored.expires_at_ms).filter(|at_ms| *at_ms != 0);
    Value::from_remote(key, engine_kind(stored.kind()), stored.version, expires_at_ms, stored.data)
}

fn engine_kind(kind: v1::ValueKind) -> ValueKind {
    match kind {
        v1::ValueKind::String => ValueKind::String,
        v1::ValueKind::Hash => ValueKind::Hash,
        v1::ValueKind::Set => ValueKind::Set,
    }
}

fn is_expired(info: &ValueInfo, now_ms: u64) -> bool {
    info.expires_at_log_time_ms().is_some_and(|at_ms| at_ms <= now_ms)
}

/// Converts the metadata of a value to a message without key and data.
pub(crate) fn describe(info: &ValueInfo, now_ms: u64) -> v1::StoredValue {
    let (version, expires_at_ms) = (info.version(), info.expires_at_ms().unwrap_or(0));
    let ttl_ms = info.expires_at_log_time_ms().map_or(0, |at_ms| at_ms.saturating_sub(now_ms));
    let kind = match info.kind() {
        ValueKind::Hash => v1::ValueKind::Hash,
        ValueKind::Set => v1::ValueKind::Set,
        _ => v1::ValueKind::String,
    };
    let (size, kind) = (info.size() as u32, kind.into());
    v1::StoredValue { size, kind, version, expires_at_ms, ttl_ms, ..Default::default() }
}

fn describe_with_key(info: &ValueInfo, now_ms: u64) -> v1::StoredValue {
    v1::StoredValue { key: Bytes::copy_from_slice(info.key()), ..describe(info, now_ms) }
}

const _: () = {
    assert!(contract::VALUE_BYTES_MAX == engine_limits::VALUE_BYTES_MAX);
    assert!(contract::FIELDS_BYTES_MAX == engine_limits::FIELDS_BYTES_MAX);
    assert!(
        contract::FIELDS_BYTES_MAX + contract::RESPONSE_BYTES_MAX
            < contract::GRPC_MESSAGE_BYTES_MAX
    );
    assert!(contract::VALUE_KEY_BYTES_MAX == engine_limits::VALUE_KEY_BYTES_MAX);
    assert!(contract::NAMESPACE_BYTES_MAX == engine_limits::NAMESPACE_BYTES_MAX);
    assert!(contract::VALUE_BYTES_MAX <= crate::limits::VALUE_RESPONSE_BYTES);
};

impl ShardWatch for v1::WatchValuesRequest {
    type Event = v1::WatchValuesResponse;

    fn shards_mut(&mut self) -> &mut Vec<u32> {
        &mut self.shards
    }

    fn follow_replica(&self, replica: &Group) -> Result<BoxStream<'static, Self::Event>, Status> {
        let (scope, all_removals) = (self.prefix.clone().unwrap_or_default(), self.all_removals);
        let prefix =
            if all_removals { ValueKey::without_user() } else { engine_key(&scope, &scope.key)? };
        let (sender, changes) = mpsc::channel(VALUE_CHANGES_MAX);
        let subscription = replica.shard().watch_values(prefix, move |change, info| {
            let is_removal = matches!(change, ValueChange::Deleted | ValueChange::Expired);
            (all_removals && !is_removal) || sender.try_send((change, info)).is_ok()
        });
        let events = ReceiverStream::new(changes).map(move |(change, info)| {
            let _lasts_as_long_as_the_stream = &subscription;
            build_event(change, &info, all_removals)
        });
        Ok(events.boxed())
    }

    async fn follow_node(self, node: Channel) -> Result<Streaming<Self::Event>, Status> {
        Ok(ValueServiceClient::new(node).watch(self).await?.into_inner())
    }
}

fn build_event(
    change: ValueChange,
    info: &ValueInfo,
    has_namespace: bool,
) -> v1::WatchValuesResponse {
    let change = match change {
        ValueChange::Touched => Change::Touched,
        ValueChange::Deleted | ValueChange::Dropped => Change::Deleted,
        ValueChange::Expired => Change::Expired,
        _ => Change::Written,
    };
    v1::WatchValuesResponse {
        change: change.into(),
        value: Some(describe_with_key(info, u64::MAX)),
        namespace: Bytes::copy_from_slice(if has_namespace { info.namespace() } else { &[] }),
    }
}
