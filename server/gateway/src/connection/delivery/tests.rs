//! Tests of single delivery rules.

use std::time::{Duration, Instant};

use bytes::Bytes;
use switchboard_api::v1::{DeviceRef, Message};

use super::*;

const EPOCH: u64 = 5;

pub(super) fn message(seq: u64, prev_seq: u64) -> Message {
    Message {
        message_id: Bytes::copy_from_slice(&u128::from(seq).to_be_bytes()),
        from: Some(DeviceRef { user: Bytes::from_static(b"alice"), device: 1 }),
        seq,
        prev_seq,
        body: Bytes::from_static(b"hello"),
        ..Message::default()
    }
}

/// Adds a `Deliver` action if the pushed message has to be written.
pub(super) fn push_message(
    delivery: &mut Delivery,
    message: Message,
    now: Instant,
    actions: &mut DeliveryActions,
) {
    if delivery.handle_push(&message, None, now, actions) {
        actions.push(DeliveryAction::Deliver(Box::new(message)));
    }
}

fn new_delivery(tail: u64, window: u32) -> Delivery {
    Delivery::new(ClaimedSession { epoch: EPOCH, tail }, window, 1)
}

fn page(seqs: &[u64], more: bool, tail: u64) -> FetchedPage {
    FetchedPage { messages: seqs.iter().map(|seq| message(*seq, 0)).collect(), more, tail }
}

struct DeliveryHarness {
    delivery: Delivery,
    now: Instant,
}

impl DeliveryHarness {
    fn new(tail: u64, window: u32) -> Self {
        Self { delivery: new_delivery(tail, window), now: Instant::now() }
    }

    fn run(
        &mut self,
        input: impl FnOnce(&mut Delivery, Instant, &mut DeliveryActions),
    ) -> Vec<DeliveryAction> {
        let mut actions = DeliveryActions::new();
        input(&mut self.delivery, self.now, &mut actions);
        self.delivery.poll(self.now, &mut actions);
        actions.into_vec()
    }

    fn poll(&mut self) -> Vec<DeliveryAction> {
        self.run(|_, _, _| {})
    }

    /// Advances the time to the next `wake_at` and empties the write queue.
    fn advance_time(&mut self) -> Vec<DeliveryAction> {
        self.now = self.delivery.wake_at().unwrap();
        self.delivery.set_capacity(0, 100);
        self.poll()
    }

    fn push(&mut self, seq: u64, prev_seq: u64) -> Vec<DeliveryAction> {
        self.run(|delivery, now, actions| {
            push_message(delivery, message(seq, prev_seq), now, actions)
        })
    }

    fn page(&mut self, id: u64, page: FetchedPage) -> Vec<DeliveryAction> {
        self.run(|delivery, now, actions| delivery.handle_page(id, page, now, actions))
    }

    fn ack(&mut self, up_to: u64, seqs: &[u64]) -> Vec<DeliveryAction> {
        self.run(|delivery, now, actions| delivery.handle_ack(up_to, seqs, now, actions))
    }
}

fn delivered_seqs(actions: &[DeliveryAction]) -> Vec<u64> {
    let seq = |action: &DeliveryAction| match action {
        DeliveryAction::Deliver(message) => Some(message.seq),
        _ => None,
    };
    actions.iter().filter_map(seq).collect()
}

fn acknowledged_seqs(actions: &[DeliveryAction]) -> Vec<u64> {
    let seq = |action: &DeliveryAction| match action {
        DeliveryAction::Acknowledged(message) => Some(message.seq),
        _ => None,
    };
    actions.iter().filter_map(seq).collect()
}

fn fetch_request(actions: &[DeliveryAction]) -> PageRequest {
    let requests = actions.iter().filter_map(|action| match action {
        DeliveryAction::Fetch(request) => Some(*request),
        _ => None,
    });
    let requests: Vec<PageRequest> = requests.collect();
    assert_eq!(requests.len(), 1, "{actions:?}");
    requests[0]
}

#[test]
fn an_empty_mailbox_needs_no_fetch() {
    assert_eq!(DeliveryHarness::new(0, 64).poll(), [DeliveryAction::BacklogDelivered]);
}

#[test]
fn the_backlog_is_fetched_from_a_replica_that_has_applied_the_claim() {
    let mut harness = DeliveryHarness::new(20, 64);
    let request = fetch_request(&harness.poll());
    assert_eq!((request.after_seq, request.messages_max, request.min_position), (0, 64, 20));
    let actions = harness.page(request.id, page(&[10], true, 20));
    assert_eq!(delivered_seqs(&actions), [10]);
    assert!(!actions.contains(&DeliveryAction::BacklogDelivered));
    let request = fetch_request(&actions);
    assert_eq!(request.after_seq, 10);
    let actions = harness.page(request.id, page(&[20], false, 20));
    assert_eq!(delivered_seqs(&actions), [20]);
    assert_eq!(actions.last(), Some(&DeliveryAction::BacklogDelivered));
}

#[test]
fn a_push_of_the_next_message_is_delivered_and_any_other_causes_a_fetch() {
    let mut harness = DeliveryHarness::new(0, 64);
    harness.poll();
    assert_eq!(delivered_seqs(&harness.push(10, 0)), [10]);
    assert_eq!(delivered_seqs(&harness.push(20, 10)), [20]);
    assert_eq!(harness.push(20, 10), []);
    // The push of 30 was lost.
    let request = fetch_request(&harness.push(40, 30));
    assert_eq!((request.after_seq, request.min_position), (20, 40));
    assert_eq!(delivered_seqs(&harness.page(request.id, page(&[30, 40], false, 40))), [30, 40]);
    // The chat process does not know the `prev_seq` of message 50.
    assert_eq!(fetch_request(&harness.push(50, u64::MAX)).after_seq, 40);
}

#[test]
fn a_message_that_is_both_pushed_and_fetched_is_delivered_once() {
    let mut harness = DeliveryHarness::new(10, 64);
    let request = fetch_request(&harness.poll());
    assert_eq!(harness.push(20, 10), []);
    let actions = harness.page(request.id, page(&[10], false, 10));
    assert_eq!(delivered_seqs(&actions), [10]);
    let request = fetch_request(&actions);
    assert_eq!(delivered_seqs(&harness.push(20, 10)), [20]);
    assert_eq!(delivered_seqs(&harness.page(request.id, page(&[20], false, 20))), [0_u64; 0]);
}

#[test]
fn a_full_window_stops_delivery() {
    let mut harness = DeliveryHarness::new(0, 2);
    harness.poll();
    harness.push(10, 0);
    harness.push(20, 10);
    assert_eq!(harness.push(30, 20), []);
    assert_eq!(harness.push(40, 30), []);
    let actions = harness.ack(10, &[]);
    assert_eq!(acknowledged_seqs(&actions), [10]);
    let request = fetch_request(&actions);
    assert_eq!((request.after_seq, request.messages_max), (20, 1));
    assert_eq!(delivered_seqs(&harness.page(request.id, page(&[30], true, 40))), [30]);
    assert_eq!(fetch_request(&harness.ack(0, &[30])).after_seq, 30);
}

#[test]
fn a_full_write_queue_stops_delivery() {
    let mut harness = DeliveryHarness::new(0, 64);
    harness.poll();
    harness.delivery.set_capacity(WRITE_QUEUE_BYTES_MAX, 100);
    assert_eq!(harness.push(10, 0), []);
    harness.delivery.set_capacity(0, 100);
    assert_eq!(fetch_request(&harness.poll()).after_seq, 0);
}

#[test]
fn messages_acknowledged_before_their_delivery_are_not_written() {
    let mut harness = DeliveryHarness::new(40, 64);
    let request = fetch_request(&harness.poll());
    // Acknowledges the messages that are stored so far, but no later messages.
    assert_eq!(harness.ack(u64::MAX, &[]), []);
    let actions = harness.page(request.id, page(&[10, 40], false, 40));
    assert_eq!((acknowledged_seqs(&actions), delivered_seqs(&actions)), (vec![10, 40], vec![]));
    assert_eq!(actions.last(), Some(&DeliveryAction::BacklogDelivered));
    assert_eq!(delivered_seqs(&harness.push(50, 40)), [50]);
}

#[test]
fn a_single_message_acknowledged_before_its_delivery_is_not_written() {
    let mut harness = DeliveryHarness::new(30, 64);
    let request = fetch_request(&harness.poll());
    harness.ack(0, &[20]);
    let actions = harness.page(request.id, page(&[10, 20, 30], false, 30));
    assert_eq!((acknowledged_seqs(&actions), delivered_seqs(&actions)), (vec![20], vec![10, 30]));
}

#[test]
fn unacknowledged_messages_are_resent_with_growing_pauses() {
    let mut harness = DeliveryHarness::new(0, 64);
    harness.poll();
    harness.push(10, 0);
    harness.push(20, 10);
    let mut pauses = Vec::new();
    for _ in 0..12 {
        let before = harness.now;
        let request = fetch_request(&harness.advance_time());
        pauses.push(harness.now - before);
        assert_eq!((request.after_seq, request.messages_max), (9, 2));
        let actions = harness.page(request.id, page(&[10, 20], false, 20));
        assert_eq!(delivered_seqs(&actions), [10, 20]);
    }
    assert!(pauses[0] >= RESEND_MIN / 2 && pauses[4] > pauses[0], "{pauses:?}");
    assert!(pauses.iter().all(|pause| *pause <= RESEND_MAX));
    harness.ack(20, &[]);
    assert_eq!(harness.delivery.wake_at(), None);
}

#[test]
fn a_slow_device_gets_each_message_once() {
    let mut harness = DeliveryHarness::new(0, 64);
    harness.poll();
    for seq in 1..=10 {
        harness.push(seq, seq - 1);
    }
    // 64 KiB, the largest message, at 600 bytes a second.
    let transfer_time = Duration::from_secs(110);
    for seq in 1..=10 {
        harness.now += transfer_time;
        assert_eq!(harness.poll(), []);
        harness.ack(seq, &[]);
    }
    assert_eq!(harness.delivery.wake_at(), None);
}

#[test]
fn nothing_is_resent_while_the_socket_has_not_taken_everything() {
    let mut harness = DeliveryHarness::new(0, 64);
    harness.poll();
    harness.push(10, 0);
    for _ in 0..3 {
        harness.now = harness.delivery.wake_at().unwrap();
        harness.delivery.set_capacity(1, 100);
        assert_eq!(harness.poll(), []);
    }
    fetch_request(&harness.advance_time());
}

#[test]
fn an_expired_message_frees_its_place_in_the_window() {
    let mut harness = DeliveryHarness::new(0, 2);
    harness.poll();
    harness.push(10, 0);
    harness.push(20, 10);
    harness.push(30, 20);
    let request = fetch_request(&harness.advance_time());
    let actions = harness.page(request.id, page(&[20, 30], false, 30));
    assert_eq!(delivered_seqs(&actions), [20]);
    assert_eq!(
        (harness.delivery.lowest_unacked(), fetch_request(&actions).after_seq),
        (Some(20), 20)
    );
}

#[test]
fn a_failed_fetch_is_retried() {
    let mut harness = DeliveryHarness::new(10, 64);
    let request = fetch_request(&harness.poll());
    assert_eq!(harness.run(|delivery, now, _| delivery.handle_fetch_failure(request.id, now)), []);
    harness.now = harness.delivery.wake_at().unwrap();
    assert_ne!(fetch_request(&harness.poll()).id, request.id);
    // The answer to the first fetch comes too late.
    assert_eq!(harness.page(request.id, page(&[10], false, 10)), []);
}

#[test]
fn a_prefix_and_single_seqs_are_remembered_within_bounds() {
    let mut early = EarlyAcks::default();
    early.add(10, &[5, 12, 15], 7);
    assert!(early.take(8) && early.take(10) && early.take(12));
    assert!(!early.take(11) && !early.take(12));
    let many: Vec<u64> = (100..100 + 2 * EARLY_ACK_SEQS_MAX as u64).collect();
    early.add(0, &many, 99);
    assert!(early.seqs.len() <= EARLY_ACK_SEQS_MAX && early.take(100));
}
