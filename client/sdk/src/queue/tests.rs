//! Tests the invariants of a queue. Its items are numbers, and each is its own result.

use std::{future::pending, sync::mpsc, time::Duration};

use futures::FutureExt as _;
use proptest::{prelude::*, test_runner::RngSeed};
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_transport::RequestQueue;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{batches::OutgoingBatch, *};
use crate::limits::{COALESCED_BYTES_MAX, QUEUE_ITEMS_MAX, UNARY_BATCHES_IN_FLIGHT_MAX};

type EchoQueue = ItemQueue<u8, u32, u32>;
type EchoTicket = BatchTicket<ItemResults<u32>>;

/// An item that takes half of a batch's bytes.
const LARGE: u32 = u32::MAX;
const DEADLINE: Duration = Duration::from_secs(10);

fn push(queue: &EchoQueue, parameters: u8, items: &[u32]) -> Result<EchoTicket, Error> {
    let bytes = if items.contains(&LARGE) { COALESCED_BYTES_MAX / 2 } else { 0 };
    queue.push(parameters, CallSize::new(items.len(), bytes), |batch| batch.extend(items))
}

fn take(queue: &EchoQueue) -> Option<OutgoingBatch<u8, Vec<u32>>> {
    queue.source.with_queue(RequestQueue::next_request)
}

fn echo(queue: &EchoQueue, batch: OutgoingBatch<u8, Vec<u32>>) {
    queue.complete(batch.id, |_| Ok(ItemResults::new(batch.items)));
}

#[test]
fn waiting_calls_share_a_batch_and_each_gets_its_results_even_if_another_has_left() {
    let queue = EchoQueue::new(QUEUE_ITEMS_MAX, 4);
    let first = push(&queue, 0, &[1, 2]).unwrap();
    drop(push(&queue, 0, &[3]));
    let last = push(&queue, 0, &[4]).unwrap();
    echo(&queue, take(&queue).unwrap());
    assert!(take(&queue).is_none());
    assert_eq!(last.take_result(), Ok(4));
    assert_eq!(first.take_results(), Ok(vec![1, 2]));
}

#[test]
fn calls_with_other_parameters_and_large_calls_get_separate_batches() {
    let queue = EchoQueue::new(QUEUE_ITEMS_MAX, 4);
    for (parameters, item) in [(0, 1), (1, 2), (1, LARGE), (1, LARGE), (0, 4), (1, 3)] {
        push(&queue, parameters, &[item]).unwrap();
    }
    let batches = std::iter::from_fn(|| take(&queue)).map(|it| (it.parameters, it.items));
    let expected = [(0, vec![1, 4]), (1, vec![2, LARGE]), (1, vec![LARGE, 3])];
    assert_eq!(Vec::from_iter(batches), expected);
}

#[test]
fn a_missing_result_is_an_unknown_outcome() {
    let queue = EchoQueue::new(QUEUE_ITEMS_MAX, 4);
    let tickets = [1, 2].map(|item| push(&queue, 0, &[item]).unwrap());
    queue.complete(take(&queue).unwrap().id, |_| Ok(ItemResults::new(vec![1])));
    assert_eq!(tickets.map(|it| it.take_result()), [Ok(1), Err(error::no_answer())]);
}

#[test]
fn a_full_queue_refuses_calls_until_a_response_makes_room() {
    let queue = EchoQueue::new(QUEUE_ITEMS_MAX, 4);
    for _ in 0..QUEUE_ITEMS_MAX / ITEMS_PER_BATCH_MAX {
        push(&queue, 0, &[0; ITEMS_PER_BATCH_MAX]).unwrap();
    }
    let batch = take(&queue).unwrap();
    assert_eq!(push(&queue, 0, &[0]).err(), Some(error::queue_full()));
    echo(&queue, batch);
    assert!(push(&queue, 0, &[0]).is_ok());
}

#[test]
fn at_the_limit_of_batches_in_flight_calls_wait_and_then_share_a_batch() {
    let queue = EchoQueue::new(QUEUE_ITEMS_MAX, 1);
    push(&queue, 0, &[1]).unwrap();
    let first = take(&queue).unwrap();
    push(&queue, 0, &[7]).unwrap();
    push(&queue, 0, &[8]).unwrap();
    assert!(take(&queue).is_none());
    echo(&queue, first);
    assert_eq!(take(&queue).unwrap().items, [7, 8]);
}

#[test]
fn a_call_joins_an_earlier_one_only_until_their_batch_is_sent() {
    let queue = EchoQueue::new(QUEUE_ITEMS_MAX, 4);
    let first = push(&queue, 0, &[1]).unwrap();
    let join =
        |item| queue.push_to_same_batch(&first, CallSize::new(1, 0), |batch| batch.push(item));
    assert!(join(2).is_some());
    assert_eq!(take(&queue).unwrap().items, [1, 2]);
    push(&queue, 0, &[3]).unwrap();
    assert!(join(4).is_none());
}

#[tokio::test(start_paused = true)]
async fn an_expired_batch_fails_no_later_call_and_none_without_a_deadline() {
    let queue = EchoQueue::new(QUEUE_ITEMS_MAX, 4);
    let patient = push(&queue, 0, &[1]).unwrap();
    let expired = push(&queue, 1, &[2]).unwrap();
    tokio::time::advance(DEADLINE).await;
    queue.source.with_queue(|batches| batches.expire(DEADLINE, |parameters| parameters == 1));
    assert!(expired.wait().now_or_never().unwrap().is_err());
    let later = push(&queue, 1, &[3]).unwrap();
    while let Some(batch) = take(&queue) {
        echo(&queue, batch);
    }
    assert_eq!([patient.take_result(), later.take_result()], [Ok(1), Ok(3)]);
}

#[tokio::test(start_paused = true)]
async fn simultaneous_items_share_a_unary_call() {
    let send = |_, items: Vec<u32>| async move { Ok(vec![items.len() as u32; items.len()]) };
    let queue = EchoQueue::start_unary(DEADLINE, &BackgroundTasks::default(), send);
    for ticket in Vec::from_iter((0..100).map(|item| queue.push_item(0, item).unwrap())) {
        assert_eq!(ticket.wait_for_result().await, Ok(100));
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_behind_other_batches_counts_towards_the_deadline() {
    let queue = EchoQueue::start_unary(DEADLINE, &BackgroundTasks::default(), |_, _| pending());
    let called_at = Instant::now();
    for _ in 0..UNARY_BATCHES_IN_FLIGHT_MAX {
        push(&queue, 0, &[LARGE]).unwrap();
    }
    assert!(push(&queue, 0, &[LARGE]).unwrap().wait().await.is_err());
    assert_eq!(called_at.elapsed().as_secs(), DEADLINE.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_the_driver_fails_its_calls_and_later_calls_succeed() {
    let tasks = BackgroundTasks::default();
    let send = |_, items: Vec<u32>| async move { Ok(vec![12 / items[0]]) };
    let queue = EchoQueue::start_unary(DEADLINE, &tasks, send);
    assert!(queue.push_item(0, 0).unwrap().wait_for_result().await.is_err());
    assert_eq!(queue.push_item(0, 3).unwrap().wait_for_result().await, Ok(4));
    assert!(tasks.explain_panics().is_some());
}

#[tokio::test]
async fn a_stopped_queue_fails_its_calls_and_takes_no_more() {
    let stop = CancellationToken::new();
    let tasks = BackgroundTasks::default().until(&stop);
    let queue = EchoQueue::start_unary(Duration::MAX, &tasks, |_, _| pending());
    let ticket = push(&queue, 0, &[1]).unwrap();
    stop.cancel();
    assert!(ticket.wait().await.is_err());
    assert!(push(&queue, 0, &[2]).is_err());
}

#[derive(Debug, Clone)]
enum QueueStep {
    Push(u32),
    Take,
    /// Answers one of the batches in flight.
    Answer(prop::sample::Index),
    Break,
}

fn any_step() -> impl Strategy<Value = QueueStep> {
    prop_oneof![
        4 => (1..600_u32).prop_map(QueueStep::Push),
        3 => Just(QueueStep::Take),
        3 => any::<prop::sample::Index>().prop_map(QueueStep::Answer),
        1 => Just(QueueStep::Break),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    /// Every call is answered exactly once, with its own results. Items are sent in the order of the
    /// calls. After the stream breaks, earlier calls are not sent any more.
    #[test]
    fn nothing_is_lost_doubled_or_reordered(steps in prop::collection::vec(any_step(), 0..100)) {
        let queue = EchoQueue::new(QUEUE_ITEMS_MAX, 4);
        let (sender, receiver) = mpsc::channel();
        let mut pushed_up_to = 0;
        let mut sent_up_to = 0;
        let mut in_flight = Vec::new();
        let mut answered = Vec::new();
        for step in steps.into_iter().chain([QueueStep::Break]) {
            let is_break = matches!(step, QueueStep::Break);
            match step {
                QueueStep::Push(count) => {
                    let items = Vec::from_iter(pushed_up_to..pushed_up_to + count);
                    pushed_up_to += count;
                    let size = CallSize::new(items.len(), 0);
                    let sender = sender.clone();
                    let own = items.clone();
                    let done = move |it: EchoTicket| sender.send((own, it.take_results())).unwrap();
                    prop_assert!(queue.push_then(0, size, |it| it.extend(items), done).is_ok());
                }
                QueueStep::Take => {
                    let Some(batch) = take(&queue) else { continue };
                    prop_assert!(batch.items[0] == sent_up_to && batch.items.is_sorted());
                    sent_up_to += batch.items.len() as u32;
                    in_flight.push(batch);
                }
                QueueStep::Answer(_) if in_flight.is_empty() => {}
                QueueStep::Answer(which) => {
                    echo(&queue, in_flight.remove(which.index(in_flight.len())));
                }
                QueueStep::Break => {
                    queue.fail_all(&error::no_answer());
                    in_flight.clear();
                    sent_up_to = pushed_up_to;
                }
            }
            let answered_before = answered.len();
            for (items, results) in receiver.try_iter() {
                prop_assert_eq!(results.as_ref().ok(), (!is_break).then_some(&items));
                answered.extend(items);
            }
            prop_assert!(answered[answered_before..].is_sorted());
        }
        answered.sort_unstable();
        prop_assert!(answered.into_iter().eq(0..pushed_up_to));
    }
}
