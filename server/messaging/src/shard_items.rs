//! Divides a batch by shard, so that each replica is found and checked once.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use switchboard_api::shard_of;
use switchboard_engine::{SessionRecord, Shard, ShardRange};
use switchboard_node::Replicas;
use switchboard_raft::{Consistency, Group};
use tokio::time::timeout;
use tonic::Status;

use crate::{errors, limits::BATCH_BARRIER_WAIT_MAX};

/// For each shard, its replica on this node.
pub(crate) type ReplicasByShard = [Option<Arc<Group>>];

/// The state of the user's shard, if a replica on this node has the user's data.
pub(crate) fn find_shard<'a>(shards: &'a ReplicasByShard, user: &[u8]) -> Option<&'a Shard> {
    let shard = shard_of(user, shards.len() as u32);
    let replica = shards.get(shard as usize)?.as_ref()?;
    replica.has_data_of(user).then(|| &**replica.shard())
}

/// The items of a batch that belong to one shard. In the methods, `users` has the user of each item
/// of the whole batch.
pub(crate) struct ShardItems {
    pub(crate) replica: Arc<Group>,
    range: ShardRange,
    /// Where the items are in the batch, ascending.
    pub(crate) positions: Vec<usize>,
}

impl ShardItems {
    fn select<'a>(&self, users: &[&'a [u8]]) -> Vec<&'a [u8]> {
        self.positions.iter().map(|position| users[*position]).collect()
    }

    pub(crate) fn prefetch(&self, users: &[&[u8]]) {
        self.replica.shard().prefetch_users(&self.select(users));
    }

    /// Calls `visit` with the position of each item, and with the devices and sessions of its user.
    pub(crate) fn read_devices(
        &self,
        users: &[&[u8]],
        mut visit: impl FnMut(usize, &[(u16, Option<SessionRecord>)]),
    ) {
        let mut positions = self.positions.iter();
        self.replica.shard().locate_borrowed(&self.select(users), |devices| {
            if let Some(position) = positions.next() {
                visit(*position, devices);
            }
        });
    }

    /// The items whose users the replica has handed over in a split or a move. Ask *after* a read.
    pub(crate) fn find_handed_over(&self, users: &[&[u8]]) -> Vec<usize> {
        let owned = self.replica.shard().range();
        if owned.covers(self.range) {
            return Vec::new();
        }
        let positions = self.positions.iter().copied();
        positions.filter(|position| !owned.contains(users[*position])).collect()
    }
}

/// Divides the items at `positions`. Leaves out those whose shard has no replica on this node.
pub(crate) fn divide_by_shard(
    replicas: &Replicas,
    users: &[&[u8]],
    positions: &[usize],
) -> Vec<ShardItems> {
    let table = replicas.shard_table();
    let shard_count = table.len() as u32;
    let mut items = Vec::with_capacity(positions.len());
    for position in positions {
        items.push((shard_of(users[*position], shard_count), *position));
    }
    items.sort_by_key(|(shard, _)| *shard);

    let mut shards = Vec::new();
    for items in items.chunk_by(|(left, _), (right, _)| left == right) {
        let (shard, _) = items[0];
        let Some(Some(replica)) = table.get(shard as usize) else { continue };
        let Some(range) = ShardRange::new(shard, shard_count) else { continue };
        let positions = items.iter().map(|(_, position)| *position).collect();
        shards.push(ShardItems { replica: replica.clone(), range, positions });
    }
    shards
}

/// Like [`divide_by_shard`], but keeps only the items whose shards this node is sure to lead. Waits
/// until these shards have applied all entries of earlier leaders.
///
/// # Errors
/// If this node has replicas for the items, and leads none of them.
pub(crate) async fn divide_by_led_shard(
    replicas: &Replicas,
    users: &[&[u8]],
    positions: &[usize],
) -> Result<Vec<ShardItems>, Status> {
    let shards = divide_by_shard(replicas, users, positions);
    // A replica that has stalled must not delay the others. During a split, two shards share one.
    let has_several = shards.windows(2).any(|pair| pair[0].replica.id() != pair[1].replica.id());
    let wait_max = if has_several { BATCH_BARRIER_WAIT_MAX } else { Duration::MAX };
    let confirmations = shards.into_iter().map(|shard| confirm_leadership(shard, wait_max));

    let mut led = Vec::new();
    let mut first_error = None;
    for confirmation in join_all(confirmations).await {
        match confirmation {
            Ok(mut shard) => {
                let handed_over = shard.find_handed_over(users);
                shard.positions.retain(|position| !handed_over.contains(position));
                led.push(shard);
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    match first_error {
        Some(error) if led.is_empty() => Err(error),
        _ => Ok(led),
    }
}

async fn confirm_leadership(shard: ShardItems, wait_max: Duration) -> Result<ShardItems, Status> {
    match timeout(wait_max, shard.replica.barrier(Consistency::Lease)).await {
        Ok(Ok(_)) => Ok(shard),
        Ok(Err(error)) => Err(errors::from_barrier_error(&error)),
        Err(_) => Err(errors::no_leader_in_time()),
    }
}
