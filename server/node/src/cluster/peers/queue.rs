//! Tracks the queued and the in-flight calls to a peer. Does no I/O.

use std::collections::{HashMap, VecDeque};

use prost::Message as _;
use switchboard_api::v1::{PeerCall, PeerCalls, PeerHello, peer_answer, peer_call};
use switchboard_transport::RequestQueue;
use tokio::sync::oneshot;

use crate::limits;

/// Callers that wait for an answer, by call id. Dropping a sender tells its caller that no answer
/// will come.
pub(super) type PendingAnswers = HashMap<u64, oneshot::Sender<peer_answer::Answer>>;

/// The calls of the current stream. Call ids are never reused, not even by a later stream.
///
/// Invariant: `waiting_bytes` is the encoded size of all calls in `waiting`.
#[derive(Default)]
pub(super) struct PeerCallQueue {
    /// The peer has answered the hello of the current stream.
    is_accepted: bool,
    /// The peer has accepted an earlier stream, which has broken. It may hang now, so calls fail at
    /// once until it has answered the next hello.
    was_accepted: bool,
    is_open: bool,
    /// Calls are accepted, and wait for the next stream.
    is_paused: bool,
    /// Sent with the first message of a stream.
    hello: Option<PeerHello>,
    waiting: VecDeque<PeerCall>,
    waiting_bytes: usize,
    pending: PendingAnswers,
    next_id: u64,
}

impl PeerCallQueue {
    /// Begins a new stream with `hello`.
    pub(super) fn open(&mut self, hello: PeerHello) {
        self.hello = Some(hello);
        self.is_open = true;
        self.is_paused = false;
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Whether a caller waits for the answer to a call that has been sent.
    pub(super) fn has_calls_in_flight(&self) -> bool {
        let first_unsent = self.waiting.front().map_or(self.next_id, |call| call.id);
        self.pending.keys().any(|id| *id < first_unsent)
    }

    /// Refuses further calls and drops those that wait to be sent. Returns the senders of the
    /// pending answers. Release the queue's lock before dropping these senders.
    #[must_use]
    pub(super) fn close(&mut self) -> PendingAnswers {
        let closed = std::mem::take(self);
        self.next_id = closed.next_id;
        self.was_accepted = closed.was_accepted || closed.is_accepted;
        closed.pending
    }

    pub(super) fn note_acceptance(&mut self) {
        self.is_accepted = true;
    }

    pub(super) fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    pub(super) fn takes_calls(&self) -> bool {
        self.is_open && (self.is_accepted || !self.was_accepted)
    }

    /// Appends a call. `None` unless the queue [takes calls](Self::takes_calls) and has room.
    pub(super) fn push(
        &mut self,
        call: peer_call::Call,
    ) -> Option<(u64, oneshot::Receiver<peer_answer::Answer>)> {
        let id = self.next_id;
        let call = PeerCall { id, call: Some(call) };
        let bytes = call.encoded_len();
        let is_full = self.waiting_bytes + bytes > limits::LINK_BYTES_MAX
            || self.pending.len() >= limits::LINK_CALLS_MAX;
        if !self.takes_calls() || is_full {
            return None;
        }
        self.next_id += 1;
        self.waiting_bytes += bytes;
        let (sender, answer) = oneshot::channel();
        self.pending.insert(id, sender);
        self.waiting.push_back(call);
        Some((id, answer))
    }

    /// Passes an answer to its caller. Ignores the answer if the caller has stopped waiting.
    pub(super) fn complete(&mut self, id: u64, answer: peer_answer::Answer) {
        if let Some(sender) = self.pending.remove(&id) {
            let _ = sender.send(answer);
        }
    }

    /// Removes a caller that has stopped waiting. Its call may still be sent.
    pub(super) fn forget(&mut self, id: u64) {
        self.pending.remove(&id);
    }
}

impl RequestQueue for PeerCallQueue {
    type Request = PeerCalls;

    fn has_request(&self) -> bool {
        !self.is_paused && (self.hello.is_some() || !self.waiting.is_empty())
    }

    /// Builds the next message from as many queued calls as fit, in order.
    fn next_request(&mut self) -> Option<PeerCalls> {
        if !self.has_request() {
            return None;
        }
        let hello = self.hello.take();
        let mut calls = Vec::new();
        let mut bytes = 0;
        while bytes < limits::PEER_MESSAGE_BYTES {
            let Some(call) = self.waiting.pop_front() else { break };
            bytes += call.encoded_len();
            calls.push(call);
        }
        self.waiting_bytes = self.waiting_bytes.saturating_sub(bytes);
        Some(PeerCalls { hello, calls })
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::RaftCall;

    use super::*;

    fn call(bytes: usize) -> peer_call::Call {
        peer_call::Call::Raft(RaftCall { group: 1, request: vec![0; bytes].into() })
    }

    fn call_ids(message: Option<PeerCalls>) -> Vec<u64> {
        message.into_iter().flat_map(|calls| calls.calls).map(|call| call.id).collect()
    }

    fn open_queue() -> PeerCallQueue {
        let mut queue = PeerCallQueue { next_id: 1, ..PeerCallQueue::default() };
        queue.open(PeerHello::default());
        queue
    }

    #[test]
    fn after_a_broken_stream_no_call_waits_for_a_peer_that_may_hang() {
        let mut queue = open_queue();
        queue.note_acceptance();
        drop(queue.close());
        queue.open(PeerHello::default());
        assert!(queue.push(call(10)).is_none());
        queue.note_acceptance();
        assert!(queue.push(call(10)).is_some());
    }

    #[test]
    fn calls_keep_their_order_after_the_hello() {
        let mut queue = open_queue();
        for _ in 0..4 {
            queue.push(call(10)).unwrap();
        }
        let first = queue.next_request().unwrap();
        assert!(first.hello.is_some());
        assert_eq!(call_ids(Some(first)), [1, 2, 3, 4]);
        assert_eq!(queue.next_request(), None);
    }

    #[test]
    fn a_message_ends_when_it_is_large_and_a_full_link_takes_nothing() {
        let mut queue = open_queue();
        for _ in 0..3 {
            queue.push(call(limits::PEER_MESSAGE_BYTES)).unwrap();
        }
        assert_eq!(call_ids(queue.next_request()), [1]);
        while queue.push(call(1 << 20)).is_some() {}
        assert!(queue.waiting_bytes <= limits::LINK_BYTES_MAX);
        assert_eq!(call_ids(queue.next_request()), [2]);
        assert!(queue.push(call(1 << 20)).is_some(), "there is room again");
    }

    #[test]
    fn a_paused_queue_keeps_its_calls_for_the_next_stream() {
        let mut queue = open_queue();
        let (sent, _answer) = queue.push(call(1)).unwrap();
        queue.next_request().unwrap();
        queue.set_paused(true);
        let (held, _answer) = queue.push(call(1)).unwrap();
        assert!(queue.next_request().is_none() && queue.has_calls_in_flight());
        queue.complete(sent, peer_answer::Answer::Unanswered(true));
        assert!(!queue.has_calls_in_flight());
        queue.open(PeerHello::default());
        assert_eq!(call_ids(queue.next_request()), [held]);
    }

    #[test]
    fn an_answer_goes_to_its_caller() {
        let mut queue = open_queue();
        let (id, mut answer) = queue.push(call(1)).unwrap();
        queue.complete(id + 1, peer_answer::Answer::Unanswered(true));
        assert!(answer.try_recv().is_err());
        queue.complete(id, peer_answer::Answer::Unanswered(true));
        assert_eq!(answer.try_recv(), Ok(peer_answer::Answer::Unanswered(true)));
        let (forgotten, _) = queue.push(call(1)).unwrap();
        queue.forget(forgotten);
        assert!(queue.pending.is_empty());
    }

    #[test]
    fn a_closed_queue_fails_its_callers_and_never_reuses_an_id() {
        let mut queue = open_queue();
        let (id, mut answer) = queue.push(call(1)).unwrap();
        drop(queue.close());
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(queue.push(call(1)).is_none());
        assert_eq!(queue.next_request(), None);
        queue.open(PeerHello::default());
        assert!(queue.push(call(1)).unwrap().0 > id);
    }
}
