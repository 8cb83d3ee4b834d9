//! Reads values under the lease of their shard's leader.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::future::join_all;
use switchboard_engine::{FetchError, Value, ValueInfo, ValueKind, internal::ValueKey};
use switchboard_raft::{Consistency, Group, NodeId};
use switchboard_service::{budget::reserve_reply, grpc::Patience};

use super::{
    NodeValues, PendingResults,
    error::{ValueCallError, ValueResult},
    forwarding::forward_reads,
    is_expired,
    traffic::AnsweredCalls,
    view::{DataSelection, ValueView},
};
use crate::{
    cluster::{
        holding::{AttemptVerdict, Destination, LeaderCall},
        replicas::pass_time,
    },
    errors,
    limits::VALUE_RESPONSE_BYTES,
};

/// A follower looks at this many keys of a read to guess the size of its values.
const SAMPLED_KEYS_MAX: usize = 8;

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
            (Some(node), ..) => {
                let value_bytes = values.guess_largest_value(&keys, selection);
                forward_reads(&values.peers, node, &keys, selection, value_bytes)
            }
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
            if let Err(error) = self.replicas.check_serving() {
                return vec![Err(error.into()); keys.len()];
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

    /// Asks this node's replicas, which may be behind. Returns 0 if it has none.
    fn guess_largest_value(&self, keys: &[ValueKey], selection: &DataSelection) -> usize {
        if matches!(selection, DataSelection::Nothing | DataSelection::Fields(_)) {
            return 0;
        }
        let measure = |key| {
            let replica = self.replicas.shard_for(self.replicas.route_value(key))?;
            Some(replica.shard().find_value(key)?.size())
        };
        keys.iter().take(SAMPLED_KEYS_MAX).filter_map(measure).max().unwrap_or(0)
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
    read.map_err(|error| explain_failed_read(group, error))
}

pub(crate) fn explain_failed_read(group: &Group, error: FetchError) -> ValueCallError {
    tracing::error!(%error, "cannot read a value from the disk");
    if group.may_get_stand_in() {
        ValueCallError::NoLeader
    } else {
        ValueCallError::Unreadable(Arc::new(error))
    }
}
