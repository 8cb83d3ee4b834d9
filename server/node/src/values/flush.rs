//! Empties namespaces, with one write for each shard.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_engine::{Expiry, ValueKey, ValueOperation, ValueOutcome, WriteValue};
use switchboard_raft::shard_of;

use super::{
    NodeValues,
    error::{ValueCallError, ValueResult},
};
use crate::errors;

impl NodeValues {
    /// Removes all values without a user.
    pub async fn flush(self: &Arc<Self>, namespaces: &[Bytes]) -> ValueResult<()> {
        let mut flushed = 0;
        let mut shards = self.replicas.shard_count().unwrap_or(1);
        // A shard that was split meanwhile has flushed only one half, and says so.
        while flushed < shards {
            flushed = shards;
            let mut writes = Vec::new();
            for key in find_key_of_each_shard(shards) {
                for namespace in namespaces {
                    let name = ValueKey::new(&[], namespace, &key)?;
                    writes.push(WriteValue::new(name, ValueOperation::Flush, Expiry::Never));
                }
            }
            for writes in writes.chunks(ITEMS_PER_BATCH_MAX) {
                for result in self.write_values(writes.to_vec()).await? {
                    // A flush can be repeated, whatever has become of it.
                    let reply = result.map_err(|error| errors::not_yet(&error.to_string()))?;
                    if !matches!(reply.outcome, ValueOutcome::Applied | ValueOutcome::NotFound) {
                        return Err(ValueCallError::OutcomeUnknown);
                    }
                    shards = shards.max(reply.number as u32);
                }
            }
        }
        Ok(())
    }
}

fn find_key_of_each_shard(shards: u32) -> Vec<Bytes> {
    let mut keys = BTreeMap::new();
    let mut number = 0_u64;
    while keys.len() < shards as usize {
        let key = number.to_le_bytes();
        keys.entry(shard_of(&key, shards)).or_insert_with(|| Bytes::copy_from_slice(&key));
        number += 1;
    }
    keys.into_values().collect()
}
