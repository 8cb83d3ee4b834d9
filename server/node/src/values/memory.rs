//! Gives each write the memory limit of its shard, and says when a limit is reached.

use std::collections::BTreeMap;
use std::time::Instant;

use switchboard_engine::{
    Command, FormatFeature, GroupId, META_GROUP, ShardRange, ValueKey, ValueOutcome, ValueReply,
};
use switchboard_raft::shard_of;

use super::{NodeValues, error::ValueResult};
use crate::{cluster::memory_watch::MemoryAllowance, limits::VALUE_MEMORY_ALARM_TIME};

impl MemoryAllowance {
    /// The memory that the values of a group may take.
    pub(super) fn bytes_max(&self, group: GroupId) -> u64 {
        // A limit of 0 still lets writes succeed that need no more memory.
        if self.is_exhausted { 0 } else { self.shares.bytes_max(group) }
    }
}

impl NodeValues {
    /// The memory that the values of all shards together may take, if the shards are equally large.
    pub fn memory_bytes_max(&self) -> u64 {
        self.memory.allowance().shares.total_bytes_max
    }

    /// The memory that the values of the replicas on this node may take.
    pub fn own_memory_bytes_max(&self) -> u64 {
        self.memory.own_bytes_max()
    }

    /// Whether each shard has the memory for the growth of its keys, as far as this node knows.
    pub fn has_memory_for<'a>(&self, growth: impl Iterator<Item = (&'a ValueKey, i64)>) -> bool {
        let mut by_shard = BTreeMap::<u32, i64>::new();
        for (key, bytes) in growth {
            *by_shard.entry(self.shard_of(self.replicas.route_value(key))).or_default() += bytes;
        }
        let allowance = self.memory.allowance();
        let shards = self.replicas.shard_count().unwrap_or(1);
        by_shard.into_iter().filter(|(_, bytes)| *bytes > 0).all(|(shard, bytes)| {
            let Some(range) = ShardRange::new(shard, shards) else { return true };
            let group = self.replicas.read_meta(|meta| meta.group_of(range));
            self.memory.used_bytes(group).saturating_add_signed(bytes) <= allowance.bytes_max(group)
        })
    }

    /// Returns a function that sets the memory limit in the writes of a command.
    pub(super) fn memory_limiter(&self) -> impl Fn(&mut Command) {
        let allowance = self.memory.allowance();
        let shards = self.replicas.shard_table();
        let counts_compactly = self.replicas.supports(FormatFeature::CompactValues);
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
                write.counts_compactly = counts_compactly;
            }
        }
    }

    pub(super) fn note_memory_refusals(&self, results: &[ValueResult<ValueReply>]) {
        let replies = results.iter().flatten();
        let count = replies.filter(|reply| reply.outcome == ValueOutcome::MemoryFull).count();
        self.count_memory_refusals(count as u64);
    }

    pub fn count_memory_refusals(&self, count: u64) {
        if count > 0 {
            metrics::counter!("switchboard_store_value_memory_full_total").increment(count);
            *self.last_memory_refusal.lock() = Some(Instant::now());
        }
    }

    /// The bytes that this process uses, and those of its machine. 0 stands for unknown.
    pub fn memory_usage(&self) -> (u64, u64) {
        self.memory.usage()
    }

    /// Whether writes are refused for lack of memory, or lately were.
    pub fn refuses_for_memory(&self) -> bool {
        let refusal = *self.last_memory_refusal.lock();
        self.memory.allowance().is_exhausted
            || refusal.is_some_and(|at| at.elapsed() < VALUE_MEMORY_ALARM_TIME)
    }

    /// The names and texts of the alarms about memory.
    pub fn memory_alarms(&self) -> impl Iterator<Item = (&'static str, String)> {
        let at_limit = self.explain_memory_limit().map(|text| ("memory", text));
        at_limit.into_iter().chain(self.memory.alarm())
    }

    /// The text of an alarm, if values are at a memory limit or close to it.
    fn explain_memory_limit(&self) -> Option<String> {
        // The node that is exhausted explains the refusals that it causes.
        let refusal = *self.last_memory_refusal.lock();
        let is_recent = refusal.is_some_and(|at| at.elapsed() < VALUE_MEMORY_ALARM_TIME);
        let state = if is_recent && !self.memory.allowance().is_exhausted {
            "have reached `limits.value_memory_bytes_max`, and writes are refused"
        } else if self.memory.is_near_limit() {
            "have almost reached `limits.value_memory_bytes_max`"
        } else {
            return None;
        };
        let remedy = match self.memory.configured_bytes_max {
            0 => "give the smallest node more memory",
            _ => "raise the limit",
        };
        Some(format!("the values {state}: delete some, or {remedy}"))
    }
}
