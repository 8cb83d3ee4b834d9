//! Tests the order of messages under all kinds of failures. The store and the gateway are
//! simulated. The gateway sends failed messages again.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

fn new_send(id: u64, from: u8, to: u8) -> Send {
    let device = |user: u8| Some(DeviceRef { user: Bytes::from(vec![user]), device: 1 });
    Send {
        id,
        from: device(from),
        to: device(to),
        body: Bytes::from_static(b"b"),
        ..Send::default()
    }
}

/// Returns the ids of the messages in each call.
fn call_ids(actions: &SendActions) -> Vec<Vec<u64>> {
    actions.calls.iter().map(|call| call.iter().map(|send| send.id).collect()).collect()
}

fn answer_statuses(actions: &SendActions) -> Vec<(u64, ItemStatus)> {
    actions.answers.iter().map(|answer| (answer.id, answer.status())).collect()
}

const OK: ItemOutcome = ItemOutcome { status: ItemStatus::Ok, at_ms: 5, ..ItemOutcome::MISSING };
const UNAVAILABLE: ItemOutcome =
    ItemOutcome { status: ItemStatus::Unavailable, at_ms: 0, ..ItemOutcome::MISSING };
const MAILBOX_FULL: ItemOutcome =
    ItemOutcome { status: ItemStatus::MailboxFull, at_ms: 0, ..ItemOutcome::MISSING };

#[test]
fn one_batch_of_a_key_is_at_the_store_and_other_keys_do_not_wait() {
    let mut sends = OrderedSends::default();
    let mut first = sends.accept(vec![new_send(1, 1, 9), new_send(2, 1, 9), new_send(3, 2, 9)], 0);
    assert_eq!(call_ids(&first), [[1, 2, 3]]);
    assert!(call_ids(&sends.accept(vec![new_send(4, 1, 9)], 0)).is_empty());
    assert_eq!(call_ids(&sends.accept(vec![new_send(5, 3, 9), new_send(6, 1, 9)], 0)), [[5]]);
    let actions = sends.complete(&first.calls.remove(0), &[OK, OK, OK]);
    assert_eq!(call_ids(&actions), [[4, 6]]);
    assert_eq!(actions.answers[0].at_ms, 5);
    assert_eq!(sends.items(), 3);
}

#[test]
fn a_permanent_refusal_does_not_delay_later_messages() {
    let mut sends = OrderedSends::default();
    let mut first = sends.accept(vec![new_send(1, 1, 9)], 0);
    sends.accept(vec![new_send(2, 1, 9)], 0);
    let actions = sends.complete(&first.calls.remove(0), &[MAILBOX_FULL]);
    assert_eq!(answer_statuses(&actions), [(1, ItemStatus::MailboxFull)]);
    assert_eq!(call_ids(&actions), [[2]]);
    assert_eq!(sends.failures(), 0);
}

#[test]
fn a_refusal_for_memory_keeps_its_cause() {
    let mut sends = OrderedSends::default();
    let mut first = sends.accept(vec![new_send(1, 1, 9)], 0);
    let refused = ItemOutcome {
        status: ItemStatus::Overloaded,
        is_memory_full: true,
        ..ItemOutcome::MISSING
    };
    assert!(sends.complete(&first.calls.remove(0), &[refused]).answers[0].is_memory_full);
}

#[test]
fn messages_sent_before_the_gateway_has_read_a_failure_fail_too() {
    let mut sends = OrderedSends::default();
    let mut first = sends.accept(vec![new_send(1, 1, 9)], 0);
    sends.accept(vec![new_send(2, 1, 9)], 0);
    let actions = sends.complete(&first.calls.remove(0), &[UNAVAILABLE]);
    assert_eq!(
        answer_statuses(&actions),
        [(1, ItemStatus::Unavailable), (2, ItemStatus::Unavailable)]
    );
    assert!(actions.calls.is_empty());
    assert_eq!(sends.failures(), 2);
    // These messages were sent before the gateway had read the answers. Another sender is not
    // affected.
    let early = sends.accept(vec![new_send(3, 1, 9), new_send(4, 2, 9)], 0);
    assert_eq!(answer_statuses(&early), [(3, ItemStatus::Unavailable)]);
    assert_eq!(call_ids(&early), [[4]]);
    // The gateway has read the first two failures, but not the third.
    assert_eq!(
        answer_statuses(&sends.accept(vec![new_send(5, 1, 9)], 2)),
        [(5, ItemStatus::Unavailable)]
    );
    let resent = sends.accept(vec![new_send(6, 1, 9), new_send(7, 1, 9)], sends.failures());
    assert_eq!(call_ids(&resent), [[6, 7]]);
    assert!(sends.last_failures.is_empty() && sends.failed_keys.is_empty());
}

#[test]
fn many_waiting_messages_are_stored_in_bounded_batches() {
    let mut sends = OrderedSends::default();
    let mut actions = sends.accept(vec![new_send(0, 1, 9)], 0);
    let count = 3 * KEY_BATCH_ITEMS_MAX as u64;
    sends.accept((1..=count).map(|id| new_send(id, 1, 9)).collect(), 0);
    let mut next_id = 0;
    while let Some(call) = actions.calls.pop() {
        assert!(call.len() <= KEY_BATCH_ITEMS_MAX);
        for send in &call {
            assert_eq!(send.id, next_id);
            next_id += 1;
        }
        let outcomes = vec![OK; call.len()];
        actions = sends.complete(&call, &outcomes);
    }
    assert_eq!(next_id, count + 1);
    assert_eq!((sends.items(), sends.bytes(), sends.batches.len()), (0, 0, 0));
}

/// A gateway with numbered messages of several senders, and a store.
///
/// After a failure, the gateway waits until all messages of the sender are answered, and then sends
/// the failed ones again. The store answers calls in any order. A call may fail in part: the first
/// items succeed, and all later items fail. The store may have stored the failed items
/// nevertheless.
struct RoutingSimulation {
    sends: OrderedSends,
    /// For each sender, the messages to send.
    to_send: Vec<VecDeque<u64>>,
    /// For each sender, the messages without an answer, by request id.
    unanswered: Vec<BTreeMap<u64, u64>>,
    /// For each sender, the messages to send again.
    failed: Vec<Vec<u64>>,
    last_message: u64,
    last_id: u64,
    /// Requests that the chat process has not read, each with its `failures_seen`.
    requests: VecDeque<(Vec<Send>, u64)>,
    /// Responses that the gateway has not read, each with its number of failures.
    responses: VecDeque<(Vec<SendAnswer>, u64)>,
    failures_seen: u64,
    calls: Vec<Vec<QueuedSend>>,
    /// The sender and the message of each request id.
    messages: HashMap<u64, (usize, u64)>,
    /// For each sender, the stored messages without duplicates.
    stored: Vec<Vec<u64>>,
}

const SENDERS: usize = 3;

impl RoutingSimulation {
    fn new() -> Self {
        Self {
            sends: OrderedSends::default(),
            to_send: vec![VecDeque::new(); SENDERS],
            unanswered: vec![BTreeMap::new(); SENDERS],
            failed: vec![Vec::new(); SENDERS],
            last_message: 0,
            last_id: 0,
            requests: VecDeque::new(),
            responses: VecDeque::new(),
            failures_seen: 0,
            calls: Vec::new(),
            messages: HashMap::default(),
            stored: vec![Vec::new(); SENDERS],
        }
    }

    /// Writes a request with up to `count` messages of each sender. Creates new messages if
    /// `allow_new`.
    fn write_request(&mut self, count: usize, allow_new: bool) {
        let mut sends = Vec::new();
        for sender in 0..SENDERS {
            if self.unanswered[sender].is_empty() {
                // The failed messages are sent first, in their order.
                let mut failed = std::mem::take(&mut self.failed[sender]);
                failed.sort_unstable();
                for message in failed.into_iter().rev() {
                    self.to_send[sender].push_front(message);
                }
            }
            if !self.failed[sender].is_empty() {
                continue;
            }
            for _ in 0..count {
                let message = match self.to_send[sender].pop_front() {
                    Some(message) => message,
                    None if allow_new => {
                        self.last_message += 1;
                        self.last_message
                    }
                    None => break,
                };
                self.last_id += 1;
                self.unanswered[sender].insert(self.last_id, message);
                self.messages.insert(self.last_id, (sender, message));
                sends.push(new_send(self.last_id, sender as u8, 200));
            }
        }
        if !sends.is_empty() {
            self.requests.push_back((sends, self.failures_seen));
        }
    }

    fn perform(&mut self, actions: SendActions) {
        self.calls.extend(actions.calls);
        if !actions.answers.is_empty() {
            self.responses.push_back((actions.answers, self.sends.failures()));
        }
    }

    fn read_request(&mut self) {
        if let Some((sends, failures_seen)) = self.requests.pop_front() {
            let actions = self.sends.accept(sends, failures_seen);
            self.perform(actions);
        }
    }

    /// Completes one call. The first `accepted` items are stored and answered OK. All others are
    /// answered UNAVAILABLE. Items at an index below `stored` are stored even if they are answered
    /// UNAVAILABLE.
    fn complete_call(&mut self, index: usize, accepted: usize, stored: usize) {
        if self.calls.is_empty() {
            return;
        }
        let call = self.calls.remove(index % self.calls.len());
        let mut outcomes = Vec::new();
        for (index, send) in call.iter().enumerate() {
            let (sender, message) = self.messages[&send.id];
            if index < accepted.max(stored) && !self.stored[sender].contains(&message) {
                self.stored[sender].push(message);
            }
            outcomes.push(if index < accepted { OK } else { UNAVAILABLE });
        }
        let actions = self.sends.complete(&call, &outcomes);
        self.perform(actions);
    }

    fn read_response(&mut self) {
        let Some((answers, failures)) = self.responses.pop_front() else { return };
        self.failures_seen = failures;
        for answer in answers {
            let (sender, message) = self.messages[&answer.id];
            let answered = self.unanswered[sender].remove(&answer.id);
            assert_eq!(answered, Some(message), "answered twice");
            if answer.status() == ItemStatus::Unavailable {
                self.failed[sender].push(message);
            }
        }
    }

    /// Runs without further failures until all messages are stored and answered.
    fn run_to_completion(&mut self) {
        for _ in 0..10_000 {
            let is_busy = !self.requests.is_empty()
                || !self.responses.is_empty()
                || !self.calls.is_empty()
                || self.failed.iter().any(|failed| !failed.is_empty())
                || self.to_send.iter().any(|to_send| !to_send.is_empty());
            if !is_busy {
                return;
            }
            self.read_request();
            self.complete_call(0, usize::MAX, 0);
            self.read_response();
            if self.requests.is_empty() {
                self.write_request(3, false);
            }
        }
        panic!("messages are still unanswered");
    }
}

#[derive(Debug, Clone)]
enum RoutingStep {
    WriteRequest { count: usize },
    ReadRequest,
    CompleteCall { index: usize, accepted: usize, stored: usize },
    ReadResponse,
}

fn arbitrary_step() -> impl Strategy<Value = RoutingStep> {
    prop_oneof![
        3 => (1..4_usize).prop_map(|count| RoutingStep::WriteRequest { count }),
        4 => Just(RoutingStep::ReadRequest),
        2 => (0..8_usize).prop_map(|index| {
            RoutingStep::CompleteCall { index, accepted: usize::MAX, stored: 0 }
        }),
        2 => (0..8_usize, 0..6_usize, 0..6_usize).prop_map(|(index, accepted, stored)| {
            RoutingStep::CompleteCall { index, accepted, stored }
        }),
        4 => Just(RoutingStep::ReadResponse),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]
    #[test]
    fn the_messages_of_each_sender_are_stored_in_the_order_of_sending(
        steps in prop::collection::vec(arbitrary_step(), 0..120),
    ) {
        let mut simulation = RoutingSimulation::new();
        for step in steps {
            match step {
                RoutingStep::WriteRequest { count } => simulation.write_request(count, true),
                RoutingStep::ReadRequest => simulation.read_request(),
                RoutingStep::CompleteCall { index, accepted, stored } => {
                    simulation.complete_call(index, accepted, stored);
                }
                RoutingStep::ReadResponse => simulation.read_response(),
            }
        }
        simulation.run_to_completion();
        for stored in &simulation.stored {
            prop_assert!(stored.is_sorted(), "{stored:?}");
        }
        let stored: usize = simulation.stored.iter().map(Vec::len).sum();
        prop_assert_eq!(stored as u64, simulation.last_message, "a message was lost");
        prop_assert_eq!((simulation.sends.items(), simulation.sends.bytes()), (0, 0));
        prop_assert!(simulation.sends.batches.is_empty());
    }
}
