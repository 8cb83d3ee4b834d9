//! Sends the publications of this node to the others in their order: one batch at a time.

use std::sync::Weak;

use futures::future::join_all;
use prost::Message;
use switchboard_api::v1::{
    TellClientsRequest,
    tell_clients_request::{Batch, News},
};
use switchboard_raft::NodeId;
use tokio::sync::{mpsc, oneshot};

use super::ClientNews;
use crate::limits::PUBLICATION_BATCH_BYTES;

/// The publications of one command or step.
pub(crate) struct QueuedPublications {
    items: Vec<TellClientsRequest>,
    /// The receivers of each item on this node.
    receivers: Vec<u64>,
    caller: oneshot::Sender<Vec<u64>>,
}

/// Resolves to the number of receivers of each publication. Dropping it stops nothing.
pub type PendingReceivers = oneshot::Receiver<Vec<u64>>;

impl ClientNews {
    /// Queues publications for all nodes, after those of earlier calls.
    pub fn publish(&self, news: impl IntoIterator<Item = News>) -> PendingReceivers {
        let items =
            Vec::from_iter(news.into_iter().map(|it| TellClientsRequest { news: Some(it) }));
        let (caller, pending) = oneshot::channel();
        // Under this lock, all nodes get the publications of two threads in the same order.
        let queue = self.publications.lock();
        let receivers = items.iter().map(|item| self.tell_here(item)).collect();
        if let Err(refused) = queue.try_send(QueuedPublications { items, receivers, caller }) {
            self.note_misses(self.list_all_others());
            let QueuedPublications { receivers, caller, .. } = refused.into_inner();
            drop(caller.send(receivers));
        }
        pending
    }

    /// Returns when the node is dropped.
    pub(super) async fn send_publications(
        news: Weak<Self>,
        mut queue: mpsc::Receiver<QueuedPublications>,
    ) {
        let mut calls = Vec::new();
        while queue.recv_many(&mut calls, queue.max_capacity()).await > 0
            && let Some(news) = news.upgrade()
        {
            let items = Vec::from_iter(calls.iter_mut().flat_map(|call| call.items.drain(..)));
            let mut elsewhere =
                news.tell_in_order(news.list_all_others(), &items).await.into_iter();
            for mut call in calls.drain(..) {
                add_counts(&mut call.receivers, &mut elsewhere);
                // Sending fails if the caller has left.
                drop(call.caller.send(call.receivers));
            }
        }
    }

    /// Returns the receivers of each item at these nodes.
    pub(super) async fn tell_in_order(
        &self,
        nodes: Vec<NodeId>,
        items: &[TellClientsRequest],
    ) -> Vec<u64> {
        let tell = async |node| {
            let mut counts = Vec::new();
            if self.tell_in_batches(node, items, &mut counts).await.is_none() {
                self.note_misses([node]);
            }
            counts
        };
        let mut totals = vec![0; items.len()];
        for counts in join_all(nodes.into_iter().map(tell)).await {
            add_counts(&mut totals, counts);
        }
        totals
    }

    /// Stops at the first item that the node may have missed.
    async fn tell_in_batches(
        &self,
        node: NodeId,
        mut rest: &[TellClientsRequest],
        counts: &mut Vec<u64>,
    ) -> Option<()> {
        while !rest.is_empty() {
            let items = rest.split_off(..count_in_batch(rest))?;
            let news = Some(News::Batch(Batch { items: items.to_vec() }));
            let answer = self.tell_node(node, TellClientsRequest { news }).await?;
            // A release before 0.6.0 ignores a batch.
            if answer.receivers_of_items.is_empty() {
                for item in items {
                    counts.push(self.tell_node(node, item.clone()).await?.receivers);
                }
            }
            counts.extend(answer.receivers_of_items);
        }
        Some(())
    }
}

/// At least one.
fn count_in_batch(items: &[TellClientsRequest]) -> usize {
    let mut bytes = 0;
    let fitting = items.iter().take_while(|item| {
        bytes += size_of::<u64>() + item.encoded_len();
        bytes <= PUBLICATION_BATCH_BYTES
    });
    fitting.count().max(1)
}

pub(super) fn add_counts(totals: &mut [u64], counts: impl IntoIterator<Item = u64>) {
    for (total, count) in totals.iter_mut().zip(counts) {
        *total += count;
    }
}
