//! The other devices of a user get every message that the user sends.

use switchboard_core::messenger::{MessageState, ReceivedReceipt};

use super::{BOB, BOB_2, alice_and_bob};

#[test]
fn copies_stay_readable_when_another_conversation_overtakes_them() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    let texts: Vec<String> = (0..60).map(|number| number.to_string()).collect();
    cluster.send(BOB, "alice", &texts[0]);
    cluster.run();
    for text in &texts[1..] {
        cluster.send(BOB, "alice", text);
    }
    cluster.send(BOB, "bob", "note");
    while cluster.device(BOB).count_unsent() > 0 {
        cluster.device(BOB).overtake_with_messages_to("bob");
        cluster.take_turn(BOB);
    }
    cluster.run();
    assert_eq!(cluster.device(BOB_2).texts("alice"), texts);
    assert_eq!(cluster.device(BOB_2).texts("bob"), ["note"]);
}

#[test]
fn unanswered_messages_hold_up_no_other_conversation_and_their_copies_stay_readable() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    let texts: Vec<String> = (0..60).map(|number| number.to_string()).collect();
    cluster.send(BOB, "alice", &texts[0]);
    cluster.run();
    texts[1..].iter().for_each(|text| _ = cluster.send(BOB, "alice", text));
    for text in &texts {
        cluster.send(BOB, "bob", text);
        cluster.device(BOB).overtake_with_messages_to("bob");
        cluster.take_turn(BOB);
        assert_eq!(cluster.device(BOB).messages.last().unwrap().state, MessageState::Sent);
    }
    while cluster.device(BOB).count_unsent() > 0 {
        cluster.take_turn(BOB);
    }
    // The sender gets no turn to repair anything.
    (0..2 * texts.len()).for_each(|_| cluster.deliver(BOB_2));
    assert_eq!(cluster.device(BOB_2).texts("alice"), texts);
}

#[test]
fn a_delivered_message_is_sent_again_until_its_copy_is_stored() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    cluster.send(BOB, "alice", "first");
    cluster.run();
    let message_id = cluster.send(BOB, "alice", "second");
    let state = MessageState::Delivered;
    let now_ms = cluster.now_ms;
    let receipt = ReceivedReceipt { message_id, by_user: "alice".into(), state, seq: u64::MAX };
    let output = cluster.device(BOB).messenger.receipt(receipt.clone(), now_ms);
    cluster.device(BOB).store(output);
    cluster.kill(BOB);
    // The receipt was not acknowledged, so it arrives again.
    cluster.call(BOB, |bob, now_ms| bob.receipt(receipt, now_ms));
    assert_eq!(cluster.device(BOB_2).texts("alice"), ["first", "second"]);
    assert_eq!(cluster.device(BOB).messages.last().unwrap().state, state);
}
