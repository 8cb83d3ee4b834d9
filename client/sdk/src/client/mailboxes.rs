//! The calls on mailboxes: storing, fetching and acknowledging messages.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::{
    v1::{
        self, DeviceRef, ItemStatus, ack_request, ack_response, enqueue_request, enqueue_response,
        methods::MailboxService, stat_request, stat_response,
    },
    validate,
};
use switchboard_transport::new_request_id;
use tokio::sync::oneshot;

use super::Client;
use crate::{
    batch::{NodeBatch, ResultMerge, enqueue_with_retries, split_by_node, user_of},
    error::{Error, item_status_after},
    lane::Lane,
    nodes::NodeClient,
    queue::{BatchTicket, EnqueueCall, ItemResults},
    retries::RetryPolicy::{IfNotExecuted, WhenSlow},
};

/// Messages and mailboxes; see `MailboxService`.
impl Client {
    /// Stores messages and looks up their recipients' sessions in one step. Items for one shard are
    /// stored in the order given. If an item has `is_from_user`, a chat process then pushes the
    /// messages to normal gateways, and wakes up offline devices.
    ///
    /// Items without an answer are sent again with the same message id. This happens while a shard
    /// has no leader, for example. If such an item was already stored, its result is `DUPLICATE`.
    /// An item whose final result is `UNAVAILABLE` may have been stored: send it again with the
    /// same message id.
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 items or 4 MiB.
    pub async fn enqueue(
        &self,
        items: Vec<enqueue_request::Item>,
    ) -> Result<Vec<enqueue_response::Result>, Error> {
        if !self.has_other_cells() {
            return self.enqueue_in_lane(Lane::HOME, items).await;
        }
        check_size(&items)?;
        let count = items.len();
        let lanes = self.by_lane(items.into_iter().enumerate(), |(_, it)| user_of(it.to.as_ref()));
        let mut merge = ResultMerge::new(count, lanes.len());
        let calls = lanes.into_iter().map(|(lane, items)| async move {
            let (positions, items): (Vec<_>, Vec<_>) = items.into_iter().unzip();
            (positions, self.enqueue_in_lane(lane, items).await)
        });
        for (positions, results) in join_all(calls).await {
            merge.add(&positions, results?);
        }
        Ok(merge.finish(|| EnqueueCall::failed_item(ItemStatus::Unavailable)))
    }

    async fn enqueue_in_lane(
        &self,
        lane: Lane,
        items: Vec<enqueue_request::Item>,
    ) -> Result<Vec<enqueue_response::Result>, Error> {
        self.core.check_runtime()?;
        let budget = self.core.retry_budgets.get(lane);
        let shard_map = self.core.shard_map();
        let send = |items| self.enqueue_once(items);
        let has_failed_over = |since| self.core.routes().has_failed_over(lane, since);
        enqueue_with_retries(items, &self.core.options, &budget, shard_map, has_failed_over, send)
            .await
    }

    async fn enqueue_once(
        &self,
        items: Vec<enqueue_request::Item>,
    ) -> Result<Vec<enqueue_response::Result>, Error> {
        if items.iter().any(|item| item.is_from_user) {
            return self.core.clone().enqueue_and_announce(items).await;
        }
        let (sender, receiver) = oneshot::channel();
        self.enqueue_then(items, |results| {
            // The receiver is gone if the caller has stopped waiting.
            let _ = sender.send(results);
        })?;
        let dropped = |_| Error::OutcomeUnknown { message: "the client was dropped".into() };
        receiver.await.map_err(dropped)
    }

    /// Like [`Client::enqueue`], for callers with many batches in flight. Does not retry. The items
    /// are queued before this method returns, so each node receives those of one lane in call order.
    ///
    /// `done` is called exactly once, with one result for each item. It runs on a task of the
    /// client, in the order in which the node answers, and must not block. If the items are refused
    /// at once, `done` is called before this function returns.
    ///
    /// # Errors
    /// `Rejected` for more than 1,024 items or 4 MiB. In this case, `done` is not called.
    pub fn enqueue_then(
        &self,
        items: Vec<enqueue_request::Item>,
        done: impl FnOnce(Vec<enqueue_response::Result>) + Send + 'static,
    ) -> Result<(), Error> {
        check_size(&items)?;
        let routes = self.core.routes();
        let mut batches = split_by_node(&routes, items, 0, |item| user_of(item.to.as_ref()));
        match batches.len() {
            0 => done(Vec::new()),
            1 => {
                let NodeBatch { node, items, .. } = batches.remove(0);
                enqueue_on_stream(&node, items, done);
            }
            _ => {
                let count = batches.iter().map(|batch| batch.items.len()).sum();
                let merge = ResultMerge::new(count, batches.len());
                let pending = Arc::new(Mutex::new(Some((merge, done))));
                for NodeBatch { node, items, positions } in batches {
                    let pending = pending.clone();
                    let on_results = move |results| {
                        let mut guard = pending.lock();
                        let is_complete =
                            guard.as_mut().is_some_and(|(merge, _)| merge.add(&positions, results));
                        let complete = if is_complete { guard.take() } else { None };
                        drop(guard);
                        if let Some((merge, done)) = complete {
                            let missing = || EnqueueCall::failed_item(ItemStatus::Unavailable);
                            done(merge.finish(missing));
                        }
                    };
                    enqueue_on_stream(&node, items, on_results);
                }
            }
        }
        Ok(())
    }

    /// Groups items by their current node and lane, for callers that want the
    /// results of each node without waiting for the other nodes. The items of one user stay
    /// together and in order.
    pub fn by_node<T>(&self, items: Vec<T>, user: impl Fn(&T) -> &[u8]) -> Vec<Vec<T>> {
        let routes = self.core.routes();
        if routes.has_one_destination() && !items.is_empty() {
            return vec![items];
        }
        let batches = split_by_node(&routes, items, 0, user);
        batches.into_iter().map(|batch| batch.items).collect()
    }

    /// Returns a page of waiting messages. See `MailboxService.Fetch`.
    pub async fn fetch(&self, request: v1::FetchRequest) -> Result<v1::FetchResponse, Error> {
        self.core
            .call_shard_leader(MailboxService::Fetch, WhenSlow, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }

    /// Removes messages from mailboxes. See `MailboxService.Ack`.
    pub async fn ack(
        &self,
        items: Vec<ack_request::Item>,
    ) -> Result<Vec<ack_response::Result>, Error> {
        self.ack_within(items, Duration::ZERO).await
    }

    /// Like [`Client::ack`], but cheaper for the store: each removal waits up to `wait_max`, and at most
    /// a second, to share a log entry with the next write to its shard.
    pub async fn ack_within(
        &self,
        items: Vec<ack_request::Item>,
        wait_max: Duration,
    ) -> Result<Vec<ack_response::Result>, Error> {
        self.core.clone().ack(wait_max, items).await
    }

    /// Returns the state of mailboxes. See `MailboxService.Stat`.
    pub async fn stat(
        &self,
        items: Vec<stat_request::Item>,
    ) -> Result<Vec<stat_response::Result>, Error> {
        self.call_stat(items, false).await
    }

    /// Like [`Client::stat`], but the results include every write that was answered before.
    pub async fn stat_at_leaders(
        &self,
        items: Vec<stat_request::Item>,
    ) -> Result<Vec<stat_response::Result>, Error> {
        self.call_stat(items, true).await
    }

    async fn call_stat(
        &self,
        items: Vec<stat_request::Item>,
        asks_leader: bool,
    ) -> Result<Vec<stat_response::Result>, Error> {
        self.core
            .call_by_node(
                MailboxService::Stat,
                WhenSlow,
                items,
                |item| user_of(item.device.as_ref()),
                |items| v1::StatRequest { items, asks_leader },
            )
            .await
    }

    /// Empties a mailbox, for operators. See `MailboxService.Purge`.
    pub async fn purge(
        &self,
        device: DeviceRef,
        reason: impl Into<String>,
    ) -> Result<v1::PurgeResponse, Error> {
        let request = v1::PurgeRequest {
            device: Some(device),
            reason: reason.into(),
            request_id: new_request_id(),
        };
        self.core
            .call_shard_leader(MailboxService::Purge, IfNotExecuted, request, |request| {
                user_of(request.device.as_ref())
            })
            .await
    }
}

/// If the node's queue refuses the items, `done` is called before this returns.
fn enqueue_on_stream(
    node: &NodeClient,
    items: Vec<enqueue_request::Item>,
    done: impl FnOnce(Vec<enqueue_response::Result>) + Send + 'static,
) {
    let count = items.len();
    let size = EnqueueCall::size_of(&items);
    let write = |batch: &mut Vec<_>| {
        if batch.is_empty() { *batch = items } else { batch.extend(items) }
    };
    let done = move |ticket: BatchTicket<ItemResults<_>>| match ticket.take_results() {
        Ok(results) => done(results),
        Err(error) => done(vec![EnqueueCall::failed_item(item_status_after(&error)); count]),
    };
    if let Err((error, done)) = node.enqueue_queue().push_then((), size, write, done) {
        done(BatchTicket::refused(error));
    }
}

fn check_size(items: &[enqueue_request::Item]) -> Result<(), Error> {
    validate::items(items.len())?;
    validate::request_bytes(items.iter().map(EnqueueCall::item_bytes).sum())?;
    Ok(())
}
