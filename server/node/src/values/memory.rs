//! Gives each write the memory limit of its shard, and counts the refusals.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use switchboard_api::{file_storage::backup_note_key, v1::ValueRef};
use switchboard_engine::internal::{
    Command, META_GROUP, ShardRange, ValueKey, ValueOperation, ValueOutcome, ValueReply, WriteValue,
};
use switchboard_raft::shard_of;

use super::error::ValueResult;
use crate::cluster::{memory_watch::MemoryWatch, replicas::Replicas};

/// Without this note, gateways delete files that a backup refers to, and a full store needs its backup
/// most. It is one empty value, so it may exceed every limit.
fn is_backup_note(write: &WriteValue) -> bool {
    static NOTE: LazyLock<ValueRef> = LazyLock::new(backup_note_key);
    matches!(&write.operation, ValueOperation::Put(data) if data.is_empty())
        && write.key.parts() == (&[][..], &NOTE.namespace[..], &NOTE.key[..])
}

/// The memory limits of values, as this node knows them.
pub(super) struct ValueMemory {
    replicas: Arc<Replicas>,
    watch: Arc<MemoryWatch>,
}

impl ValueMemory {
    pub(super) fn new(replicas: &Arc<Replicas>, watch: &Arc<MemoryWatch>) -> Self {
        Self { replicas: replicas.clone(), watch: watch.clone() }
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
        let shares = self.replicas.memory_shares();
        let shards = self.replicas.shard_count().unwrap_or(1);
        by_shard.into_iter().filter(|(_, bytes)| *bytes > 0).all(|(shard, bytes)| {
            let Some(range) = ShardRange::new(shard, shards) else { return true };
            let group = self.replicas.read_meta(|meta| meta.group_of(range));
            self.watch.used_bytes(group).saturating_add_signed(bytes)
                <= shares.value_bytes_max(group)
        })
    }

    pub(super) fn has_too_many_notices(&self, key: &ValueKey) -> bool {
        let Some(group) = self.replicas.shard_for(self.replicas.route_value(key)) else {
            return false;
        };
        let (_, namespace, _) = key.parts();
        let bytes_max = || self.replicas.memory_shares().value_bytes_max(group.id());
        group.shard().has_expiry_rules()
            && group.shard().has_too_many_notices(namespace, bytes_max())
    }

    /// Returns a function that sets the memory limit in the writes of a command.
    pub(super) fn limiter(&self) -> impl Fn(&mut Command) {
        let shares = self.replicas.memory_shares();
        let shards = self.replicas.shard_table();
        move |command| {
            let count = (shards.len() as u32).max(1);
            let shard = self.replicas.route_command(command).map(|key| shard_of(key, count));
            let group = shard.and_then(|shard| shards.get(shard as usize)?.as_ref());
            // A command without a replica here is refused, unless the replica arrives meanwhile.
            let bytes_max = shares.value_bytes_max(group.map_or(META_GROUP, |group| group.id()));
            let writes = match command {
                Command::WriteValue(write) => std::slice::from_mut(write),
                Command::WriteBatch(batch) => &mut batch.writes,
                _ => return,
            };
            let shard = group.map(|group| group.shard()).filter(|shard| shard.has_expiry_rules());
            for write in writes {
                write.is_namespace_full = shard.is_some_and(|shard| {
                    let (_, namespace, _) = write.key.parts();
                    shard.is_marked_full(namespace)
                });
                write.memory_bytes_max = if is_backup_note(write) { u64::MAX } else { bytes_max };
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
            self.watch.note_refused_value();
        }
    }
}
