//! Gives each write the memory limit of its shard, and says when a limit is reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use switchboard_api::alarm;
use switchboard_engine::{
    GroupId,
    internal::{Command, META_GROUP, ShardRange, ValueKey, ValueOutcome, ValueReply},
};
use switchboard_raft::shard_of;

use super::error::ValueResult;
use crate::cluster::{
    memory_watch::{MemoryAllowance, MemoryWatch},
    replicas::Replicas,
};

/// A write that was refused for lack of memory raises an alarm for this time.
const VALUE_MEMORY_ALARM_TIME: Duration = Duration::from_secs(60);

impl MemoryAllowance {
    /// The memory that the values of a group may take.
    pub(super) fn bytes_max(&self, group: GroupId) -> u64 {
        // A limit of 0 still lets writes succeed that need no more memory.
        if self.is_exhausted { 0 } else { self.shares.bytes_max(group) }
    }
}

/// The memory limits of values, as this node knows them.
pub(super) struct ValueMemory {
    replicas: Arc<Replicas>,
    watch: Arc<MemoryWatch>,
    /// When a write was last refused for lack of memory. The lock is held for one access.
    last_refusal: Mutex<Option<Instant>>,
}

impl ValueMemory {
    pub(super) fn new(replicas: &Arc<Replicas>, watch: &Arc<MemoryWatch>) -> Self {
        Self { replicas: replicas.clone(), watch: watch.clone(), last_refusal: Mutex::default() }
    }

    pub(super) fn allowance(&self) -> MemoryAllowance {
        self.watch.allowance()
    }

    pub(super) fn watch(&self) -> &MemoryWatch {
        &self.watch
    }

    pub(super) fn has_room_for<'a>(
        &self,
        growth: impl Iterator<Item = (&'a ValueKey, i64)>,
    ) -> bool {
        let mut by_shard = BTreeMap::<u32, i64>::new();
        for (key, bytes) in growth {
            let shard =
                shard_of(self.replicas.route_value(key), self.replicas.shard_count().unwrap_or(1));
            *by_shard.entry(shard).or_default() += bytes;
        }
        let allowance = self.allowance();
        let shards = self.replicas.shard_count().unwrap_or(1);
        by_shard.into_iter().filter(|(_, bytes)| *bytes > 0).all(|(shard, bytes)| {
            let Some(range) = ShardRange::new(shard, shards) else { return true };
            let group = self.replicas.read_meta(|meta| meta.group_of(range));
            self.watch.used_bytes(group).saturating_add_signed(bytes) <= allowance.bytes_max(group)
        })
    }

    /// Returns a function that sets the memory limit in the writes of a command.
    pub(super) fn limiter(&self) -> impl Fn(&mut Command) {
        let allowance = self.allowance();
        let shards = self.replicas.shard_table();
        move |command| {
            let count = (shards.len() as u32).max(1);
            let shard = self.replicas.route_command(command).map(|key| shard_of(key, count));
            let group = shard.and_then(|shard| shards.get(shard as usize)?.as_ref());
            // A command without a replica here is refused, unless the replica arrives meanwhile.
            let bytes_max = allowance.bytes_max(group.map_or(META_GROUP, |group| group.id()));
            let writes = match command {
                Command::WriteValue(write) => std::slice::from_mut(write),
                Command::WriteBatch(batch) => &mut batch.writes,
                _ => return,
            };
            for write in writes {
                write.memory_bytes_max = bytes_max;
                write.counts_compactly = true;
            }
        }
    }

    pub(super) fn note_refusals(&self, results: &[ValueResult<ValueReply>]) {
        let replies = results.iter().flatten();
        let count = replies.filter(|reply| reply.outcome == ValueOutcome::MemoryFull).count();
        self.count_refusals(count as u64);
    }

    pub(super) fn count_refusals(&self, count: u64) {
        if count > 0 {
            metrics::counter!("switchboard_store_value_memory_full_total").increment(count);
            *self.last_refusal.lock() = Some(Instant::now());
        }
    }

    pub(super) fn refuses_writes(&self) -> bool {
        let refusal = *self.last_refusal.lock();
        self.allowance().is_exhausted
            || refusal.is_some_and(|at| at.elapsed() < VALUE_MEMORY_ALARM_TIME)
    }

    pub(super) fn alarms(&self) -> impl Iterator<Item = (&'static str, String)> {
        let at_limit = self.explain_limit().map(|text| (alarm::MEMORY, text));
        at_limit.into_iter().chain(self.watch.alarm())
    }

    /// The text of an alarm, if values are at a memory limit or close to it.
    fn explain_limit(&self) -> Option<String> {
        // The node that is exhausted explains the refusals that it causes.
        let refusal = *self.last_refusal.lock();
        let is_recent = refusal.is_some_and(|at| at.elapsed() < VALUE_MEMORY_ALARM_TIME);
        let state = if is_recent && !self.allowance().is_exhausted {
            "have reached `limits.value_memory_bytes_max`, and writes are refused"
        } else if self.watch.is_near_limit() {
            "have almost reached `limits.value_memory_bytes_max`"
        } else {
            return None;
        };
        let remedy = match self.watch.configured_bytes_max {
            0 => "give the smallest node more memory",
            _ => "raise the limit",
        };
        Some(format!("the values {state}: delete some, or {remedy}"))
    }
}
