//! A message that was read on one device counts as read on the user's other devices.

use switchboard_core::messenger::{MessageState, MessengerEvent};

use super::{ALICE, BOB, BOB_2, BOB_3, alice_and_bob};

#[test]
fn other_devices_learn_what_was_read_offline_before_a_kill() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    cluster.add_linked(BOB_3, BOB);
    let id = cluster.send(ALICE, "bob", "read");
    cluster.send(ALICE, "bob", "not read");
    cluster.run();
    cluster.device(BOB).messenger.disconnected();
    cluster.call(BOB, |bob, now_ms| bob.show(b"alice", vec![id], now_ms));
    cluster.kill(BOB);
    cluster.run();
    let event = MessengerEvent::ReadOnOtherDevice {
        conversation: b"alice".to_vec(),
        message_ids: vec![id],
    };
    for name in [BOB_2, BOB_3] {
        let device = cluster.device(name);
        let states: Vec<MessageState> = device.messages.iter().map(|it| it.state).collect();
        assert_eq!(states, [MessageState::ReadReported, MessageState::Unread]);
        assert!(device.events.contains(&event));
    }
    cluster.kill(BOB);
    assert_eq!(cluster.device(BOB).count_unsent(), 0, "the notices were deleted");
}

#[test]
fn a_missing_message_still_arrives_after_it_was_read_on_another_device() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    cluster.send(ALICE, "bob", "first");
    cluster.run();
    cluster.lose_sessions(BOB_2);
    // This message starts a new encryption session between Bob's devices.
    cluster.send(BOB_2, "bob", "note");
    cluster.run();
    let id = cluster.send(ALICE, "bob", "second");
    cluster.run_device(ALICE);
    let alice = cluster.stop(ALICE);
    cluster.run();
    cluster.call(BOB, |bob, now_ms| bob.show(b"alice", vec![id], now_ms));
    assert_eq!(cluster.device(BOB_2).texts("alice"), ["first"]);
    cluster.resume(alice);
    cluster.run();
    assert_eq!(cluster.device(BOB_2).texts("alice"), ["first", "second"]);
}

#[test]
fn messages_that_are_shown_one_after_the_other_share_a_notice() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    let ids: Vec<[u8; 16]> = (0..10).map(|_| cluster.send(ALICE, "bob", "hello")).collect();
    cluster.run();
    cluster.call(BOB, |bob, now_ms| bob.show_on_this_device(b"alice", vec![ids[0]], now_ms));
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    for id in &ids[1..] {
        let output = bob.messenger.show(b"alice", vec![*id], now_ms);
        bob.store(output);
    }
    cluster.run();
    let notices = cluster.device(BOB_2).events.iter().filter_map(|event| match event {
        MessengerEvent::ReadOnOtherDevice { message_ids, .. } => Some(&message_ids[..]),
        _ => None,
    });
    assert_eq!(notices.collect::<Vec<_>>(), [&ids[1..2], &ids[2..]]);
}
