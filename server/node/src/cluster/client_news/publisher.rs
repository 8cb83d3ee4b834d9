//! Sends the publications of this node in their order. Each other node has a queue of its own, and one
//! batch in flight.

use std::sync::{Arc, Weak};

use futures::future::join_all;
use prost::Message;
use switchboard_api::v1::{
    TellClientsRequest,
    tell_clients_request::{Batch, News},
};
use switchboard_raft::NodeId;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use super::ClientNews;
use crate::limits::{CLIENT_NEWS_TIMEOUT, PUBLICATION_BATCH_BYTES, PUBLICATIONS_QUEUED_MAX};

/// The item of a batch that follows the publications of a step.
pub(super) const END_OF_STEP: TellClientsRequest = TellClientsRequest { news: None };

/// The publications of one command or step, for one node.
pub(crate) struct QueuedPublications {
    items: Arc<[TellClientsRequest]>,
    /// When they count as missed.
    deadline: Instant,
    caller: oneshot::Sender<Vec<u64>>,
}

/// Publications on their way. Dropping this stops nothing.
pub struct PendingReceivers {
    here: Vec<u64>,
    elsewhere: Vec<oneshot::Receiver<Vec<u64>>>,
}

impl PendingReceivers {
    /// Waits for all nodes, and returns the number of receivers of each publication.
    pub async fn count(self) -> Vec<u64> {
        let mut totals = self.here;
        for counts in self.elsewhere {
            add_counts(&mut totals, counts.await.unwrap_or_default());
        }
        totals
    }
}

impl ClientNews {
    /// Queues publications for all nodes, after those of earlier calls.
    pub fn publish(self: &Arc<Self>, news: impl IntoIterator<Item = News>) -> PendingReceivers {
        self.queue_items(news.into_iter().map(build_item))
    }

    /// Like [`Self::publish`]. The nodes also learn that a lost leader may take publications with it.
    pub fn publish_for_step(
        self: &Arc<Self>,
        news: impl IntoIterator<Item = News>,
    ) -> PendingReceivers {
        let mut pending = self.queue_items(news.into_iter().map(build_item).chain([END_OF_STEP]));
        pending.here.pop();
        pending
    }

    fn queue_items(
        self: &Arc<Self>,
        items: impl Iterator<Item = TellClientsRequest>,
    ) -> PendingReceivers {
        let items: Arc<[_]> = items.collect();
        let others = self.list_all_others();
        let deadline = Instant::now() + CLIENT_NEWS_TIMEOUT;
        // Under this lock, all nodes get the publications of two threads in the same order.
        let mut queues = self.publications.lock();
        queues.retain(|node, _| others.contains(node));
        let here = self.tell_batch_here(&items);
        let elsewhere = others.into_iter().map(|node| {
            let (caller, counts) = oneshot::channel();
            let queued = QueuedPublications { items: items.clone(), deadline, caller };
            let queue = queues.entry(node).or_insert_with(|| self.open_queue(node));
            if queue.try_send(queued).is_err() {
                self.note_misses([node]);
            }
            counts
        });
        PendingReceivers { here, elsewhere: elsewhere.collect() }
    }

    /// Steps still commit during a shutdown, so the task ends only with its queue.
    fn open_queue(self: &Arc<Self>, node: NodeId) -> mpsc::Sender<QueuedPublications> {
        let (sender, queue) = mpsc::channel(PUBLICATIONS_QUEUED_MAX);
        tokio::spawn(Self::send_publications(Arc::downgrade(self), node, queue));
        sender
    }

    async fn send_publications(
        news: Weak<Self>,
        node: NodeId,
        mut queue: mpsc::Receiver<QueuedPublications>,
    ) {
        let mut calls = Vec::new();
        while queue.recv_many(&mut calls, queue.max_capacity()).await > 0
            && let Some(news) = news.upgrade()
        {
            let items = Vec::from_iter(calls.iter().flat_map(|call| call.items.iter().cloned()));
            let mut counts = news.tell_until(calls[0].deadline, node, &items).await.into_iter();
            for call in calls.drain(..) {
                // Sending fails if the caller has left.
                drop(call.caller.send(counts.by_ref().take(call.items.len()).collect()));
            }
        }
    }

    /// Returns the receivers of each item at these nodes.
    pub(super) async fn tell_in_order(
        &self,
        nodes: Vec<NodeId>,
        items: &[TellClientsRequest],
    ) -> Vec<u64> {
        let deadline = Instant::now() + CLIENT_NEWS_TIMEOUT;
        let answers = nodes.into_iter().map(|node| self.tell_until(deadline, node, items));
        let mut totals = vec![0; items.len()];
        for counts in join_all(answers).await {
            add_counts(&mut totals, counts);
        }
        totals
    }

    /// Returns the receivers of the items that the node has confirmed in time.
    async fn tell_until(
        &self,
        deadline: Instant,
        node: NodeId,
        items: &[TellClientsRequest],
    ) -> Vec<u64> {
        let mut counts = Vec::new();
        let told = timeout_at(deadline, self.tell_in_batches(node, items, &mut counts)).await;
        if told != Ok(Some(())) {
            self.note_misses([node]);
        }
        counts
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

fn build_item(news: News) -> TellClientsRequest {
    TellClientsRequest { news: Some(news) }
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
