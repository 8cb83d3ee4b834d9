//! Every kind of fault is found, and a correct run has none.

use super::*;

const ALICE: usize = 0;
const BOB: usize = 1;

fn message_id(message: usize) -> MessageId {
    [message as u8 + 1; 16]
}

fn message_body(message: usize) -> Vec<u8> {
    vec![message as u8; message]
}

/// Alice sends messages 0, 1 and 2 to Bob, and Bob sends message 3 to her. Messages 2 and 3 stay
/// unread.
fn new_checker() -> MessageChecker {
    let message = |message: usize, from, to, is_marked_as_read| ExpectedMessage {
        from,
        to,
        body_hash: body_hash(&message_body(message)),
        is_marked_as_read,
    };
    MessageChecker::new(vec![
        message(0, ALICE, BOB, true),
        message(1, ALICE, BOB, true),
        message(2, ALICE, BOB, false),
        message(3, BOB, ALICE, false),
    ])
}

fn checker_with_accepted_messages() -> MessageChecker {
    let mut checker = new_checker();
    for message in 0..4 {
        checker.on_submitted(message, message_id(message), 100);
        assert_eq!(checker.on_accepted(message, 130), Some(30));
    }
    checker
}

fn sender_and_recipient(message: usize) -> (usize, usize) {
    if message == 3 { (BOB, ALICE) } else { (ALICE, BOB) }
}

fn deliver(checker: &mut MessageChecker, message: usize) {
    let (from, to) = sender_and_recipient(message);
    let delivery = checker
        .on_delivered(to, &message_id(message), Some(from), &message_body(message), 150)
        .unwrap();
    assert_eq!((delivery.message, delivery.latency_us), (message, 50));
}

fn send_receipt(checker: &mut MessageChecker, message: usize, state: ReceiptState) {
    let (from, to) = sender_and_recipient(message);
    checker.on_receipt(from, &message_id(message), Some(to), state, 200);
}

fn checker_after_correct_run() -> MessageChecker {
    let mut checker = checker_with_accepted_messages();
    for message in 0..4 {
        deliver(&mut checker, message);
        send_receipt(&mut checker, message, ReceiptState::Delivered);
    }
    for message in 0..2 {
        send_receipt(&mut checker, message, ReceiptState::Read);
    }
    checker
}

fn count_faults(checker: MessageChecker) -> Vec<(MessageFault, u64)> {
    checker.finish().into_iter().map(|(fault, occurrences)| (fault, occurrences.count)).collect()
}

#[test]
fn a_correct_run_has_no_fault() {
    let checker = checker_after_correct_run();
    assert!(checker.is_complete());
    let counts = checker.counts();
    assert_eq!((counts.accepted, counts.delivered), (4, 4));
    assert_eq!((counts.receipts_delivered, counts.receipts_read, counts.unknown), (4, 2, 0));
    assert_eq!(count_faults(checker), []);
}

#[test]
fn a_read_receipt_implies_the_delivered_receipt() {
    let mut checker = checker_with_accepted_messages();
    for message in 0..4 {
        deliver(&mut checker, message);
    }
    send_receipt(&mut checker, 0, ReceiptState::Read);
    send_receipt(&mut checker, 0, ReceiptState::Delivered);
    send_receipt(&mut checker, 0, ReceiptState::Read);
    send_receipt(&mut checker, 1, ReceiptState::Read);
    send_receipt(&mut checker, 2, ReceiptState::Delivered);
    assert!(!checker.is_complete(), "the receipt of message 3 is missing");
    send_receipt(&mut checker, 3, ReceiptState::Delivered);
    assert!(checker.is_complete());
    assert_eq!(count_faults(checker), []);
}

#[test]
fn a_lost_message_is_found() {
    let mut checker = checker_with_accepted_messages();
    for message in [0, 2, 3] {
        deliver(&mut checker, message);
        send_receipt(&mut checker, message, ReceiptState::Delivered);
    }
    send_receipt(&mut checker, 0, ReceiptState::Read);
    assert!(!checker.is_complete());
    assert_eq!(count_faults(checker), [(MessageFault::Lost, 1)]);
}

#[test]
fn a_submitted_message_must_be_accepted_and_others_are_ignored() {
    let mut checker = new_checker();
    checker.on_submitted(0, message_id(0), 0);
    assert!(!checker.is_complete());
    assert_eq!(count_faults(checker), [(MessageFault::Unaccepted, 1)]);
}

#[test]
fn a_refusal_is_a_fault_and_completes_the_message() {
    let mut checker = new_checker();
    for message in 0..4 {
        checker.on_submitted(message, message_id(message), 0);
        if message == 1 {
            checker.on_refused(message, "too large");
        } else {
            checker.on_accepted(message, 0);
            let (from, to) = sender_and_recipient(message);
            checker.on_delivered(to, &message_id(message), Some(from), &message_body(message), 0);
            send_receipt(&mut checker, message, ReceiptState::Delivered);
        }
    }
    send_receipt(&mut checker, 0, ReceiptState::Read);
    assert!(checker.is_complete());
    assert_eq!(count_faults(checker), [(MessageFault::Refused, 1)]);
}

#[test]
fn two_swapped_messages_are_one_fault() {
    let mut checker = checker_with_accepted_messages();
    for message in [0, 2, 1, 3] {
        deliver(&mut checker, message);
    }
    let faults = count_faults(checker);
    assert!(faults.contains(&(MessageFault::OutOfOrder, 1)), "{faults:?}");
}

#[test]
fn messages_must_arrive_in_order_of_submission() {
    let mut checker = new_checker();
    for message in [1, 0, 2, 3] {
        checker.on_submitted(message, message_id(message), 100);
        checker.on_accepted(message, 100);
    }
    for message in [1, 0, 2, 3] {
        deliver(&mut checker, message);
    }
    assert!(count_faults(checker).iter().all(|(fault, _)| *fault != MessageFault::OutOfOrder));
}

#[test]
fn a_message_delivered_twice_is_found_and_read_once() {
    let mut checker = checker_after_correct_run();
    let repeat =
        checker.on_delivered(BOB, &message_id(0), Some(ALICE), &message_body(0), 9).unwrap();
    assert!(!repeat.is_marked_as_read);
    assert_eq!(checker.counts().delivered, 4);
    assert_eq!(count_faults(checker), [(MessageFault::DeliveredTwice, 1)]);
}

#[test]
fn a_wrong_body_or_sender_counts_as_altered() {
    let mut checker = checker_with_accepted_messages();
    checker.on_delivered(BOB, &message_id(0), Some(ALICE), &message_body(1), 9);
    checker.on_delivered(BOB, &message_id(1), Some(BOB), &message_body(1), 9);
    checker.on_delivered(BOB, &message_id(2), None, &message_body(2), 9);
    let faults = count_faults(checker);
    assert!(faults.contains(&(MessageFault::Altered, 3)), "{faults:?}");
}

#[test]
fn a_misdelivered_message_also_counts_as_lost() {
    let mut checker = checker_after_correct_run();
    assert_eq!(checker.on_delivered(ALICE, &message_id(0), Some(ALICE), &message_body(0), 9), None);
    assert_eq!(count_faults(checker), [(MessageFault::Misdelivered, 1)]);

    let mut checker = checker_with_accepted_messages();
    checker.on_delivered(ALICE, &message_id(0), Some(ALICE), &message_body(0), 9);
    assert!(count_faults(checker).contains(&(MessageFault::Lost, 4)));
}

#[test]
fn missing_receipts_are_found() {
    let mut checker = checker_with_accepted_messages();
    for message in 0..4 {
        deliver(&mut checker, message);
    }
    send_receipt(&mut checker, 0, ReceiptState::Read);
    send_receipt(&mut checker, 1, ReceiptState::Delivered);
    send_receipt(&mut checker, 3, ReceiptState::Delivered);
    assert!(!checker.is_complete());
    assert_eq!(
        count_faults(checker),
        [(MessageFault::DeliveredReceiptMissing, 1), (MessageFault::ReadReceiptMissing, 1)]
    );
}

#[test]
fn unjustified_receipts_are_found() {
    let mut checker = checker_with_accepted_messages();
    // The message is not delivered yet.
    send_receipt(&mut checker, 0, ReceiptState::Delivered);
    deliver(&mut checker, 2);
    // The message is not marked as read.
    send_receipt(&mut checker, 2, ReceiptState::Read);
    // The receipt does not go to the sender of the message.
    checker.on_receipt(BOB, &message_id(2), Some(BOB), ReceiptState::Delivered, 9);
    // The receipt does not come from the recipient.
    checker.on_receipt(ALICE, &message_id(2), Some(ALICE), ReceiptState::Delivered, 9);
    assert_eq!(checker.counts().receipts_delivered, 0);
    assert!(count_faults(checker).contains(&(MessageFault::ReceiptWrong, 4)));
}

#[test]
fn unknown_ids_are_counted_and_are_no_fault() {
    let mut checker = checker_after_correct_run();
    assert_eq!(checker.on_delivered(BOB, &[0xff; 16], Some(ALICE), b"", 9), None);
    checker.on_receipt(ALICE, &[0xff; 16], Some(BOB), ReceiptState::Read, 9);
    assert_eq!(checker.counts().unknown, 2);
    assert_eq!(count_faults(checker), []);
}

#[test]
fn the_number_of_examples_is_bounded() {
    let mut checker = checker_after_correct_run();
    for _ in 0..100 {
        checker.on_delivered(BOB, &message_id(0), Some(ALICE), &message_body(0), 9);
    }
    let faults = checker.finish();
    assert_eq!(faults[0].1.count, 100);
    assert_eq!(faults[0].1.examples.len(), FAULT_EXAMPLES_MAX);
}
