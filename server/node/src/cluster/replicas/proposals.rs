//! Proposes a batch of commands for many shards, in order, and returns a reply for each item.
//!
//! [`BatchProposal::propose`] does not wait, so a caller that reads requests one after the other
//! keeps their order within every shard. All commands for one shard go into one proposal. If a
//! proposal fails with an error that permits a retry, all its commands fail. So no later item
//! succeeds while an earlier one must be retried.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use switchboard_api::v1::ItemStatus;
use switchboard_engine::{Command, GroupId, Reply};
use switchboard_raft::{Group, Overloaded, PendingReplies, ProposeError, shard_of};
use tonic::Status;

use super::{Replicas, activity::ActivityHistory};
use crate::errors;

/// The engine's reply to one item, or the status that says why there is no reply.
pub(crate) type ItemReply = Result<Reply, ItemStatus>;

/// A batch whose commands have been proposed.
pub(crate) struct BatchProposal {
    replies: Vec<ItemReply>,
    /// One proposal per shard, with the positions of its commands in the batch.
    proposals: Vec<(Vec<usize>, PendingReplies)>,
    refusal: Option<Status>,
    /// `None` if the commands may wait, because their time then says nothing about the store.
    started: Option<Instant>,
    activity: Arc<ActivityHistory>,
}

/// The replies to a batch, in the order of its items.
pub(crate) struct BatchReplies {
    replies: Vec<ItemReply>,
    refusal: Option<Status>,
}

impl BatchProposal {
    /// Proposes the command of each item to the shard of the item's user. If an item is an error,
    /// its status becomes the reply.
    pub(crate) fn propose<I>(replicas: &Replicas, items: I) -> Self
    where
        I: IntoIterator<Item = Result<Command, ItemStatus>>,
    {
        Self::propose_within(replicas, items, Duration::ZERO)
    }

    /// Like [`Self::propose`], but the commands wait up to `wait_max` for their shard's next entry.
    pub(crate) fn propose_within<I>(replicas: &Replicas, items: I, wait_max: Duration) -> Self
    where
        I: IntoIterator<Item = Result<Command, ItemStatus>>,
    {
        let shards = replicas.shard_table();
        let count = u32::try_from(shards.len()).unwrap_or(0);
        let items = items.into_iter();
        let mut replies = Vec::with_capacity(items.size_hint().0);
        let mut by_group = BTreeMap::<GroupId, (&Group, Vec<usize>, Vec<Command>)>::new();
        // Each shard's list gets room for 25 % more items than the average, so that few lists
        // reallocate.
        let capacity = items.size_hint().0 * 5 / 4 / shards.len().max(1) + 1;
        for item in items {
            let position = replies.len();
            // `Unavailable` is a placeholder until the command's reply arrives.
            replies.push(Err(item.as_ref().err().copied().unwrap_or(ItemStatus::Unavailable)));
            let Ok(command) = item else { continue };
            let Some(user) = command.routing_key().filter(|_| count > 0) else { continue };
            // During a split, two shards have one group, and their commands keep their order.
            let Some(Some(group)) = shards.get(shard_of(user, count) as usize) else { continue };
            let (_, positions, commands) = by_group.entry(group.id()).or_insert_with(|| {
                (group, Vec::with_capacity(capacity), Vec::with_capacity(capacity))
            });
            positions.push(position);
            commands.push(command);
        }
        let mut batch = Self {
            replies,
            proposals: Vec::new(),
            refusal: None,
            started: wait_max.is_zero().then(Instant::now),
            activity: replicas.activity.clone(),
        };
        let mut refused: Option<Overloaded> = None;
        for (group, positions, commands) in by_group.into_values() {
            match group.propose_within(commands, wait_max) {
                Ok(proposed) => batch.proposals.push((positions, proposed)),
                Err(overloaded) => {
                    fail_items(&mut batch.replies, &positions, |_| ItemStatus::Overloaded);
                    let longest = refused.map_or(Duration::ZERO, |other| other.retry_after);
                    refused = Some(overloaded).filter(|o| o.retry_after >= longest).or(refused);
                }
            }
        }
        if batch.proposals.is_empty() {
            batch.refusal = refused.map(errors::overloaded);
        }
        batch
    }

    /// Waits for the replies to all items.
    pub(crate) async fn replies(mut self) -> BatchReplies {
        let proposed_count = self.proposals.len();
        let mut rejected_count = 0;
        for (positions, proposed) in self.proposals {
            match proposed.await {
                Ok(replies) => {
                    for (position, reply) in positions.into_iter().zip(replies) {
                        if let Some(slot) = self.replies.get_mut(position) {
                            *slot = Ok(reply);
                        }
                    }
                }
                Err(error) => {
                    fail_items(&mut self.replies, &positions, |i| {
                        errors::failed_item_status(&error, i)
                    });
                    if matches!(error, ProposeError::NotLeader { .. } | ProposeError::Stopped) {
                        rejected_count += 1;
                        self.refusal.get_or_insert_with(|| errors::from_propose_error(&error));
                    }
                }
            }
        }
        if let Some(started) = self.started.filter(|_| proposed_count > 0) {
            metrics::histogram!("switchboard_store_commit_seconds").record(started.elapsed());
        }
        self.activity.record(self.replies.iter().flatten(), self.started, Instant::now());
        // The call fails as a whole only if no proposal was accepted.
        let refusal = self.refusal.filter(|_| rejected_count == proposed_count);
        BatchReplies { replies: self.replies, refusal }
    }
}

impl BatchReplies {
    /// Returns the replies for a unary call. If no command was accepted, the whole call fails, so
    /// that the client learns when to retry. A batch with only invalid items does not fail: a retry
    /// would not help.
    pub(crate) fn into_call_replies(self) -> Result<Vec<ItemReply>, Status> {
        self.refusal.map_or(Ok(self.replies), Err)
    }

    /// Returns the replies for a request on a stream, where items can fail but the request as a
    /// whole cannot.
    pub(crate) fn into_stream_replies(self) -> Vec<ItemReply> {
        self.replies
    }
}

/// Proposes one command for each item and converts the replies to results.
pub(crate) async fn propose_items<I, R>(
    replicas: &Replicas,
    items: Vec<I>,
    command: impl Fn(I) -> Result<Command, ItemStatus>,
    result: impl Fn(ItemReply) -> R,
) -> Result<Vec<R>, Status> {
    let batch = BatchProposal::propose(replicas, items.into_iter().map(command));
    Ok(batch.replies().await.into_call_replies()?.into_iter().map(result).collect())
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

fn fail_items(
    replies: &mut [ItemReply],
    positions: &[usize],
    status: impl Fn(usize) -> ItemStatus,
) {
    for (index, position) in positions.iter().enumerate() {
        if let Some(reply) = replies.get_mut(*position) {
            *reply = Err(status(index));
        }
    }
}

pub(crate) async fn propose_for_status(
    replicas: &Replicas,
    command: Command,
) -> Result<ItemStatus, Status> {
    let replies = propose_items(replicas, vec![command], Ok, |reply| match reply {
        Ok(Reply::Unregistered(removed)) => errors::item_status(removed.status),
        other => status_of(&other),
    });
    errors::fail_if_retryable(replies.await?.pop().unwrap_or(ItemStatus::Unavailable))
}
