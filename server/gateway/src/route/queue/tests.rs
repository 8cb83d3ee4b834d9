//! Tests of the order, the window and the replies of a Route stream.

use std::ops::Range;

use switchboard_api::{
    device::v1,
    v1::{ItemStatus, route_response},
};

use super::*;
use crate::connection::{
    AnswerAddress, ConnectionEvent, ConnectionTable, ReceiptBatch, ReceiptPurpose,
};

fn connection() -> Arc<ConnectionHandle> {
    ConnectionTable::default().register(&DeviceRef { user: "alice".into(), device: 1 }, 1)
}

/// Makes a batch of sends to one user. They have these ids, and each has a body of `bytes`
/// bytes.
fn batch(connection: &Arc<ConnectionHandle>, ids: Range<u64>, bytes: usize) -> RouteBatch {
    let send = |id| {
        let send = v1::Send { body: vec![0; bytes].into(), ..v1::Send::default() };
        (id, Arc::new(send))
    };
    RouteBatch {
        connection: connection.clone(),
        receipt_to: None,
        items: RouteItems::Sends(ids.map(send).collect()),
    }
}

fn open_queue() -> RouteQueue {
    let mut queue = RouteQueue::default();
    queue.open();
    queue
}

/// Returns the ids of the replies that `connection` has received, in order. Asserts that each
/// reply has `status`.
fn replied_ids(connection: &ConnectionHandle, status: ItemStatus) -> Vec<u64> {
    let id_of = |event| match event {
        ConnectionEvent::Input(ConversationInput::ChatReplied { id, reply })
            if reply.status == status =>
        {
            id
        }
        other => panic!("{other:?}"),
    };
    connection.take_events().events.into_iter().map(id_of).collect()
}

fn answer() -> ReceiptAnswer {
    ReceiptAnswer::refusal(AnswerAddress { connection: ConnectionRef::default(), message_seq: 1 })
}

#[test]
fn each_item_gets_one_reply_when_the_stream_ends() {
    let connection = connection();
    let mut queue = open_queue();
    queue.push(batch(&connection, 0..1, 0)).unwrap();
    queue.next_request().unwrap();
    queue.push(batch(&connection, 1..4, 0)).unwrap();
    drop(queue.close());
    assert_eq!(replied_ids(&connection, ItemStatus::Unavailable), [0, 1, 2, 3]);
    assert!(queue.push(batch(&connection, 4..5, 0)).is_err(), "closed");
}

#[test]
fn a_long_queue_refuses_nothing_and_drops_only_the_batches_of_ended_connections() {
    let table = ConnectionTable::default();
    let [ended, live] = [(); 2].map(|()| table.register(&DeviceRef::default(), 1));
    table.remove(ended.connection_id);
    let mut queue = open_queue();
    queue.push(batch(&ended, 0..1, 0)).unwrap();
    assert_eq!(queue.next_request().unwrap().sends.len(), 1, "its last sends still leave");
    let count = 4 * ROUTE_ABANDONED_MAX;
    for id in 0..count as u64 {
        queue.push(batch(&ended, id..id + 1, 0)).unwrap();
        assert!(queue.waiting.len() <= ROUTE_ABANDONED_MAX);
    }
    (0..count as u64).for_each(|id| queue.push(batch(&live, id..id + 1, 1)).unwrap());
    queue.complete(&RouteResponse::default()).send();
    let sends = std::iter::from_fn(|| queue.next_request()).flat_map(|it| it.sends);
    assert_eq!(sends.filter(|send| !send.body.is_empty()).count(), count);
    assert!(live.take_events().events.is_empty());
}

#[test]
fn the_answer_to_a_receipt_leaves_with_the_next_request_or_when_it_is_released() {
    let mut queue = open_queue();
    assert!(queue.relay_answer(answer()));
    assert!(!queue.relay_answer(answer()), "the first has asked for the release");
    assert!(queue.next_request().is_none());
    queue.push(batch(&connection(), 0..1, 0)).unwrap();
    let request = queue.next_request().unwrap();
    assert_eq!((request.sends.len(), request.relayed.len()), (1, 2));
    queue.release_answers();
    assert!(queue.next_request().is_none());
    assert!(queue.relay_answer(answer()));
    queue.release_answers();
    assert_eq!(queue.next_request().unwrap().relayed.len(), 1);
    assert!(queue.next_request().is_none());
}

#[test]
fn sends_wait_for_the_window_of_the_chat_and_direct_receipts_pass_them() {
    let connection = connection();
    let mut queue = open_queue();
    queue.complete(&RouteResponse { in_flight_max: 2, ..RouteResponse::default() }).send();
    (0..5).for_each(|id| queue.push(batch(&connection, id..id + 1, 0)).unwrap());
    let next =
        |queue: &mut RouteQueue| queue.next_request().map(|it| (it.sends.len(), it.relayed.len()));
    assert_eq!([next(&mut queue), next(&mut queue)], [Some((2, 0)), None]);
    assert!(queue.relay_answer(answer()));
    queue.release_answers();
    assert_eq!(next(&mut queue), Some((0, 1)));
    queue.complete(&RouteResponse::default()).send();
    assert_eq!(next(&mut queue), Some((3, 0)));
}

#[test]
fn a_burst_on_a_new_stream_waits_for_the_first_window_of_the_chat() {
    let connection = connection();
    let mut queue = open_queue();
    (0..5_000).for_each(|id| queue.push(batch(&connection, id..id + 1, 0)).unwrap());
    let sends = std::iter::from_fn(|| queue.next_request()).flat_map(|it| it.sends);
    assert_eq!(sends.count(), ROUTE_FIRST_WINDOW);
}

#[test]
fn a_fresh_message_passes_a_backlog_and_the_backlog_keeps_a_share() {
    let busy = connection();
    let calm = connection();
    let mut queue = open_queue();
    busy.set_busy(true);
    queue.complete(&RouteResponse::default()).send();
    let count_sends = |queue: &mut RouteQueue| {
        let sends = std::iter::from_fn(|| queue.next_request()).flat_map(|it| it.sends);
        let (fresh, backlog): (Vec<_>, Vec<_>) = sends.partition(|it| it.body.is_empty());
        (fresh.len(), backlog.len())
    };
    queue.push(batch(&calm, 0..1, 0)).unwrap();
    (0..5_000).for_each(|id| queue.push(batch(&busy, id..id + 1, 1)).unwrap());
    assert_eq!(count_sends(&mut queue), (1, BACKLOG_IN_FLIGHT_MAX));
    queue.push(batch(&calm, 0..1, 0)).unwrap();
    assert_eq!(count_sends(&mut queue), (1, 0));
    (0..5_000).for_each(|id| queue.push(batch(&calm, id..id + 1, 0)).unwrap());
    let results = (1..2_000).map(|id| route_response::Result { id, ..Default::default() });
    let results = results.collect();
    queue
        .complete(&RouteResponse { results, in_flight_max: 80, ..RouteResponse::default() })
        .send();
    assert_eq!(count_sends(&mut queue), (70, 10));
}

#[test]
fn a_backlog_of_large_messages_has_about_a_mebibyte_in_flight() {
    let busy = connection();
    let calm = connection();
    let mut queue = open_queue();
    busy.set_busy(true);
    queue.push(batch(&calm, 0..1, 0)).unwrap();
    (0..100).for_each(|id| queue.push(batch(&busy, id..id + 1, 63 * 1024)).unwrap());
    let sends = std::iter::from_fn(|| queue.next_request()).flat_map(|it| it.sends);
    assert_eq!(sends.count(), 1 + 16);
}

#[test]
fn a_batch_is_sent_whole_with_the_failures_seen() {
    let response = |results| RouteResponse { results, failures: 7, ..RouteResponse::default() };
    let connection = connection();
    let mut queue = open_queue();
    queue.push(batch(&connection, 0..300, 0)).unwrap();
    queue.push(batch(&connection, 300..600, 0)).unwrap();
    for (count, failures) in [(300, 0), (300, 7)] {
        let request = queue.next_request().unwrap();
        assert_eq!((request.sends.len(), request.failures_seen), (count, failures));
        assert!(queue.complete(&response(vec![])).0.is_empty());
    }
    let results = vec![route_response::Result { id: 600, ..Default::default() }];
    queue.complete(&response(results)).send();
    drop(queue);
    assert_eq!(connection.take_events().events.len(), 600, "one reply for each");
}

#[test]
fn waits_for_keys_are_reported_without_waiting_for_a_reply() {
    let mut queue = RouteQueue::default();
    let wait = ConnectionChange { waits_for_user: "bob".into(), ..ConnectionChange::default() };
    let mut changes = vec![wait.clone()];
    assert!(!queue.report_key_waits(&mut changes), "closed");
    queue.open();
    assert!(queue.report_key_waits(&mut changes) && changes.is_empty());
    assert_eq!(queue.next_request().unwrap().connections, [wait]);
    assert!(queue.waiting_since().is_none() && queue.next_request().is_none());
}

#[test]
fn a_request_is_within_its_bounds_unless_it_is_a_single_batch() {
    let connection = connection();
    let mut queue = open_queue();
    for ids in [0..6, 6..9, 9..10, 10..11] {
        queue.push(batch(&connection, ids, ROUTE_BYTES_MAX / 4)).unwrap();
    }
    let half = ROUTE_ITEMS_MAX as u64 / 2;
    for ids in [0..half, 0..half, 0..1] {
        queue.push(batch(&connection, ids, 0)).unwrap();
    }
    let requests = std::iter::from_fn(|| queue.next_request());
    let counts: Vec<_> = requests.map(|request| request.sends.len()).collect();
    assert_eq!(counts, [6, 4, 1 + ROUTE_ITEMS_MAX / 2, ROUTE_ITEMS_MAX / 2 + 1]);
}

/// Answers all items of `request`, and names a window.
fn complete_all(queue: &mut RouteQueue, request: &RouteRequest, window: u32) {
    let ids = request.sends.iter().map(|it| it.id).chain(request.receipts.iter().map(|it| it.id));
    let results = ids.map(|id| route_response::Result { id, ..Default::default() }).collect();
    queue.complete(&RouteResponse { results, in_flight_max: window, ..Default::default() }).send();
}

#[test]
fn backlogs_whose_batches_fill_the_window_do_not_starve_other_sends() {
    let [calm, busy] = [connection(), connection()];
    busy.set_busy(true);
    let mut queue = open_queue();
    complete_all(&mut queue, &RouteRequest::default(), 64);
    for first in 0..1_000 {
        queue.push(batch(&busy, 64 * first..64 * (first + 1), 1)).unwrap();
        queue.push(batch(&calm, first..first + 1, 0)).unwrap();
    }
    let mut sends = Vec::new();
    while sends.len() < 1_024 {
        let request = queue.next_request().unwrap();
        complete_all(&mut queue, &request, 64);
        sends.extend(request.sends);
    }
    let of_backlog = sends.iter().filter(|send| !send.body.is_empty()).count();
    assert_eq!(of_backlog, sends.len() / BACKLOG_SHARE);
}

#[test]
fn each_receipt_of_a_batch_counts_against_the_window() {
    let connection = connection();
    let mut queue = open_queue();
    complete_all(&mut queue, &RouteRequest::default(), 128);
    for id in 0..3 {
        let receipts = ReceiptBatch {
            to_user: "bob".into(),
            to_device: 1,
            state: v1::receipt::State::Read,
            message_ids: vec![[0; 16]; 64],
            at_ms: 0,
            purpose: ReceiptPurpose::ConfirmRead,
        };
        let items = RouteItems::Receipts(id, Box::new(receipts));
        queue.push(RouteBatch { connection: connection.clone(), receipt_to: None, items }).unwrap();
    }
    let request = queue.next_request().unwrap();
    assert_eq!(request.receipts.len(), 2);
    assert!(queue.next_request().is_none());
    complete_all(&mut queue, &request, 128);
    assert_eq!(queue.next_request().unwrap().receipts.len(), 1);
}
