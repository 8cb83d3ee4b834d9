//! Empties namespaces, with one write for each shard.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{ValueRef, ValueWrite, value_write::Operation},
};
use switchboard_raft::shard_of;
use tonic::Status;

use super::Values;

impl Values {
    /// Removes all values without a user.
    pub(crate) async fn flush(self: &Arc<Self>, namespaces: &[Bytes]) -> Result<(), Status> {
        let (mut flushed, mut shards) = (0, self.replicas.shard_count().unwrap_or(1));
        // A shard that was split meanwhile has flushed only one half, and says so.
        while flushed < shards {
            flushed = shards;
            let mut writes = Vec::new();
            for key in find_key_of_each_shard(shards) {
                writes.extend(namespaces.iter().cloned().map(|namespace| {
                    let name = ValueRef { namespace, ..ValueRef::new(key.clone()) };
                    ValueWrite::new(Operation::FlushShard, name)
                }));
            }
            for writes in writes.chunks(ITEMS_PER_BATCH_MAX) {
                for result in self.write_values(writes.to_vec()).await? {
                    result.refusal().map_or(Ok(()), |why| Err(Status::unavailable(why)))?;
                    shards = shards.max(result.number as u32);
                }
            }
        }
        Ok(())
    }
}

fn find_key_of_each_shard(shards: u32) -> Vec<Bytes> {
    let (mut keys, mut number) = (BTreeMap::new(), 0_u64);
    while keys.len() < shards as usize {
        let key = number.to_le_bytes();
        keys.entry(shard_of(&key, shards)).or_insert_with(|| Bytes::copy_from_slice(&key));
        number += 1;
    }
    keys.into_values().collect()
}
