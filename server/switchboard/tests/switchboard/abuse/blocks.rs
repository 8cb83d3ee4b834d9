//! Bob blocks Mallory. To show that something never arrives, Alice sends the same after Mallory.

use axum::http::StatusCode;
use switchboard_api::device::v1::{Send, error::Code, key_request::Request, server_frame::Frame};
use switchboard_api::v1::{AccessEntry, change_access_request::Item};
use switchboard_harness::{TIMEOUT, parse_json, wait_until};

use super::frame_device::{FrameDevice, entry, message};
use super::system::{FREQUENT_CHECKPOINTS, SystemSettings, TestSystem};
use crate::outside_services::serve;

/// Tries a message, both kinds of receipt, a key claim and a signal.
fn assert_mallory_cannot_reach(system: &TestSystem, bob: &mut FrameDevice) {
    let [mut alice, mut mallory] = ["alice", "mallory"].map(|user| system.log_in(user));
    mallory.greet("bob").unwrap();
    system.call("POST /v1/messages", r#"{"from": "mallory", "to": "bob", "text": "hello"}"#);
    bob.greet("mallory").unwrap();
    let of_bob = mallory.receive_and_acknowledge("bob");
    // A message leaves its mailbox only after its receipt was handled.
    wait_until("the receipt is handled", || system.count_waiting("mallory") == 0);
    mallory.mark_read("bob", &[of_bob.message_id]).unwrap();
    assert_eq!(mallory.claim_key("bob").unwrap(), "fallback");
    assert!(alice.claim_key("bob").unwrap().starts_with(b"key"));
    wait_until("a signal of Alice arrives", || {
        mallory.signal("bob");
        alice.signal("bob");
        bob.has_heard_from("alice")
    });
    alice.greet("bob").unwrap();
    bob.receive_and_acknowledge("alice");
    assert!(!bob.has_heard_from("mallory"), "{:?}", bob.inbox);
    wait_until("Bob's mailbox is empty", || system.count_waiting("bob") == 0);
}

#[test]
fn after_a_block_no_message_receipt_signal_or_key_claim_reaches_the_user() {
    let mut system = TestSystem::start(SystemSettings::default());
    let mut bob = system.log_in("bob");
    bob.publish_keys().unwrap();
    system.add_gateway();
    system.change_pair("bob", "block", "mallory");
    assert_mallory_cannot_reach(&system, &mut bob);

    bob.set_entry(AccessEntry { blocked: Some(false), ..entry("mallory") }).unwrap();
    system.log_in("mallory").send(&message("bob", "sorry")).unwrap();
    assert_eq!(bob.receive_from("mallory").body, "sorry");
}

#[test]
fn a_late_copy_of_a_request_to_unblock_undoes_no_later_block() {
    let system = TestSystem::start(SystemSettings::default());
    let mut bob = system.log_in("bob");
    bob.publish_keys().unwrap();
    let entries = vec![AccessEntry { blocked: Some(false), ..entry("mallory") }];
    let unblock = Request::ChangeAccess(Item { entries, ..Item::default() });
    bob.ask_since(7, &unblock).unwrap();
    bob.block("mallory").unwrap();
    bob.ask_since(7, &unblock).unwrap();
    assert_mallory_cannot_reach(&system, &mut bob);
}

#[test]
fn a_block_from_another_device_stops_the_direct_receipt_of_an_earlier_message() {
    let mut system = TestSystem::start(SystemSettings::default());
    let [mut bob, mut mallory] = ["bob", "mallory"].map(|user| system.log_in(user));
    bob.greet("mallory").unwrap();
    system.add_gateway();
    system.log_in_device("bob", 2).block("mallory").unwrap();
    mallory.receive_and_acknowledge("bob");
    wait_until("the receipt is handled", || system.count_waiting("mallory") == 0);
    bob.take(|frame| matches!(frame, Frame::AccessChanged(_)).then_some(()));
    assert!(!bob.has_heard_from("mallory"), "{:?}", bob.inbox);
    assert_eq!(system.count_waiting("bob"), 0);
}

#[test]
fn a_block_outlives_a_failover_and_a_restart_from_a_checkpoint() {
    let mut system = TestSystem::start_three_nodes(FREQUENT_CHECKPOINTS);
    let mut bob = system.log_in("bob");
    bob.publish_keys().unwrap();
    let mut leader = 0;
    wait_until("the shard has a leader", || {
        leader = system.with_client(async |it| it.list_shards().await.unwrap())[0].leader_node_id;
        leader > 0
    });
    // The back end calls the first store, which has to stay alive.
    system.stores.swap(leader as usize - 1, 2);
    bob.block("mallory").unwrap();
    system.stores[2].kill().unwrap();
    assert_mallory_cannot_reach(&system, &mut system.log_in("bob"));

    system.stores[2].restart().unwrap();
    system.restart_from_checkpoint();
    assert_mallory_cannot_reach(&system, &mut system.log_in("bob"));
}

#[test]
fn a_blocked_sender_gets_the_same_answers_to_messages_as_from_an_absent_user() {
    let system = TestSystem::start(SystemSettings::default());
    let [mut bob, mut mallory] = ["bob", "mallory"].map(|user| system.log_in(user));
    bob.block("mallory").unwrap();
    for user in ["absent", "bob"] {
        let send = message(user, "hello");
        let [first, again] = [(); 2].map(|()| mallory.send(&send).unwrap());
        assert!(first.at_ms > 0 && !first.duplicate, "{user}: {first:?}");
        assert_eq!((again.at_ms, again.duplicate), (first.at_ms, true), "{user}");
        let to_no_device = Send { to_device: 9, ..message(user, "hello") };
        assert_eq!(mallory.send(&to_no_device), Err(Code::Invalid), "{user}");
        let for_other_list = Send { device_list_version: Some(9), ..message(user, "hello") };
        assert_eq!(mallory.send(&for_other_list), Err(Code::DevicesChanged), "{user}");
        assert!(!mallory.has_heard_from(user));
    }
    assert_eq!(["absent", "bob"].map(|user| system.count_waiting(user)), [1, 0]);
}

#[test]
fn a_blocked_sender_causes_no_wake_up_and_no_event() {
    let (url, requests) = serve(StatusCode::OK, "{}");
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "x".repeat(32)).unwrap();
    let webhook = format!("webhook = '{url}'\nwebhook_secret_file = {:?}", secret.path());
    let chat = &format!("[push]\n{webhook}\n[events]\n{webhook}");
    let system = TestSystem::start(SystemSettings { chat, ..<_>::default() });
    system.log_in("bob").block("mallory").unwrap();
    drop(system.log_in("carol"));
    let mut mallory = system.log_in("mallory");
    for user in ["bob", "carol"] {
        let path = format!("GET /v1/users/{user}");
        wait_until("the user is offline", || system.call(&path, "")["connected"] == false);
        let send = message(user, "wake up");
        (0..2).for_each(|_| drop(mallory.send(&send).unwrap()));
    }
    let mut woken = Vec::new();
    let mut stored_for = Vec::new();
    while woken.is_empty() || stored_for.is_empty() {
        let body = parse_json(&requests.recv_timeout(TIMEOUT).unwrap().1);
        let list = |name: &str| body[name].as_array().cloned().unwrap_or_default().into_iter();
        woken.extend(list("wake_ups"));
        stored_for.extend(list("events").filter(|event| event["type"] == "message_stored"));
    }
    assert!(
        woken.iter().chain(&stored_for).all(|it| it["user"] == "carol"),
        "{woken:?} {stored_for:?}"
    );
}
