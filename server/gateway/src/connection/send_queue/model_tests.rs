//! Runs a device, a [`SendQueue`] and a chat with random sequences of operations, and checks that
//! messages are stored in the order of sending.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::{
    tests::{new_send, reply},
    *,
};

/// A device that sends its outbox in order. After a refusal, it continues from the refused message.
struct SendModel {
    outbox: VecDeque<Arc<Send>>,
    /// Index of the next message to send.
    next: usize,
    /// Frames between device and gateway.
    sends: VecDeque<Arc<Send>>,
    replies: VecDeque<SendReply>,
    queue: SendQueue,
    last_request_id: u64,
    /// Requests between gateway and chat.
    requests: VecDeque<SendBatch>,
    /// The ids of the stored messages in order, by recipient.
    stored: BTreeMap<Bytes, Vec<Bytes>>,
    now: Instant,
}

#[derive(Debug, Clone)]
enum SendOp {
    WriteSend,
    ReceiveSend {
        is_rate_limited: bool,
    },
    /// Hands the due sends to the chat. Each bit says whether the store takes those of one recipient.
    SubmitBatches {
        capacity_bits: u8,
    },
    /// The chat answers its oldest request. Sends to a recipient fail from index `fails_from` on.
    /// With `first_is_stored`, the first failed send is stored although it is reported as failed.
    AnswerRequest {
        fails_from: Option<usize>,
        first_is_stored: bool,
    },
    ReceiveReply,
    AdvanceTime(u64),
    /// The connection breaks and loses all frames; the device connects again.
    Reconnect,
}

fn arbitrary_op() -> impl Strategy<Value = SendOp> {
    let capacity = prop_oneof![Just(u8::MAX), any::<u8>()];
    let failure = (prop::option::weighted(0.4, 0..4_usize), any::<bool>());
    prop_oneof![
        6 => Just(SendOp::WriteSend),
        6 => prop::bool::weighted(0.15)
            .prop_map(|is_rate_limited| SendOp::ReceiveSend { is_rate_limited }),
        4 => capacity.prop_map(|capacity_bits| SendOp::SubmitBatches { capacity_bits }),
        4 => failure.prop_map(|(fails_from, first_is_stored)| {
            SendOp::AnswerRequest { fails_from, first_is_stored }
        }),
        6 => Just(SendOp::ReceiveReply),
        2 => (1..15_000_u64).prop_map(SendOp::AdvanceTime),
        1 => Just(SendOp::Reconnect),
    ]
}

impl SendModel {
    fn new(messages: u32) -> Self {
        Self {
            outbox: (0..messages).map(|n| new_send(n, u8::try_from(n % 3).unwrap())).collect(),
            next: 0,
            sends: VecDeque::new(),
            replies: VecDeque::new(),
            queue: SendQueue::new(9),
            last_request_id: 0,
            requests: VecDeque::new(),
            stored: BTreeMap::new(),
            now: Instant::now(),
        }
    }

    fn run(&mut self, op: &SendOp) {
        match op {
            SendOp::WriteSend => {
                if let Some(send) = self.outbox.get(self.next) {
                    self.sends.push_back(send.clone());
                    self.next += 1;
                }
            }
            SendOp::ReceiveSend { is_rate_limited } => {
                if let Some(send) = self.sends.pop_front() {
                    let pause = is_rate_limited.then_some(Duration::from_millis(10));
                    let mut replies = SendReplies::new();
                    self.queue.push(send, |_| pause, self.now, &mut replies);
                    self.replies.extend(replies);
                }
            }
            SendOp::SubmitBatches { capacity_bits } => self.submit_batches(*capacity_bits),
            SendOp::AnswerRequest { fails_from, first_is_stored } => {
                self.answer_request(*fails_from, *first_is_stored);
            }
            SendOp::ReceiveReply => self.receive_reply(),
            SendOp::AdvanceTime(ms) => {
                // Frames arrive within 100 ms.
                let no_frames = self.sends.is_empty() && self.replies.is_empty();
                self.now += Duration::from_millis(if no_frames { *ms } else { ms % 100 });
            }
            SendOp::Reconnect => self.reconnect(),
        }
    }

    fn submit_batches(&mut self, capacity_bits: u8) {
        let batch = self.queue.next_batch(&mut self.last_request_id, self.now);
        let is_taken = |(_, send): &(u64, Arc<Send>)| capacity_bits >> send.to_user[0] & 1 == 1;
        let (request, refused): (SendBatch, SendBatch) = batch.into_iter().partition(is_taken);
        let mut replies = SendReplies::new();
        for (id, _) in refused {
            self.queue.handle_reply(id, reply(ItemStatus::Overloaded), self.now, &mut replies);
        }
        self.replies.extend(replies);
        if !request.is_empty() {
            self.requests.push_back(request);
        }
    }

    fn reconnect(&mut self) {
        self.sends.clear();
        self.replies.clear();
        // The chat may still store the sends in `requests`. The new queue ignores the replies to
        // them.
        self.queue = SendQueue::new(9);
        self.next = 0;
    }

    fn answer_request(&mut self, fails_from: Option<usize>, first_is_stored: bool) {
        let Some(request) = self.requests.pop_front() else { return };
        let mut sends_to: BTreeMap<Bytes, usize> = BTreeMap::new();
        let mut replies = SendReplies::new();
        for (id, send) in request {
            let index = sends_to.entry(send.to_user.clone()).or_default();
            let fails = fails_from.is_some_and(|from| *index >= from);
            let is_lost = fails && !(first_is_stored && fails_from == Some(*index));
            *index += 1;
            let stored = self.stored.entry(send.to_user.clone()).or_default();
            let is_duplicate = stored.contains(&send.message_id);
            if !is_lost && !is_duplicate {
                stored.push(send.message_id.clone());
            }
            let status = match (fails, is_duplicate) {
                (true, _) => ItemStatus::Unavailable,
                (false, true) => ItemStatus::Duplicate,
                (false, false) => ItemStatus::Ok,
            };
            self.queue.handle_reply(id, reply(status), self.now, &mut replies);
        }
        self.replies.extend(replies);
    }

    fn receive_reply(&mut self) {
        let index_of = |outbox: &VecDeque<Arc<Send>>, id: &[u8]| {
            outbox.iter().position(|send| send.message_id == id)
        };
        match self.replies.pop_front() {
            Some(SendReply::Accepted { message_id, .. }) => {
                if let Some(index) = index_of(&self.outbox, &message_id) {
                    self.outbox.remove(index);
                    self.next -= usize::from(index < self.next);
                }
            }
            Some(SendReply::Error(error)) => {
                if let Some(index) = index_of(&self.outbox, &error.message_id) {
                    self.next = self.next.min(index);
                }
            }
            Some(SendReply::Close(_)) => self.reconnect(),
            None => {}
        }
    }

    fn check(&self) {
        for stored in self.stored.values() {
            assert!(stored.is_sorted(), "stored in the order {stored:?}");
        }
        if self.sends.is_empty() && self.replies.is_empty() {
            for id in self.queue.awaited_ids() {
                let will_repeat = self.outbox.iter().any(|send| send.message_id == *id);
                assert!(will_repeat, "the device will never send {id:?} again");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn messages_are_stored_in_the_order_of_sending(
        ops in prop::collection::vec(arbitrary_op(), 0..300),
    ) {
        let mut model = SendModel::new(30);
        for op in &ops {
            model.run(op);
            model.check();
        }
        // Without further failures every message is stored.
        for _ in 0..3_000 {
            for op in [
                SendOp::WriteSend,
                SendOp::ReceiveSend { is_rate_limited: false },
                SendOp::SubmitBatches { capacity_bits: u8::MAX },
                SendOp::AnswerRequest { fails_from: None, first_is_stored: true },
                SendOp::ReceiveReply,
                SendOp::AdvanceTime(50),
            ] {
                model.run(&op);
            }
            model.check();
            if model.outbox.is_empty() {
                break;
            }
        }
        prop_assert!(model.outbox.is_empty());
        prop_assert_eq!(model.stored.values().map(Vec::len).sum::<usize>(), 30);
    }
}
