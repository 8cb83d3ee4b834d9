//! Divides the memory limit of the values among the shards, and says when it is reached.

use std::time::Instant;

use switchboard_engine::{Command, FORMAT_COMPACT_VALUES, MetaState, ValueOutcome, ValueReply};

use super::{Values, error::ValueResult};
use crate::limits::{VALUE_MEMORY_ALARM_PERCENT, VALUE_MEMORY_ALARM_TIME};

/// The memory that the values of one shard may take.
pub(super) struct ShardMemoryLimit {
    pub(super) bytes_max: u64,
    /// See [`switchboard_engine::WriteValue::counts_compactly`].
    counts_compactly: bool,
}

impl ShardMemoryLimit {
    pub(super) fn set_on(&self, command: &mut Command) {
        let writes = match command {
            Command::WriteValue(write) => std::slice::from_mut(write),
            Command::WriteBatch(batch) => &mut batch.writes,
            _ => return,
        };
        for write in writes {
            write.memory_bytes_max = self.bytes_max;
            write.counts_compactly = self.counts_compactly;
        }
    }
}

impl Values {
    /// The memory that the values of all shards together may take.
    pub fn memory_bytes_max(&self) -> u64 {
        match self.configured_bytes_max {
            0 => self.memory.allowance().default_bytes_max,
            configured => configured,
        }
    }

    fn shard_part_bytes(&self, meta: &MetaState) -> u64 {
        // During a split, a group still has the values of two shards.
        let groups = meta.split().map_or(meta.shards(), |it| it.range.shards());
        self.memory_bytes_max() / u64::from(groups.max(1))
    }

    pub(super) fn shard_memory_limit(&self) -> ShardMemoryLimit {
        // A limit of 0 still lets writes succeed that need no more memory.
        let is_exhausted = self.memory.allowance().is_exhausted;
        self.replicas.read_meta(|meta| ShardMemoryLimit {
            bytes_max: if is_exhausted { 0 } else { self.shard_part_bytes(meta) },
            counts_compactly: meta.format() >= FORMAT_COMPACT_VALUES,
        })
    }

    pub(super) fn note_memory_refusals(&self, results: &[ValueResult<ValueReply>]) {
        let replies = results.iter().flatten();
        let count = replies.filter(|reply| reply.outcome == ValueOutcome::MemoryFull).count();
        self.count_memory_refusals(count as u64);
    }

    pub(super) fn count_memory_refusals(&self, count: u64) {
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

    /// The text of an alarm, if a shard on this node is at its memory limit or close to it.
    fn explain_memory_limit(&self) -> Option<String> {
        let part_bytes = self.replicas.read_meta(|meta| self.shard_part_bytes(meta));
        let alarm_bytes = part_bytes / 100 * VALUE_MEMORY_ALARM_PERCENT;
        let replicas = self.replicas.shard_replicas();
        // The node that is exhausted explains the refusals that it causes.
        let refusal = *self.last_memory_refusal.lock();
        let refusal = refusal.filter(|_| !self.memory.allowance().is_exhausted);
        let state = if refusal.is_some_and(|at| at.elapsed() < VALUE_MEMORY_ALARM_TIME) {
            "have reached their part of `limits.value_memory_bytes_max`, and writes are refused"
        } else if replicas.iter().any(|it| it.shard().value_stats().memory_bytes > alarm_bytes) {
            "have almost reached their part of `limits.value_memory_bytes_max`"
        } else {
            return None;
        };
        let remedy = match self.configured_bytes_max {
            0 => "give the smallest node more memory",
            _ => "raise the limit",
        };
        Some(format!("the values of a shard {state}: delete some, or {remedy}"))
    }
}
