//! Sends the publications of this node in their order. Each other node has a queue of its own, and one
//! batch in flight.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::{join, join_all};
use prost::Message;
use switchboard_api::v1::{
    TellBatchRequest, TellBatchResponse, TellClientsRequest, tell_clients_request::News,
};
use switchboard_engine::GroupId;
use switchboard_raft::NodeId;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, timeout_at},
};
use tonic::Status;

use super::{ClientNews, ask_nodes};
use crate::limits::{CLIENT_NEWS_TIMEOUT, PUBLICATION_QUEUE_BYTES_MAX, PUBLICATIONS_QUEUED_MAX};

/// The size of one call with publications.
const PUBLICATION_BATCH_BYTES: usize = 256 << 10;

/// The publications of one command or step, for one node.
struct QueuedPublications {
    items: Arc<[TellClientsRequest]>,
    /// When they count as missed.
    deadline: Instant,
    caller: oneshot::Sender<Vec<u64>>,
    _room: OwnedSemaphorePermit,
}

/// The publications that one node has not confirmed yet.
pub(super) struct PublicationQueue {
    sender: mpsc::Sender<QueuedPublications>,
    free_bytes: Arc<Semaphore>,
}

impl PublicationQueue {
    fn new() -> (Self, mpsc::Receiver<QueuedPublications>) {
        let (sender, receiver) = mpsc::channel(PUBLICATIONS_QUEUED_MAX);
        let free_bytes = Arc::new(Semaphore::new(PUBLICATION_QUEUE_BYTES_MAX));
        (Self { sender, free_bytes }, receiver)
    }

    /// Returns a channel for the counts of receivers, or `None` if the queue is full.
    fn push(
        &self,
        items: &Arc<[TellClientsRequest]>,
        deadline: Instant,
    ) -> Option<oneshot::Receiver<Vec<u64>>> {
        let bytes: usize = items.iter().map(|item| size_of_val(item) + item.encoded_len()).sum();
        let permits = bytes.min(PUBLICATION_QUEUE_BYTES_MAX) as u32;
        let _room = self.free_bytes.clone().try_acquire_many_owned(permits).ok()?;
        let (caller, counts) = oneshot::channel();
        let queued = QueuedPublications { items: items.clone(), deadline, caller, _room };
        self.sender.try_send(queued).ok()?;
        Some(counts)
    }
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
    /// True once [`Self::announce_channels`] has announced prefixes that cover these channels.
    pub fn has_announced_channels(&self, group: GroupId, term: u64, channels: &[Bytes]) -> bool {
        let announcements = self.announcements.lock();
        let Some((announced_term, announced)) = announcements.get(&group) else { return false };
        *announced_term == term && channels.iter().all(|channel| announced.covers(channel))
    }

    /// Tells all nodes that steps publish to `channels`, so that they close the subscribers if a leader
    /// is lost. Also waits for the publications that earlier leaders are still sending. A leader calls
    /// this before the commit of a step whose channels it has not announced in its term.
    pub async fn announce_channels(&self, group: GroupId, term: u64, channels: &[Bytes]) {
        self.step_channels.lock().add_all(channels);
        let announced = self.copy_step_channels();
        self.wait_for_queues_of(self.list_all_others()).await;
        self.announcements.lock().insert(group, (term, announced));
    }

    /// Sends an empty batch, which a node answers after its queued publications have left.
    /// A node that does not answer in time reports its publications as missed, or counts as lost.
    async fn wait_for_queues_of(&self, nodes: Vec<NodeId>) {
        ask_nodes(nodes, |node| self.send_batch(node, Vec::new())).await;
    }

    /// Queues publications for all nodes, after those of earlier calls.
    pub fn publish(self: &Arc<Self>, news: impl IntoIterator<Item = News>) -> PendingReceivers {
        let items: Arc<[_]> = news.into_iter().map(build_item).collect();
        let others = self.list_all_others();
        let deadline = Instant::now() + CLIENT_NEWS_TIMEOUT;
        // Under this lock, all nodes get the publications of two threads in the same order.
        let mut queues = self.publications.lock();
        queues.retain(|node, _| others.contains(node));
        let here = self.tell_items_here(&items);
        let elsewhere = others.into_iter().filter_map(|node| {
            let queue = queues.entry(node).or_insert_with(|| self.open_queue(node));
            let counts = queue.push(&items, deadline);
            if counts.is_none() {
                self.note_misses([node]);
            }
            counts
        });
        PendingReceivers { here, elsewhere: elsewhere.collect() }
    }

    /// Steps still commit during a shutdown, so the task ends only with its queue.
    fn open_queue(self: &Arc<Self>, node: NodeId) -> PublicationQueue {
        let (queue, receiver) = PublicationQueue::new();
        let tasks = &self.replicas.raft().options().tasks;
        let state = (Arc::downgrade(self), receiver);
        tasks.start_borrowing("publications", state, move |(news, receiver)| {
            Box::pin(Self::send_publications(news, node, receiver))
        });
        queue
    }

    async fn send_publications(
        news: &Weak<Self>,
        node: NodeId,
        queue: &mut mpsc::Receiver<QueuedPublications>,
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

    /// Answers another node of this cell.
    pub(crate) async fn answer_batch(
        self: &Arc<Self>,
        mut batch: TellBatchRequest,
    ) -> Result<TellBatchResponse, Status> {
        match batch.to_node_id.take() {
            Some(node) => self.peers.forward(node, batch).await,
            None => Ok(self.answer_batch_here(&batch).await),
        }
    }

    /// Passes on the publications of another cell.
    pub(crate) async fn tell_batch_in_cell(
        self: &Arc<Self>,
        batch: &TellBatchRequest,
    ) -> TellBatchResponse {
        if batch.items.is_empty() {
            let members = self.wait_for_queues_of(self.list_other_members());
            let (answer, ()) = join(self.answer_batch_here(batch), members).await;
            return answer;
        }
        let mut answer = self.answer_batch_here(batch).await;
        let deadline = Instant::now() + CLIENT_NEWS_TIMEOUT;
        let members = self.list_other_members().into_iter();
        let told = members.map(|node| self.tell_until(deadline, node, &batch.items));
        for counts in join_all(told).await {
            add_counts(&mut answer.receivers, counts);
        }
        answer
    }

    async fn answer_batch_here(self: &Arc<Self>, batch: &TellBatchRequest) -> TellBatchResponse {
        self.step_channels.lock().add_all(&batch.step_channel_prefixes);
        if batch.items.is_empty() {
            // An empty list passes through each queue behind all that waits there.
            self.publish([]).count().await;
        }
        TellBatchResponse {
            receivers: self.tell_items_here(&batch.items),
            run_id: self.peers.run_id,
            step_channel_prefixes: self.list_step_channel_prefixes(),
        }
    }

    fn list_step_channel_prefixes(&self) -> Vec<Bytes> {
        self.step_channels.lock().as_slice().to_vec()
    }

    fn tell_items_here(&self, items: &[TellClientsRequest]) -> Vec<u64> {
        items.iter().map(|item| self.tell_here(item)).collect()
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

    pub(super) async fn send_batch(
        &self,
        node: NodeId,
        items: Vec<TellClientsRequest>,
    ) -> Result<TellBatchResponse, Status> {
        let relay = self.find_relay(node);
        let batch = TellBatchRequest {
            items,
            to_node_id: relay.map(|_| node),
            step_channel_prefixes: self.list_step_channel_prefixes(),
        };
        self.peers.forward(relay.unwrap_or(node), batch).await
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
            let answer = self.send_batch(node, items.to_vec()).await.ok()?;
            counts.extend(answer.receivers);
        }
        Some(())
    }
}

fn build_item(news: News) -> TellClientsRequest {
    TellClientsRequest { news: Some(news) }
}

/// The number of items that go into the next batch. An oversized item goes alone.
fn count_in_batch(items: &[TellClientsRequest]) -> usize {
    let mut bytes = 0;
    let fitting = items.iter().take_while(|item| {
        bytes += size_of::<u64>() + item.encoded_len();
        bytes <= PUBLICATION_BATCH_BYTES
    });
    fitting.count().max(1)
}

fn add_counts(totals: &mut [u64], counts: impl IntoIterator<Item = u64>) {
    for (total, count) in totals.iter_mut().zip(counts) {
        *total += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_refuses_publications_beyond_its_bytes_until_some_have_left() {
        let item = build_item(News::Script(vec![0_u8; PUBLICATION_QUEUE_BYTES_MAX / 64].into()));
        let half: Arc<[_]> = vec![item; 32].into();
        let (queue, mut receiver) = PublicationQueue::new();
        assert!(queue.push(&half, Instant::now()).is_some());
        assert!(queue.push(&half, Instant::now()).is_none());
        drop(receiver.try_recv());
        assert!(queue.push(&half, Instant::now()).is_some());
    }
}
