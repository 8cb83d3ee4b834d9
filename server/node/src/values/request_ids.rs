//! Gives writes the ids by which a shard recognises their repeats.

use std::collections::BTreeMap;

use switchboard_engine::internal::{Command, ValueBatch, WriteValue, limits::SHARDS_MAX};
use switchboard_raft::shard_of;

use super::NodeValues;

impl NodeValues {
    /// An SDK gives one id to several writes if their whole keys select different shards. Hash tags can
    /// bring them into one shard, so the id of such a write gets the shard of its whole key mixed in.
    pub(super) fn separate_id(&self, command: &mut Command) {
        let whole_key = command.routing_key();
        if whole_key == self.replicas.route_command(command) {
            return;
        }
        let shard = shard_of(whole_key.unwrap_or_default(), SHARDS_MAX);
        if let Command::WriteValue(WriteValue { request: Some((id, _)), .. })
        | Command::WriteBatch(ValueBatch { request: Some((id, _)), .. }) = command
        {
            *id = tag_with_shard(*id, shard);
        }
    }

    /// Gives request ids to the commands that have none. Each shard gets consecutive ones, so that it
    /// has few to remember.
    pub(super) fn assign_ids(&self, commands: &mut [Command], first_id: u128, sequence: u64) {
        // During a split, two neighbours share their memory of ids.
        let pairs = self.replicas.shard_count().unwrap_or(1) / 2;
        let mut next_ids = BTreeMap::new();
        for command in commands {
            let routing_key = || self.replicas.route_command(command).unwrap_or_default();
            let pair = if pairs > 1 { shard_of(routing_key(), pairs) } else { 0 };
            if let Command::WriteValue(WriteValue { request: request @ None, .. })
            | Command::WriteBatch(ValueBatch { request: request @ None, .. }) = command
            {
                let id = next_ids.entry(pair).or_insert(first_id);
                *request = Some((id.to_be_bytes(), sequence));
                *id = id.wrapping_add(1);
            }
        }
    }
}

/// Changes the first four bytes of `id`, also for shard 0. Consecutive ids stay consecutive.
fn tag_with_shard(id: [u8; 16], shard: u32) -> [u8; 16] {
    let tag = (1 + u128::from(shard)) << 96;
    (u128::from_be_bytes(id) ^ tag).to_be_bytes()
}
