//! Conversations between devices, with a store in memory.

mod bad_input;
mod other_users;
mod own_copies;
mod read_notices;
mod signals;
mod store;

use std::collections::BTreeSet;

use store::TestCluster;
use switchboard_api::device::v1::error::Code;
use switchboard_core::{
    MessengerState,
    limits::{MESSAGE_BYTES_MAX, MISSING_MESSAGE_AGE_MAX_MS},
    messenger::{
        LinkCodeError, MessageBody, MessageState, MessengerEvent, ReceivedReceipt,
        RemoveDeviceError, WriteError,
    },
};

const ALICE: (&str, u16) = ("alice", 1);
const ALICE_2: (&str, u16) = ("alice", 2);
const ALICE_3: (&str, u16) = ("alice", 3);
const BOB: (&str, u16) = ("bob", 1);
const BOB_2: (&str, u16) = ("bob", 2);
const BOB_3: (&str, u16) = ("bob", 3);
const BOB_4: (&str, u16) = ("bob", 4);
const CAROL: (&str, u16) = ("carol", 1);

fn alice_and_bob() -> TestCluster {
    let mut cluster = TestCluster::new(1);
    cluster.add(ALICE);
    cluster.add(BOB);
    cluster
}

#[test]
fn two_users_write_to_each_other_in_order() {
    let mut cluster = alice_and_bob();
    let id = cluster.send(ALICE, "bob", "hello");
    cluster.send(ALICE, "bob", "are you there?");
    cluster.run();
    cluster.send(BOB, "alice", "yes");
    cluster.run();
    let expected = ["hello", "are you there?", "yes"];
    assert_eq!(cluster.device(ALICE).texts("bob"), expected);
    assert_eq!(cluster.device(BOB).texts("alice"), expected);
    let conversation = b"bob".to_vec();
    let state = MessengerEvent::State { conversation, message_id: id, state: MessageState::Sent };
    assert!(cluster.device(ALICE).events.contains(&state));
    let number = cluster.device(ALICE).messenger.safety_number(b"bob");
    assert!(number.is_some());
    assert_eq!(number, cluster.device(BOB).messenger.safety_number(b"alice"));
}

#[test]
fn a_refused_message_is_marked_with_the_reason() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "hello");
    cluster.run();
    let id = cluster.send(ALICE, "bob", "too much");
    let now_ms = cluster.now_ms;
    let reason = "too many messages wait".to_owned();
    let alice = cluster.device(ALICE);
    let output = alice.messenger.refused(id, Code::MailboxFull, reason.clone(), now_ms);
    alice.store(output);
    let refused = &alice.messages[1];
    assert_eq!((refused.state, &refused.refusal), (MessageState::Refused, &Some(reason.clone())));
    let conversation = b"bob".to_vec();
    let event = MessengerEvent::NotSent { conversation, message_id: id, reason };
    assert!(alice.events.contains(&event));
}

#[test]
fn a_message_waits_until_its_recipient_has_keys() {
    let mut cluster = TestCluster::new(1);
    cluster.add(ALICE);
    cluster.send(ALICE, "bob", "hello");
    cluster.run();
    let waits = MessengerEvent::WaitingForKeys { user: b"bob".to_vec() };
    assert_eq!(cluster.device(ALICE).events.iter().filter(|event| **event == waits).count(), 1);
    cluster.add(BOB);
    let now_ms = cluster.now_ms;
    let alice = cluster.device(ALICE);
    let output = alice.messenger.tick(now_ms);
    alice.store(output);
    cluster.run();
    assert_eq!(cluster.device(BOB).texts("alice"), ["hello"]);
}

#[test]
fn a_new_device_gets_the_history_and_all_later_messages() {
    let mut cluster = alice_and_bob();
    for n in 0..300 {
        cluster.send(ALICE, "bob", &format!("{n} {}", "x".repeat(500)));
    }
    cluster.run();
    cluster.add_linked(BOB_2, BOB);
    assert_eq!(cluster.device(BOB_2).texts("alice").len(), 300);
    assert_eq!(cluster.device(BOB_2).texts("alice"), cluster.device(BOB).texts("alice"));
    // Alice does not know the new device yet. The store refuses her message once.
    cluster.send(ALICE, "bob", "for both");
    cluster.run();
    cluster.send(BOB, "alice", "from the first");
    cluster.run();
    for name in [BOB, BOB_2] {
        let texts = cluster.device(name).texts("alice");
        assert_eq!(texts[300..], ["for both", "from the first"], "{name:?}");
    }
    let added = MessengerEvent::DevicesAdded { user: b"bob".to_vec(), devices: vec![2] };
    assert!(cluster.device(ALICE).events.contains(&added));
}

#[test]
fn a_new_device_gets_the_messages_that_waited_for_the_device_that_links_it() {
    let mut cluster = alice_and_bob();
    let bob = cluster.stop(BOB);
    for n in 0..100 {
        cluster.send(ALICE, "bob", &format!("{n} {}", "x".repeat(500)));
    }
    cluster.run();
    let code = cluster.add(BOB_2).messenger.link_code();
    cluster.resume(bob);
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.link(&code, now_ms).unwrap();
    bob.store(output);
    cluster.run();
    assert_eq!(cluster.device(BOB_2).texts("alice").len(), 100);
    assert_eq!(cluster.device(BOB_2).texts("alice"), cluster.device(BOB).texts("alice"));
    let is_complete =
        |event: &MessengerEvent| matches!(event, MessengerEvent::History { is_complete: true, .. });
    for name in [BOB, BOB_2] {
        let events = &cluster.device(name).events;
        assert_eq!(events.iter().filter(|event| is_complete(event)).count(), 1, "{name:?}");
    }
}

#[test]
fn a_device_is_linked_although_it_was_stopped_when_its_code_was_entered() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "before");
    cluster.run();
    let code = cluster.add(BOB_2).messenger.link_code();
    let second = cluster.stop(BOB_2);
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.link(&code, now_ms).unwrap();
    bob.store(output);
    cluster.run();
    cluster.resume(second);
    cluster.run();
    assert!(cluster.device(BOB_2).messenger.is_linked());
    assert_eq!(cluster.device(BOB_2).texts("alice"), ["before"]);
}

#[test]
fn the_longest_message_reaches_the_recipient_and_the_history_of_a_new_device() {
    let mut cluster = alice_and_bob();
    let now_ms = cluster.now_ms;
    let longest = vec![7; MESSAGE_BYTES_MAX];
    let alice = cluster.device(ALICE);
    let too_long = MessageBody::Data(vec![7; MESSAGE_BYTES_MAX + 1]);
    let refused = alice.messenger.send([1; 16], b"bob", too_long, now_ms);
    assert_eq!(refused.unwrap_err(), WriteError::TooLong { length: MESSAGE_BYTES_MAX + 1 });
    let body = MessageBody::Data(longest);
    let output = alice.messenger.send([2; 16], b"bob", body.clone(), now_ms).unwrap();
    alice.store(output);
    cluster.run();
    cluster.add_linked(BOB_2, BOB);
    for name in [BOB, BOB_2] {
        let messages = &cluster.device(name).messages;
        assert!(messages.len() == 1 && messages[0].body == body, "{name:?}");
    }
}

#[test]
fn a_changed_key_stays_marked_until_it_is_confirmed_and_new_devices_notice_it() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "before");
    cluster.run();
    // This device knows Alice only from the history.
    cluster.add_linked(BOB_2, BOB);
    assert!(!cluster.device(BOB_2).messenger.has_changed_key(b"alice"));
    let now_ms = cluster.now_ms;
    let alice = cluster.device(ALICE);
    let output = alice.messenger.reset_account(now_ms);
    alice.store(output);
    cluster.run();
    let changed = MessengerEvent::KeyChanged { user: b"alice".to_vec() };
    for name in [BOB, BOB_2] {
        cluster.send(name, "alice", "after");
        cluster.run();
        cluster.kill(name);
        let bob = cluster.device(name);
        assert_eq!(bob.events.iter().filter(|event| **event == changed).count(), 1, "{name:?}");
        assert!(bob.messenger.has_changed_key(b"alice"), "{name:?}");
    }
    // A device that is linked now gets the new key, and learns that the change is unconfirmed.
    cluster.add_linked(BOB_3, BOB);
    assert!(cluster.device(BOB_3).messenger.has_changed_key(b"alice"));
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.confirm_key(b"alice", now_ms);
    bob.store(output);
    cluster.kill(BOB);
    assert!(!cluster.device(BOB).messenger.has_changed_key(b"alice"));
}

#[test]
fn connected_devices_learn_at_once_that_the_list_of_devices_has_changed() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    cluster.add_linked(BOB_3, BOB);
    assert!(cluster.device(BOB_2).messenger.devices(b"bob").eq([1, 2, 3]));
    cluster.send(BOB_2, "alice", "for all");
    cluster.run_device(BOB_2);
    // The other device can read its copy without asking for the message again.
    let second = cluster.stop(BOB_2);
    cluster.run();
    assert_eq!(cluster.device(BOB_3).texts("alice"), ["for all"]);
    cluster.resume(second);
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.remove_device(3, now_ms).unwrap();
    bob.store(output);
    cluster.run();
    assert!(cluster.device(BOB_2).messenger.devices(b"bob").eq([1, 2]));
}

#[test]
fn a_removed_device_gets_no_further_messages() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.remove_device(2, now_ms).unwrap();
    bob.store(output);
    cluster.run();
    cluster.send(ALICE, "bob", "only the first");
    cluster.run();
    assert!(cluster.device(ALICE).messenger.devices(b"bob").eq([1]));
    assert_eq!(cluster.device(BOB).texts("alice"), ["only the first"]);
}

#[test]
fn a_user_stays_reachable_if_a_new_device_removes_the_old_one_before_it_has_published_keys() {
    let mut cluster = alice_and_bob();
    cluster.start(BOB_2);
    let publishing = cluster.hold_back_publishing(BOB_2);
    let code = cluster.device(BOB_2).messenger.link_code();
    cluster.call(BOB, |bob, now_ms| bob.link(&code, now_ms).unwrap());
    cluster.call(BOB_2, |bob, now_ms| bob.remove_device(1, now_ms).unwrap());
    cluster.execute(BOB_2, publishing);
    cluster.run();
    assert!(!cluster.device(BOB_2).messenger.is_removing_devices());
    cluster.send(ALICE, "bob", "hello");
    cluster.run();
    assert_eq!(cluster.device(BOB_2).texts("alice"), ["hello"]);
}

#[test]
fn a_device_never_removes_itself() {
    let mut cluster = alice_and_bob();
    let now_ms = cluster.now_ms;
    let refused = cluster.device(BOB).messenger.remove_device(1, now_ms);
    assert_eq!(refused.unwrap_err(), RemoveDeviceError::ThisDevice);
    cluster.device(BOB).edit_record("messenger", "\"removals\":[]", "\"removals\":[1]");
    cluster.kill(BOB);
    cluster.run();
    assert!(cluster.device(BOB).messenger.is_linked());
    assert!(!cluster.device(BOB).messenger.is_removing_devices());
}

#[test]
fn a_second_database_with_the_number_of_a_device_leaves_its_keys_and_messages_alone() {
    let mut cluster = alice_and_bob();
    let first = cluster.stop(ALICE);
    cluster.send(BOB, "alice", "waiting");
    cluster.run();
    let second = cluster.add(ALICE);
    let code = second.messenger.link_code();
    let not_linked = MessengerEvent::NotLinked { code: code.clone(), is_number_taken: true };
    assert!(second.events.contains(&not_linked), "{:?}", second.events);
    cluster.resume(first);
    cluster.add(CAROL);
    cluster.send(CAROL, "alice", "from a new contact");
    cluster.run();
    assert_eq!(cluster.device(ALICE).texts("bob"), ["waiting"]);
    assert_eq!(cluster.device(ALICE).texts("carol"), ["from a new contact"]);
    let now_ms = cluster.now_ms;
    let refused = cluster.device(ALICE).messenger.link(&code, now_ms);
    assert_eq!(refused.unwrap_err(), LinkCodeError::SameNumber { device: 1 });
}

#[test]
fn a_message_of_a_replaced_device_arrives_although_its_keys_were_never_known() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "hello");
    cluster.run();
    let bob = cluster.stop(BOB);
    cluster.add_linked(ALICE_2, ALICE);
    cluster.send(ALICE_2, "bob", "from the lost phone");
    cluster.run();
    cluster.add_linked(ALICE_2, ALICE);
    cluster.resume(bob);
    cluster.run();
    assert_eq!(cluster.device(BOB).texts("alice"), ["hello", "from the lost phone"]);
    let is_reported = |event: &MessengerEvent| matches!(event, MessengerEvent::Unreadable { .. });
    assert_eq!(cluster.device(BOB).events.iter().filter(|event| is_reported(event)).count(), 1);
    let forged = MessengerEvent::Forged { from_user: b"alice".to_vec() };
    assert!(!cluster.device(BOB).events.contains(&forged));
}

#[test]
fn a_device_that_lost_its_database_heals_and_gets_the_lost_message_again() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    cluster.send(ALICE, "bob", "before");
    cluster.run();
    // Bob's second device is installed again, with new keys and the same number.
    let code = cluster.add(BOB_2).messenger.link_code();
    cluster.send(ALICE, "bob", "meanwhile");
    cluster.run();
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.link(&code, now_ms).unwrap();
    bob.store(output);
    cluster.run();
    cluster.send(ALICE, "bob", "after");
    cluster.run();
    assert_eq!(cluster.device(BOB_2).texts("alice"), ["before", "meanwhile", "after"]);
}

#[test]
fn an_unreadable_message_arrives_even_if_a_device_is_killed_while_it_is_sent_again() {
    for (killed, turns) in (0..8).flat_map(|turns| [(ALICE, turns), (BOB, turns)]) {
        let mut cluster = alice_and_bob();
        cluster.send(ALICE, "bob", "before");
        cluster.run();
        cluster.lose_sessions(BOB);
        cluster.send(ALICE, "bob", "unreadable");
        cluster.run_device(ALICE);
        if killed == ALICE {
            // Alice has the request to send the message again, but has not read it.
            cluster.run_device(BOB);
        }
        (0..turns).for_each(|_| cluster.take_turn(killed));
        cluster.kill(killed);
        cluster.run();
        let texts = cluster.device(BOB).texts("alice");
        assert_eq!(texts, ["before", "unreadable"], "{killed:?}, killed after {turns} turns");
    }
}

#[test]
fn a_message_that_nobody_has_is_requested_after_growing_pauses_for_30_days() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "before");
    cluster.run();
    cluster.lose_sessions(BOB);
    cluster.send(ALICE, "bob", "lost");
    cluster.run_device(ALICE);
    cluster.device(ALICE).messages.clear();
    cluster.run();
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.tick(now_ms);
    bob.store(output);
    assert!(!bob.messenger.is_sending());
    cluster.kill(BOB);
    assert!(!cluster.device(BOB).messenger.is_sending(), "the request is remembered");
    cluster.now_ms += 3_600_000;
    cluster.kill(BOB);
    assert!(cluster.device(BOB).messenger.is_sending());
    cluster.run();
    cluster.now_ms += MISSING_MESSAGE_AGE_MAX_MS;
    cluster.kill(BOB);
    assert!(!cluster.device(BOB).messenger.is_sending());
}

#[test]
fn a_message_that_another_process_writes_does_not_repeat_those_in_flight() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "before");
    cluster.run();
    cluster.send(ALICE, "bob", "in flight");
    let now_ms = cluster.now_ms;
    let alice = cluster.device(ALICE);
    assert_eq!(alice.count_unsent(), 1);
    alice.write_in_other_process("bob", "from a script", now_ms);
    assert_eq!(alice.count_unsent(), 2);
    cluster.run();
    assert_eq!(cluster.device(BOB).texts("alice"), ["before", "in flight", "from a script"]);
}

#[test]
fn a_device_is_sending_until_the_store_has_its_messages() {
    let mut cluster = alice_and_bob();
    assert!(!cluster.device(ALICE).messenger.is_sending());
    // To send the first message to a user, a device needs the list of devices, and then their keys.
    cluster.send(ALICE, "bob", "before");
    while cluster.device(ALICE).messages[0].state != MessageState::Sent {
        assert!(cluster.device(ALICE).messenger.is_sending());
        cluster.take_turn(ALICE);
    }
    assert!(!cluster.device(ALICE).messenger.is_sending());
    cluster.run();
    cluster.lose_sessions(BOB);
    cluster.run();
    cluster.send(ALICE, "bob", "unreadable");
    cluster.run_device(ALICE);
    // Bob receives the message, then the list of Alice's devices, and then requests the message.
    cluster.take_turn(BOB);
    cluster.take_turn(BOB);
    assert!(cluster.device(BOB).messenger.is_sending());
    cluster.run_device(BOB);
    assert!(!cluster.device(BOB).messenger.is_sending());
    // `is_sending` ignores a message that is waiting because its recipient has no keys.
    cluster.send(ALICE, "carol", "are you there?");
    cluster.run();
    assert!(!cluster.device(ALICE).messenger.is_sending());
}

#[test]
fn a_message_of_a_device_that_is_not_listed_is_reported_and_requested_from_another_one() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(ALICE_2, ALICE);
    cluster.send(ALICE_2, "bob", "from the second");
    cluster.run_device(ALICE_2);
    cluster.run_device(ALICE);
    // The device is removed before Bob has ever seen a device list that contains it.
    let now_ms = cluster.now_ms;
    let alice = cluster.device(ALICE);
    let output = alice.messenger.remove_device(2, now_ms).unwrap();
    alice.store(output);
    cluster.run_device(ALICE);
    cluster.run();
    let is_reported = |event: &MessengerEvent| matches!(event, MessengerEvent::Unreadable { .. });
    assert_eq!(cluster.device(BOB).events.iter().filter(|event| is_reported(event)).count(), 1);
    assert_eq!(cluster.device(BOB).texts("alice"), ["from the second"]);
}

#[test]
fn a_message_of_a_new_device_is_read_although_an_older_list_arrives_after_it() {
    let mut cluster = alice_and_bob();
    cluster.send(BOB, "alice", "hello");
    let (request, outdated) = cluster.answer_next_request(BOB);
    cluster.add_linked(ALICE_2, ALICE);
    cluster.send(ALICE_2, "bob", "from the new one");
    cluster.run();
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.receive_keys(request, Ok(outdated), now_ms);
    bob.store(output);
    cluster.run();
    assert_eq!(cluster.device(BOB).texts("alice"), ["hello", "from the new one"]);
    let is_reported = |event: &MessengerEvent| matches!(event, MessengerEvent::Unreadable { .. });
    assert!(!cluster.device(BOB).events.iter().any(is_reported));
}

#[test]
fn messages_stay_in_order_if_a_new_device_of_the_recipient_writes_while_they_are_sent() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "known");
    cluster.run();
    let alice = cluster.stop(ALICE);
    cluster.add_linked(BOB_2, BOB);
    cluster.send(BOB_2, "alice", "from the new device");
    cluster.run();
    cluster.resume(alice);
    for text in ["1", "2", "3"] {
        cluster.send(ALICE, "bob", text);
    }
    // Before the store refuses these messages, Alice learns of the new device.
    cluster.deliver(ALICE);
    let (request, response) = cluster.answer_next_request(ALICE);
    let now_ms = cluster.now_ms;
    let alice = cluster.device(ALICE);
    let output = alice.messenger.receive_keys(request, Ok(response), now_ms);
    alice.store(output);
    assert!(alice.messenger.devices(b"bob").eq([1, 2]));
    cluster.send(ALICE, "bob", "4");
    cluster.run();
    for name in [BOB, BOB_2] {
        let texts = cluster.device(name).texts("alice");
        assert_eq!(texts, ["known", "from the new device", "1", "2", "3", "4"], "{name:?}");
    }
}

#[test]
fn a_new_device_keeps_the_order_of_a_conversation_whose_sender_it_does_not_know() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(ALICE_2, ALICE);
    let second = cluster.stop(ALICE_2);
    let conversation = ["shall we meet?", "yes, where?", "at the station", "ok"];
    for (name, to, text) in [
        (BOB, "alice", conversation[0]),
        (ALICE, "bob", conversation[1]),
        (BOB, "alice", conversation[2]),
        (ALICE, "bob", conversation[3]),
    ] {
        cluster.send(name, to, text);
        cluster.run();
    }
    // The device also has to look up the list of its own user.
    cluster.add_linked(ALICE_3, ALICE);
    cluster.resume(second);
    cluster.run();
    assert_eq!(cluster.device(ALICE_2).texts("bob"), conversation);
}

#[test]
fn data_that_is_not_encrypted_is_kept() {
    let mut cluster = alice_and_bob();
    // A protobuf message of the application. Its field 1 is the number 1.
    let data = b"\x08\x01\x12\x01\xff";
    cluster.send_plain(ALICE, "bob", data);
    cluster.run();
    let received = &cluster.device(BOB).messages[0];
    assert_eq!(received.body, MessageBody::Data(data.to_vec()));
    assert!(!received.is_encrypted);
}

#[test]
fn devices_that_change_the_account_at_the_same_time_keep_the_changes_of_each_other() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    let codes = [BOB_3, BOB_4].map(|name| cluster.add(name).messenger.link_code());
    let now_ms = cluster.now_ms;
    // Both change the same version of the list, so the store refuses the second change.
    for (name, code) in [BOB, BOB_2].into_iter().zip(codes) {
        let device = cluster.device(name);
        let output = device.messenger.link(&code, now_ms).unwrap();
        device.store(output);
    }
    cluster.run();
    for name in [BOB, BOB_2, BOB_3, BOB_4] {
        let messenger = &cluster.device(name).messenger;
        assert!(messenger.is_linked(), "{name:?}");
        assert!(messenger.devices(b"bob").eq([1, 2, 3, 4]), "{name:?}");
    }
}

#[test]
fn a_device_links_others_only_when_it_has_the_whole_history() {
    let mut cluster = alice_and_bob();
    for n in 0..300 {
        cluster.send(ALICE, "bob", &format!("{n} {}", "x".repeat(2_000)));
    }
    cluster.run();
    let code = cluster.add(BOB_2).messenger.link_code();
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.link(&code, now_ms).unwrap();
    bob.store(output);
    while !cluster.device(BOB_2).messenger.is_linked() {
        cluster.take_turn(BOB);
        cluster.take_turn(BOB_2);
    }
    let third = MessengerState::new("bob", 3).link_code();
    let second = &mut cluster.device(BOB_2).messenger;
    let refused = second.link(&third, now_ms).unwrap_err();
    assert_eq!(refused, LinkCodeError::HistoryIncomplete { device: 1 });
    // The rest of the history is lost with the first device.
    cluster.stop(BOB);
    let now_ms = cluster.now_ms;
    let second = cluster.device(BOB_2);
    let output = second.messenger.remove_device(1, now_ms).unwrap();
    second.store(output);
    cluster.run();
    assert!(cluster.device(BOB_2).messenger.link(&third, now_ms).is_ok());
}

#[test]
fn a_user_who_lost_all_devices_gets_the_messages_that_wait_when_the_new_key_is_confirmed() {
    let mut cluster = alice_and_bob();
    let message_id = cluster.send(ALICE, "bob", "before");
    cluster.run();
    let by_user = b"bob".to_vec();
    let state = MessageState::Delivered;
    let receipt = ReceivedReceipt { message_id, by_user, state, seq: 0 };
    cluster.call(ALICE, |alice, now_ms| alice.receipt(receipt, now_ms));
    cluster.add(BOB_2);
    cluster.send(ALICE, "bob", "meanwhile");
    cluster.run();
    assert_eq!(cluster.device(BOB_2).texts("alice"), [""; 0]);
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB_2);
    let output = bob.messenger.reset_account(now_ms);
    bob.store(output);
    cluster.run();
    assert!(cluster.device(BOB_2).messenger.is_linked());
    assert!(!cluster.device(BOB_2).messenger.is_removing_devices());
    cluster.send(ALICE, "bob", "after");
    cluster.run();
    // The server could have created the new key to get the earlier messages.
    cluster.kill(ALICE);
    cluster.run();
    assert_eq!(cluster.device(BOB_2).texts("alice"), ["after"]);
    let now_ms = cluster.now_ms;
    let alice = cluster.device(ALICE);
    let output = alice.messenger.confirm_key(b"bob", now_ms);
    alice.store(output);
    cluster.run();
    assert_eq!(cluster.device(BOB_2).texts("alice"), ["meanwhile", "after"]);
    let changed = MessengerEvent::KeyChanged { user: b"bob".to_vec() };
    assert!(cluster.device(ALICE).events.contains(&changed));
    assert!(cluster.device(ALICE).messenger.devices(b"bob").eq([2]));
}

#[test]
fn a_reset_with_an_empty_database_removes_the_lost_devices() {
    // The device is killed after some turns, because a reset continues after a restart.
    for turns in 0..12 {
        let mut cluster = alice_and_bob();
        cluster.add_linked(BOB_2, BOB);
        cluster.add_linked(BOB_3, BOB);
        cluster.send(BOB, "alice", "before");
        cluster.run();
        // The lost device has the number of the new one. It sends this message when it connects.
        cluster.send(BOB, "alice", "from the lost one");
        let lost_device = cluster.stop(BOB);
        cluster.start(BOB);
        let now_ms = cluster.now_ms;
        let bob = cluster.device(BOB);
        let output = bob.messenger.reset_account(now_ms);
        bob.store(output);
        (0..turns).for_each(|_| cluster.take_turn(BOB));
        cluster.kill(BOB);
        cluster.run();
        assert!(cluster.device(BOB).messenger.is_only_device(), "killed after {turns} turns");
        for lost in [BOB_2, BOB_3] {
            assert!(!cluster.devices.contains_key(&lost), "killed after {turns} turns");
        }
        cluster.send(ALICE, "bob", "after");
        cluster.run();
        cluster.call(ALICE, |alice, now_ms| alice.confirm_key(b"bob", now_ms));
        assert_eq!(cluster.device(BOB).texts("alice"), ["after"]);
        cluster.resume(lost_device);
        cluster.run();
        assert!(!cluster.device(BOB).messenger.is_linked(), "killed after {turns} turns");
        assert_eq!(cluster.device(ALICE).texts("bob"), ["before", "after"]);
    }
}

#[test]
fn a_message_is_not_shown_if_its_device_was_replaced_before_the_store_got_it() {
    let mut cluster = alice_and_bob();
    cluster.send(BOB, "alice", "before");
    cluster.run();
    // The lost device has encrypted this message, and sends it later.
    cluster.send(BOB, "alice", "from the lost one");
    let lost_device = cluster.stop(BOB);
    cluster.start(BOB);
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.reset_account(now_ms);
    bob.store(output);
    cluster.run();
    cluster.send(ALICE, "bob", "after");
    cluster.run();
    let new_device = cluster.stop(BOB);
    cluster.devices.insert(BOB, lost_device);
    cluster.take_turn(BOB);
    cluster.devices.insert(BOB, new_device);
    cluster.run();
    assert_eq!(cluster.device(ALICE).texts("bob"), ["before", "after"]);
    let is_reported = |event: &MessengerEvent| matches!(event, MessengerEvent::Unreadable { .. });
    assert_eq!(cluster.device(ALICE).events.iter().filter(|event| is_reported(event)).count(), 1);
}

#[test]
fn a_device_is_linked_although_it_knows_only_a_list_from_before_a_reset() {
    for is_requesting_list in [false, true] {
        let mut cluster = alice_and_bob();
        cluster.send(ALICE, "bob", "before");
        cluster.run();
        let code = cluster.add(BOB_2).messenger.link_code();
        let now_ms = cluster.now_ms;
        let outdated = is_requesting_list.then(|| {
            let second = cluster.device(BOB_2);
            let output = second.messenger.tick(now_ms);
            second.store(output);
            cluster.answer_next_request(BOB_2)
        });
        let bob = cluster.device(BOB);
        let output = bob.messenger.reset_account(now_ms);
        bob.store(output);
        cluster.run_device(BOB);
        let bob = cluster.device(BOB);
        let output = bob.messenger.link(&code, now_ms).unwrap();
        bob.store(output);
        cluster.run_device(BOB);
        cluster.run_device(BOB_2);
        if let Some((request, outdated)) = outdated {
            let second = cluster.device(BOB_2);
            let output = second.messenger.receive_keys(request, Ok(outdated), now_ms);
            second.store(output);
        }
        cluster.run();
        assert!(cluster.device(BOB_2).messenger.is_linked(), "requesting: {is_requesting_list}");
        assert_eq!(cluster.device(BOB_2).texts("alice"), ["before"]);
    }
}

/// Changes the secret in a link code. A server could forge such a code, because it knows everything
/// except the secret.
fn with_wrong_secret(code: &str) -> String {
    // Before the secret, a code has the public keys: 66 bytes, which are 88 characters.
    let secret = code.find(':').unwrap() + 1 + 88;
    format!("{}AAAAAAAA{}", &code[..secret], &code[secret + 8..])
}

#[test]
fn a_device_accepts_no_messages_of_its_user_before_the_link_code_has_proven_the_account() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "before");
    cluster.run();
    let code = cluster.add(BOB_2).messenger.link_code();
    // The first device could belong to a false account that the server has created.
    for (code, expected) in [(with_wrong_secret(&code), vec![]), (code, vec!["before", "copy"])] {
        let now_ms = cluster.now_ms;
        let bob = cluster.device(BOB);
        let output = bob.messenger.link(&code, now_ms).unwrap();
        bob.store(output);
        cluster.run();
        if expected.is_empty() {
            cluster.send(BOB, "alice", "copy");
            cluster.run();
        }
        assert_eq!(cluster.device(BOB_2).messenger.is_linked(), !expected.is_empty());
        assert_eq!(cluster.device(BOB_2).texts("alice"), expected);
    }
}

#[test]
fn a_reset_is_finished_if_the_device_was_killed_before_it_got_the_answer() {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    cluster.start(BOB);
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    let output = bob.messenger.reset_account(now_ms);
    bob.store(output);
    cluster.take_turn(BOB);
    cluster.answer_next_request(BOB);
    cluster.kill(BOB);
    cluster.run();
    assert!(cluster.device(BOB).messenger.is_only_device());
    assert!(!cluster.devices.contains_key(&BOB_2));
}

#[test]
fn only_the_code_of_another_device_links_it() {
    let mut cluster = alice_and_bob();
    let now_ms = cluster.now_ms;
    let own = cluster.device(ALICE).messenger.link_code();
    let alice = &mut cluster.device(ALICE).messenger;
    assert_eq!(alice.link(&own, now_ms).unwrap_err(), LinkCodeError::OwnCode);
    for malformed in ["", "hello", "switchboard-link:", "switchboard-link:AAAA", &own[..60]] {
        assert_eq!(alice.link(malformed, now_ms).unwrap_err(), LinkCodeError::Malformed);
    }
    let of_bob = MessengerState::new("bob", 2).link_code();
    let other_user = LinkCodeError::OtherUser { user: "bob".to_owned() };
    assert_eq!(alice.link(&of_bob, now_ms).unwrap_err(), other_user);
    let code = cluster.add(ALICE_2).messenger.link_code();
    assert!(!cluster.device(ALICE_2).messenger.is_linked());
    let unlinked = &mut cluster.device(ALICE_2).messenger;
    let other = own.clone();
    assert_eq!(unlinked.link(&other, now_ms).unwrap_err(), LinkCodeError::NotLinked);
    assert!(cluster.device(ALICE).messenger.link(&format!(" {code}\n"), now_ms).is_ok());
}

#[test]
fn killed_devices_show_every_message_once_and_in_order() {
    for seed in 0..5 {
        let mut cluster = TestCluster::new(seed);
        cluster.add(ALICE);
        cluster.add(BOB);
        cluster.add_linked(ALICE_2, ALICE);
        cluster.add_linked(BOB_2, BOB);
        cluster.kills_per_mille = 30;
        let devices = [ALICE, ALICE_2, BOB, BOB_2];
        for n in 0..100 {
            let from = devices[n % devices.len()];
            let to = if from.0 == "alice" { "bob" } else { "alice" };
            cluster.send(from, to, &format!("{}/{} {n:03}", from.0, from.1));
            if n % 7 == 0 {
                cluster.run();
            }
        }
        cluster.kills_per_mille = 0;
        cluster.run();
        for name in devices {
            let peer = if name.0 == "alice" { "bob" } else { "alice" };
            let texts = cluster.device(name).texts(peer);
            assert_eq!(texts.len(), 100, "seed {seed}, {name:?}");
            let events = cluster.device(name).events.iter();
            let shown: Vec<_> = events
                .filter_map(|event| match event {
                    MessengerEvent::Message(message) => Some(&message.key),
                    _ => None,
                })
                .collect();
            let different: BTreeSet<_> = shown.iter().collect();
            // The device has written the other messages itself.
            assert_eq!((shown.len(), different.len()), (75, 75), "seed {seed}, {name:?}");
            for sender in ["alice/1", "alice/2", "bob/1", "bob/2"] {
                let of_sender = texts.iter().filter(|text| text.starts_with(sender));
                assert!(of_sender.is_sorted(), "seed {seed}, {name:?}: {sender}");
            }
        }
    }
}
