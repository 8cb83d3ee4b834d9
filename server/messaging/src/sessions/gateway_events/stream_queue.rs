//! The events that wait for one gateway's stream.
//!
//! Adding an event never waits. The events are encoded at once, so a queue pins no log entry, and its
//! memory is known exactly. It counts until the transport has taken the event.
//!
//! A queue may take no more than all queues of the node have left free. So stalled streams always leave
//! room for the others. From half of that limit on, a queue omits messages. At the limit, it ends.

use std::{
    collections::VecDeque,
    mem::DropGuard,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::{Buf as _, BufMut as _, Bytes};
use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::v1::GatewayEvent;
use switchboard_node::StreamSender;
use tokio::sync::Notify;

/// The memory of the unread events of one stream.
const STREAM_EVENT_BYTES_MAX: usize = 16 << 20;
/// The memory of the unread events of all streams of a node.
const NODE_EVENT_BYTES_MAX: usize = 64 << 20;
/// A chunk takes no event that would make it larger.
const CHUNK_BYTES_MAX: usize = 32 << 10;

/// The memory that all queues of a node take.
#[derive(Clone, Default)]
pub(super) struct NodeEventBytes(Arc<AtomicUsize>);

struct QueueMemory {
    own_bytes: AtomicUsize,
    node_bytes: NodeEventBytes,
}

impl QueueMemory {
    fn add(&self, bytes: usize) {
        self.own_bytes.fetch_add(bytes, Relaxed);
        self.node_bytes.0.fetch_add(bytes, Relaxed);
    }

    fn subtract(&self, bytes: usize) {
        self.own_bytes.fetch_sub(bytes, Relaxed);
        self.node_bytes.0.fetch_sub(bytes, Relaxed);
    }

    fn bytes_max(&self) -> usize {
        let free_bytes = NODE_EVENT_BYTES_MAX.saturating_sub(self.node_bytes.0.load(Relaxed));
        free_bytes.min(STREAM_EVENT_BYTES_MAX)
    }
}

/// Encoded events, each behind its length. The capacity of the buffer counts until the chunk is dropped.
struct EventChunk {
    encoded: Vec<u8>,
    memory: Arc<QueueMemory>,
}

impl EventChunk {
    /// Returns false if the chunk has no room.
    fn try_append(&mut self, event: &GatewayEvent) -> bool {
        let event_bytes = event.encoded_len();
        let added_bytes = size_of::<u32>() + event_bytes;
        if !self.encoded.is_empty() && self.encoded.len() + added_bytes > CHUNK_BYTES_MAX {
            return false;
        }
        let capacity = self.encoded.capacity();
        self.encoded.reserve(added_bytes);
        if self.encoded.capacity() > capacity {
            self.memory.add(self.encoded.capacity() - capacity);
        }
        self.encoded.put_u32(event_bytes as u32);
        event.encode_raw(&mut self.encoded);
        true
    }
}

impl AsRef<[u8]> for EventChunk {
    fn as_ref(&self) -> &[u8] {
        &self.encoded
    }
}

impl Drop for EventChunk {
    fn drop(&mut self) {
        self.memory.subtract(self.encoded.capacity());
    }
}

#[derive(Default)]
struct UnsentEvents {
    /// What is left of the oldest chunk.
    begun_chunk: Bytes,
    chunks: VecDeque<EventChunk>,
    /// `Some` while the stream takes events.
    responses: Option<StreamSender<Bytes>>,
}

impl UnsentEvents {
    fn is_empty(&self) -> bool {
        self.begun_chunk.is_empty() && self.chunks.is_empty()
    }

    fn send_what_fits(&mut self) {
        let Some(responses) = &self.responses else { return };
        while !self.is_empty()
            && let Ok(place) = responses.try_reserve()
        {
            if self.begun_chunk.is_empty()
                && let Some(chunk) = self.chunks.pop_front()
            {
                self.begun_chunk = Bytes::from_owner(chunk);
            }
            let event_bytes = self.begun_chunk.get_u32() as usize;
            place.send(Ok(self.begun_chunk.split_to(event_bytes)));
        }
    }
}

pub(super) struct StreamQueue {
    accepts_messages: bool,
    memory: Arc<QueueMemory>,
    /// `None` once the queue has overflowed. The lock is held to add an event, or to send those that fit.
    unsent: Mutex<Option<UnsentEvents>>,
    has_events: Notify,
    has_overflowed: Notify,
}

impl StreamQueue {
    pub(super) fn new(node_bytes: &NodeEventBytes, accepts_messages: bool) -> Self {
        let memory = QueueMemory { own_bytes: AtomicUsize::new(0), node_bytes: node_bytes.clone() };
        Self {
            accepts_messages,
            memory: Arc::new(memory),
            unsent: Mutex::new(Some(UnsentEvents::default())),
            has_events: Notify::new(),
            has_overflowed: Notify::new(),
        }
    }

    pub(super) fn has_room_for_messages(&self) -> bool {
        self.accepts_messages && self.memory.own_bytes.load(Relaxed) < self.memory.bytes_max() / 2
    }

    /// Returns true if the queue was empty. The caller must then [flush](Self::flush) it, best
    /// after its last event, so that all events share a write.
    #[must_use]
    pub(super) fn push(&self, mut event: GatewayEvent) -> bool {
        if !self.has_room_for_messages() {
            event.message = None;
        }
        let mut queued = self.unsent.lock();
        if self.memory.own_bytes.load(Relaxed) >= self.memory.bytes_max() {
            *queued = None;
            self.has_overflowed.notify_one();
        }
        let Some(unsent) = &mut *queued else { return false };
        let was_empty = unsent.is_empty();
        let chunks = &mut unsent.chunks;
        while !chunks.back_mut().is_some_and(|chunk| chunk.try_append(&event)) {
            chunks.push_back(EventChunk { encoded: Vec::new(), memory: self.memory.clone() });
        }
        was_empty
    }

    /// Sends on the caller's task what the stream has room for. Through a further task, the events of an
    /// entry would miss the write that carries its replies.
    pub(super) fn flush(&self) {
        if !self.try_send_all() {
            self.has_events.notify_one();
        }
    }

    /// Returns false if events are left.
    fn try_send_all(&self) -> bool {
        let mut queued = self.unsent.lock();
        let Some(unsent) = &mut *queued else { return true };
        unsent.send_what_fits();
        unsent.is_empty()
    }

    /// Sends the events in their order, until the client has gone.
    pub(super) async fn send_events(&self, responses: &StreamSender<Bytes>) {
        self.set_responses(Some(responses.clone()));
        let _detach = DropGuard::new(self, |queue| queue.set_responses(None));
        loop {
            if self.try_send_all() {
                self.has_events.notified().await;
            } else if responses.reserve().await.is_err() {
                return;
            }
        }
    }

    fn set_responses(&self, responses: Option<StreamSender<Bytes>>) {
        if let Some(unsent) = &mut *self.unsent.lock() {
            unsent.responses = responses;
        }
    }

    pub(super) async fn wait_for_overflow(&self) {
        self.has_overflowed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use switchboard_api::v1::Message;
    use tokio::{sync::mpsc, task::coop::unconstrained};

    use super::*;

    fn push_message(queue: &StreamQueue, seq: u64) {
        let message = Message { body: Bytes::from_static(&[0; 4_096]), ..Message::default() };
        let _ = queue.push(GatewayEvent { seq, message: Some(message), ..Default::default() });
    }

    fn read_all(queue: &StreamQueue) -> Vec<GatewayEvent> {
        let (responses, mut sent) = mpsc::channel(1 << 20);
        unconstrained(queue.send_events(&responses)).now_or_never();
        let sent = std::iter::from_fn(|| sent.try_recv().ok());
        sent.map(|encoded| GatewayEvent::decode(&encoded.unwrap()[..]).unwrap()).collect()
    }

    fn has_overflowed(queue: &StreamQueue) -> bool {
        queue.wait_for_overflow().now_or_never().is_some()
    }

    #[test]
    fn an_unread_queue_omits_messages_and_skips_no_event() {
        let node_bytes = NodeEventBytes::default();
        let queue = StreamQueue::new(&node_bytes, true);
        (1..=5_000).for_each(|seq| push_message(&queue, seq));
        assert!(node_bytes.0.load(Relaxed) < STREAM_EVENT_BYTES_MAX);

        let events = read_all(&queue);
        assert!(events.iter().map(|event| event.seq).eq(1..=5_000));
        assert!(events[0].message.is_some() && events[4_999].message.is_none());
        assert_eq!(node_bytes.0.load(Relaxed), 0);
        push_message(&queue, 5_001);
        assert!(read_all(&queue)[0].message.is_some());
    }

    #[test]
    fn a_flush_sends_at_once_what_fits_and_the_rest_follows_in_order() {
        let queue = StreamQueue::new(&NodeEventBytes::default(), true);
        let (responses, mut sent) = mpsc::channel(2);
        let mut sending = Box::pin(unconstrained(queue.send_events(&responses)));
        (&mut sending).now_or_never();
        let mut read_seqs = || {
            let sent = std::iter::from_fn(|| sent.try_recv().ok());
            Vec::from_iter(sent.map(|it| GatewayEvent::decode(&it.unwrap()[..]).unwrap().seq))
        };
        (1..=3).for_each(|seq| push_message(&queue, seq));
        queue.flush();
        assert_eq!(read_seqs(), [1, 2]);
        push_message(&queue, 4);
        (&mut sending).now_or_never();
        assert_eq!(read_seqs(), [3, 4]);

        drop(sending);
        push_message(&queue, 5);
        queue.flush();
        assert!(read_seqs().is_empty(), "the stream has ended");
    }

    #[test]
    fn a_full_queue_frees_its_memory_and_takes_no_later_event() {
        let node_bytes = NodeEventBytes::default();
        // Other streams have left little room.
        let other_bytes = NODE_EVENT_BYTES_MAX - (256 << 10);
        node_bytes.0.store(other_bytes, Relaxed);
        let queue = StreamQueue::new(&node_bytes, true);
        while !has_overflowed(&queue) {
            push_message(&queue, 1);
            assert!(node_bytes.0.load(Relaxed) <= NODE_EVENT_BYTES_MAX);
        }
        push_message(&queue, 2);
        assert_eq!(read_all(&queue), []);
        assert_eq!(node_bytes.0.load(Relaxed), other_bytes);
    }

    #[test]
    fn stalled_streams_leave_room_for_the_messages_of_another() {
        let node_bytes = NodeEventBytes::default();
        let stalled = Vec::from_iter((0..20).map(|_| StreamQueue::new(&node_bytes, true)));
        for seq in 0..1_000 {
            stalled.iter().for_each(|queue| push_message(queue, seq));
        }
        assert!(node_bytes.0.load(Relaxed) < NODE_EVENT_BYTES_MAX);
        let healthy = StreamQueue::new(&node_bytes, true);
        (0..100).for_each(|seq| push_message(&healthy, seq));
        assert!(read_all(&healthy).iter().all(|event| event.message.is_some()));
    }

    #[test]
    fn an_event_counts_until_the_transport_has_taken_it() {
        let node_bytes = NodeEventBytes::default();
        let queue = StreamQueue::new(&node_bytes, true);
        push_message(&queue, 1);
        let (responses, mut sent) = mpsc::channel(1);
        queue.send_events(&responses).now_or_never();
        drop(queue);
        assert!(node_bytes.0.load(Relaxed) > 4_096);
        drop(sent.try_recv());
        assert_eq!(node_bytes.0.load(Relaxed), 0);
    }
}
