//! Proposes the items of a request, and reports their statuses.

use switchboard_api::v1::ItemStatus;
use switchboard_engine::{Command, Reply};
use switchboard_node::{BatchProposal, Replicas};
use tonic::Status;

use crate::errors;

/// The engine's reply to one item, or the status that says why there is no reply.
pub(crate) type ItemReply = Result<Reply, ItemStatus>;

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
