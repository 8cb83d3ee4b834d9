//! Requests with items of many users: what they have in common, how they are divided by shard, and
//! how their items are proposed. Each replica is found and checked once for a batch.

use std::{convert::identity, sync::Arc, time::Duration};

use futures::future::join_all;
use switchboard_api::{
    rpc::NodeRequest,
    shard_of,
    v1::{ItemFault, ItemStatus},
};
use switchboard_engine::internal::{Command, Reply, SessionRecord, Shard, ShardRange};
use switchboard_node::{BatchProposal, HoldRule, Replicas};
use switchboard_raft::{Consistency, Group};
use tokio::time::timeout;
use tonic::Status;

use crate::{errors, item_faults::CheckedItem};

/// How long a batch for several shards waits until one of them has confirmed its leader.
const BATCH_BARRIER_WAIT_MAX: Duration = Duration::from_millis(250);

/// A request with items of many users. The field `split` in the table of rpcs implements this.
pub trait BatchRequest: NodeRequest + Clone + Sync {
    type Item: CheckedItem + Clone + Send + Sync;
    type ItemResult: Clone + Default + Send;

    fn items_mut(&mut self) -> &mut Vec<Self::Item>;
    fn user(item: &Self::Item) -> &[u8];
    fn hold_rule(&self) -> HoldRule;
    fn into_results(response: Self::Response) -> Vec<Self::ItemResult>;
    fn into_response(results: Vec<Self::ItemResult>, faults: Vec<ItemFault>) -> Self::Response;
    fn status(result: &Self::ItemResult) -> ItemStatus;

    /// True if a leader has decided on the item, although its status is UNAVAILABLE.
    fn is_decided(result: &Self::ItemResult) -> bool;

    /// The fault of an item, if its result has the reason for a refusal.
    fn explain(result: &Self::ItemResult) -> Option<ItemFault>;

    /// Tells the leader that the client has sent this request before.
    fn mark_as_repeat(&mut self);

    /// Builds an item result that contains only `status`.
    fn status_only_result(status: ItemStatus) -> Self::ItemResult;

    /// The result of an item that was refused at the memory limit.
    fn memory_full_result() -> Self::ItemResult;
}

macro_rules! impl_batch_request {
    (@is_decided ClaimRequest $result:ident) => { $result.is_overtaken };
    // These two were applied, but a gateway has not closed the connections yet.
    (@is_decided RevokeRequest $result:ident) => { $result.revoked_at_ms > 0 };
    (@is_decided EraseRequest $result:ident) => { $result.devices > 0 };
    (@is_decided $batch:ident $result:ident) => { false };
    (@explain EnqueueRequest $result:ident) => { $crate::item_faults::explain_deadline($result) };
    (@explain $batch:ident $result:ident) => { None };
    // Only the results of these two can name the memory.
    (@memory_full EnqueueRequest $result:ident) => {
        Self::ItemResult { is_memory_full: true, ..$result }
    };
    (@memory_full ClaimRequest $result:ident) => {
        Self::ItemResult { is_memory_full: true, ..$result }
    };
    (@memory_full $batch:ident $result:ident) => { $result };
    // No item of this call is invalid.
    (@response CheckAccessRequest $results:ident $faults:ident) => { Self::Response { $results } };
    (@response $batch:ident $results:ident $faults:ident) => {
        Self::Response { $results, $faults }
    };
    (@mark_as_repeat ClaimRequest $item:ident) => { $item.waited_ms = $item.waited_ms.max(1) };
    (@mark_as_repeat $batch:ident $item:ident) => {};
    (
        $batch:ident.$items:ident[$item_type:ty] $item:ident ($user:expr) $results:ident
        $request:ident ($rule:expr)
    ) => {
        #[allow(unused_variables, reason = "most rules are the same for all requests")]
        impl $crate::batch_items::BatchRequest for v1::$batch {
            type Item = $item_type;
            type ItemResult = v1::$results::Result;

            fn items_mut(&mut self) -> &mut Vec<Self::Item> {
                &mut self.$items
            }

            fn user($item: &Self::Item) -> &[u8] {
                $user
            }

            fn hold_rule(&self) -> switchboard_node::HoldRule {
                let $request = self;
                $rule
            }

            fn into_results(response: Self::Response) -> Vec<Self::ItemResult> {
                response.results
            }

            fn into_response(
                results: Vec<Self::ItemResult>,
                faults: Vec<v1::ItemFault>,
            ) -> Self::Response {
                impl_batch_request!(@response $batch results faults)
            }

            fn status(result: &Self::ItemResult) -> v1::ItemStatus {
                result.status()
            }

            fn is_decided(result: &Self::ItemResult) -> bool {
                impl_batch_request!(@is_decided $batch result)
            }

            fn explain(result: &Self::ItemResult) -> Option<v1::ItemFault> {
                impl_batch_request!(@explain $batch result)
            }

            fn mark_as_repeat(&mut self) {
                for item in &mut self.$items {
                    impl_batch_request!(@mark_as_repeat $batch item);
                }
            }

            #[allow(clippy::needless_update, reason = "some results have only a status")]
            fn status_only_result(status: v1::ItemStatus) -> Self::ItemResult {
                Self::ItemResult { status: status.into(), ..Default::default() }
            }

            #[allow(clippy::let_and_return, reason = "most results have only a status for it")]
            fn memory_full_result() -> Self::ItemResult {
                let result = Self::status_only_result(v1::ItemStatus::Overloaded);
                impl_batch_request!(@memory_full $batch result)
            }
        }
    };
}
pub(crate) use impl_batch_request;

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

    /// The items whose users the replica has handed over in a split or a move. Call this *after* a read.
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

/// The engine's reply to one item, or the status that says why there is no reply.
pub(crate) type ItemReply = Result<Reply, ItemStatus>;

/// Proposes one command for each item and converts the replies to results.
pub(crate) async fn propose_items<I, R>(
    replicas: &Replicas,
    items: Vec<I>,
    command: impl FnMut(I) -> Result<Command, ItemStatus>,
    result: impl Fn(ItemReply) -> R,
) -> Result<Vec<R>, Status> {
    let batch = BatchProposal::propose(replicas, items.into_iter().map(command));
    let replies = batch.replies().await.into_call_replies()?;
    Ok(replies.into_iter().map(|reply| result(reply.map(Reply::for_caller))).collect())
}

/// Extracts the item's status from an error or from `Reply::Done`. Any other reply is unexpected
/// and maps to `Unavailable`.
pub(crate) fn status_of(reply: &ItemReply) -> ItemStatus {
    match reply {
        Err(status) => *status,
        Ok(Reply::Done(status)) => errors::item_status(*status),
        Ok(_) => ItemStatus::Unavailable,
    }
}

/// If `command` is an error, that is the status.
pub(crate) async fn propose_for_status(
    replicas: &Replicas,
    command: Result<Command, ItemStatus>,
) -> Result<ItemStatus, Status> {
    let replies = propose_items(replicas, vec![command], identity, |reply| match reply {
        Ok(Reply::Unregistered(removed)) => errors::item_status(removed.status),
        other => status_of(&other),
    });
    errors::fail_if_retryable(replies.await?.pop().unwrap_or(ItemStatus::Unavailable))
}
