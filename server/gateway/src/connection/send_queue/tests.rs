//! Tests of single rules of the send queue.

use bytes::Bytes;

use super::*;
use crate::limits::{LATER_SEND_RETRY_AFTER, REPEAT_GRACE, SEND_RETRY_AFTER, SEND_RETRY_AFTER_MAX};

pub(super) fn new_send(n: u32, to: u8) -> Arc<Send> {
    Arc::new(Send {
        message_id: Bytes::copy_from_slice(&u128::from(n).to_be_bytes()),
        to_user: Bytes::copy_from_slice(&[to]),
        ..Send::default()
    })
}

pub(super) fn reply(status: ItemStatus) -> ChatReply {
    ChatReply { status, at_ms: 7, ..ChatReply::UNAVAILABLE }
}

/// The request ids of the sends that are handed to a chat now.
fn take_request_ids(queue: &mut SendQueue, last_id: &mut u64, now: Instant) -> Vec<u64> {
    queue.next_batch(last_id, now).into_iter().map(|(id, _)| id).collect()
}

fn error_codes(replies: &[SendReply]) -> Vec<Code> {
    let code = |reply: &SendReply| match reply {
        SendReply::Error(error) => Some(error.code()),
        _ => None,
    };
    replies.iter().filter_map(code).collect()
}

#[test]
fn each_recipient_has_one_batch_in_flight_and_failed_sends_go_first() {
    let now = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut last_id = 0;
    let mut replies = SendReplies::new();
    for n in [1, 2] {
        queue.push(new_send(n, 1), |_| None, now, &mut replies);
    }
    queue.push(new_send(3, 2), |_| None, now, &mut replies);
    assert_eq!(take_request_ids(&mut queue, &mut last_id, now), [1, 2, 3]);
    queue.push(new_send(4, 1), |_| None, now, &mut replies);
    assert!(take_request_ids(&mut queue, &mut last_id, now).is_empty());
    queue.handle_reply(1, reply(ItemStatus::Ok), now, &mut replies);
    assert!(matches!(replies[..], [SendReply::Accepted { duplicate: false, at_ms: 7, .. }]));
    queue.handle_reply(2, reply(ItemStatus::Unavailable), now, &mut replies);
    assert!(take_request_ids(&mut queue, &mut last_id, now).is_empty());
    let at = queue.wake_at().unwrap();
    assert_eq!(queue.next_batch(&mut last_id, at), [(4, new_send(2, 1)), (5, new_send(4, 1))]);
    // A second reply to the same request is ignored.
    queue.handle_reply(2, reply(ItemStatus::Ok), at, &mut replies);
    assert_eq!(replies.len(), 1);
}

#[test]
fn later_sends_are_refused_until_the_refused_one_is_repeated() {
    let now = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut replies = SendReplies::new();
    let pause = Duration::from_millis(10);
    queue.push(new_send(1, 1), |_| Some(pause), now, &mut replies);
    queue.push(new_send(2, 1), |_| None, now, &mut replies);
    queue.push(new_send(3, 2), |_| None, now, &mut replies);
    assert_eq!(error_codes(&replies), [Code::RateLimited, Code::RateLimited]);
    let later = now + pause;
    queue.push(new_send(2, 1), |_| None, later, &mut replies);
    queue.push(new_send(1, 1), |_| None, later, &mut replies);
    queue.push(new_send(2, 1), |_| None, later, &mut replies);
    assert_eq!(replies.len(), 3);
    assert_eq!(take_request_ids(&mut queue, &mut 0, later).len(), 3);
}

#[test]
fn a_repeat_of_a_pending_or_just_accepted_send_blocks_no_later_send() {
    let now = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut last_id = 0;
    let mut replies = SendReplies::new();
    let limited = |_: &Send| Some(Duration::from_millis(10));
    queue.push(new_send(1, 1), limited, now, &mut replies);
    queue.push(new_send(1, 1), |_| None, now, &mut replies);
    assert_eq!(error_codes(&replies), [Code::RateLimited]);
    // The device repeats a pending send: one reply answers both copies.
    queue.push(new_send(1, 1), limited, now, &mut replies);
    assert_eq!(replies.len(), 1);
    assert_eq!(take_request_ids(&mut queue, &mut last_id, now), [1]);
    queue.handle_reply(1, reply(ItemStatus::Ok), now, &mut replies);
    assert!(matches!(replies[1], SendReply::Accepted { .. }));
    // This repeat was written before the device received Accepted. The device will not repeat the
    // send once more.
    queue.push(new_send(1, 1), limited, now, &mut replies);
    queue.push(new_send(2, 1), |_| None, now, &mut replies);
    assert_eq!(error_codes(&replies), [Code::RateLimited, Code::RateLimited]);
    assert_eq!(take_request_ids(&mut queue, &mut last_id, now), [2]);
    queue.handle_reply(2, reply(ItemStatus::Ok), now, &mut replies);
    // Stored ids are forgotten when no repeat can arrive any more.
    let later = queue.wake_at().expect("the time to forget stored ids");
    assert_eq!(later, now + REPEAT_GRACE);
    assert!(take_request_ids(&mut queue, &mut last_id, later).is_empty());
    assert!(queue.is_empty() && queue.wake_at().is_none());
}

#[test]
fn a_repeat_of_a_send_that_was_pending_for_long_blocks_no_later_send() {
    let start = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut last_id = 0;
    let mut replies = SendReplies::new();
    queue.push(new_send(1, 1), |_| Some(Duration::from_millis(10)), start, &mut replies);
    queue.push(new_send(2, 2), |_| None, start, &mut replies);
    let late = start + 2 * REPEAT_GRACE;
    assert_eq!(take_request_ids(&mut queue, &mut last_id, late), [1]);
    queue.handle_reply(1, reply(ItemStatus::Ok), late, &mut replies);
    // The device repeated both sends before it received Accepted for the second.
    queue.push(new_send(2, 2), |_| Some(Duration::from_millis(10)), late, &mut replies);
    assert_eq!(queue.awaited_ids().collect::<Vec<_>>(), [&new_send(1, 1).message_id]);
}

#[test]
fn a_device_that_never_repeats_a_refused_send_has_to_reconnect() {
    let now = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut replies = SendReplies::new();
    queue.push(new_send(1, 1), |_| Some(Duration::ZERO), now, &mut replies);
    queue.push(new_send(2, 1), |_| None, now + REPEAT_GRACE, &mut replies);
    assert_eq!(error_codes(&replies), [Code::RateLimited]);
    assert_eq!(replies.last(), Some(&SendReply::Close(Code::RateLimited)));
}

#[test]
fn pending_sends_are_bounded() {
    let now = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut replies = SendReplies::new();
    for n in 0..=u32::try_from(SENDS_PENDING_MAX).unwrap() {
        queue.push(new_send(n, 1), |_| None, now, &mut replies);
    }
    assert_eq!(error_codes(&replies), [Code::Overloaded]);
}

#[test]
fn after_long_failure_the_device_is_asked_to_retry() {
    let start = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut last_id = 0;
    let mut replies = SendReplies::new();
    queue.push(new_send(1, 1), |_| None, start, &mut replies);
    queue.push(new_send(2, 1), |_| None, start, &mut replies);
    let mut now = start;
    loop {
        for id in take_request_ids(&mut queue, &mut last_id, now) {
            queue.handle_reply(id, reply(ItemStatus::Unavailable), now, &mut replies);
        }
        if !replies.is_empty() {
            break;
        }
        now = queue.wake_at().unwrap_or(now);
    }
    assert_eq!(error_codes(&replies), [Code::Unavailable, Code::Unavailable]);
    assert!(now - start <= SEND_RETRY_TIMEOUT + RETRY_MAX);
    // The queue is usable again.
    queue.push(new_send(1, 1), |_| None, now, &mut replies);
    assert_eq!(take_request_ids(&mut queue, &mut last_id, now).len(), 1);
}

#[test]
fn a_send_that_is_refused_for_memory_gets_an_error_that_names_memory() {
    for is_memory_full in [true, false] {
        let mut now = Instant::now();
        let mut queue = SendQueue::new(1);
        let mut last_id = 0;
        let mut replies = SendReplies::new();
        let refusal = ChatReply { is_memory_full, ..reply(ItemStatus::Overloaded) };
        queue.push(new_send(1, 1), |_| None, now, &mut replies);
        while replies.is_empty() {
            for id in take_request_ids(&mut queue, &mut last_id, now) {
                queue.handle_reply(id, refusal, now, &mut replies);
            }
            now = queue.wake_at().filter(|_| replies.is_empty()).unwrap_or(now);
        }
        queue.push(new_send(2, 1), |_| None, now, &mut replies);
        assert_eq!(error_codes(&replies), [Code::Overloaded; 2]);
        for reply in replies {
            let SendReply::Error(error) = reply else { unreachable!() };
            assert_eq!(error.message.contains("memory"), is_memory_full, "{}", error.message);
        }
    }
}

#[test]
fn overloaded_chats_are_offered_one_send_at_a_time() {
    let start = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut last_id = 0;
    let mut replies = SendReplies::new();
    for n in 0..40 {
        queue.push(new_send(n, n as u8), |_| None, start, &mut replies);
    }
    let offered = take_request_ids(&mut queue, &mut last_id, start);
    assert_eq!(offered.len(), 40);
    for id in offered {
        queue.handle_reply(id, reply(ItemStatus::Overloaded), start, &mut replies);
    }
    // The pause of the connection applies even to a send whose own pause is shorter.
    assert!(take_request_ids(&mut queue, &mut last_id, start).is_empty());
    let mut now = queue.wake_at().expect("a retry");
    assert!(now > start && now <= start + RETRY_MAX);
    let mut offered = 0;
    for _ in 0..5 {
        let ids = take_request_ids(&mut queue, &mut last_id, now);
        assert!(ids.len() <= 1, "{ids:?}");
        for id in ids {
            offered += 1;
            queue.handle_reply(id, reply(ItemStatus::Overloaded), now, &mut replies);
        }
        now = queue.wake_at().expect("a retry").max(now);
    }
    assert!(offered > 0);
    // A further send waits, and is not refused.
    queue.push(new_send(99, 99), |_| None, now, &mut replies);
    assert!(replies.is_empty());
    // Once chats accept sends again, each stored send allows one more in flight.
    let mut most_offered = 0;
    now += RETRY_MAX;
    for _ in 0..10 {
        let offered = take_request_ids(&mut queue, &mut last_id, now);
        most_offered = most_offered.max(offered.len());
        for id in offered {
            queue.handle_reply(id, reply(ItemStatus::Ok), now, &mut replies);
        }
    }
    assert!(most_offered > 8, "{most_offered}");
    assert_eq!((replies.len(), error_codes(&replies)), (41, vec![]));
}

#[test]
fn the_retry_time_grows_with_the_duration_of_the_overload() {
    let start = Instant::now();
    let mut queue = SendQueue::new(1);
    let mut last_id = 0;
    let mut replies = SendReplies::new();
    for n in 0..SENDS_PENDING_MAX as u32 {
        queue.push(new_send(1_000 + n, (n % 20) as u8), |_| None, start, &mut replies);
    }
    for id in take_request_ids(&mut queue, &mut last_id, start) {
        queue.handle_reply(id, reply(ItemStatus::Overloaded), start, &mut replies);
    }
    let mut retry_after = |after: Duration, n: u32| {
        let mut replies = SendReplies::new();
        queue.push(new_send(n, n as u8), |_| None, start + after, &mut replies);
        let [SendReply::Error(error)] = &replies[..] else { panic!("{replies:?}") };
        Duration::from_millis(error.retry_after_ms)
    };
    let soon = retry_after(Duration::ZERO, 100);
    assert!(soon >= SEND_RETRY_AFTER && soon <= 2 * SEND_RETRY_AFTER, "{soon:?}");
    let late = retry_after(Duration::from_secs(60), 101);
    assert!(late >= SEND_RETRY_AFTER_MAX / 2 && late <= SEND_RETRY_AFTER_MAX, "{late:?}");
    // A later send to the same recipient gets at least a minimal pause.
    let follows = retry_after(Duration::from_secs(80), 101 + 256);
    assert_eq!(follows, LATER_SEND_RETRY_AFTER);
}
