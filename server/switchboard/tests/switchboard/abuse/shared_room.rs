//! Room that users share: a mailbox, the one-time keys of a device, the revocations of a shard.

use switchboard_api::device::v1::{
    KeyResponse, Send, error::Code, key_response::Response, server_frame::Frame,
};
use switchboard_api::v1::{DeviceRef, ItemStatus};
use switchboard_engine::internal::limits::REVOCATIONS_MAX;
use switchboard_harness::wait_until;

use super::frame_device::{count_until, message, new_id};
use super::system::{SystemSettings, TestSystem};

const SMALL_MAILBOXES: SystemSettings<'_> = SystemSettings {
    store: "[limits]\nmailbox_messages_max = 64\nmailbox_bytes_max = 65536",
    // One recipient shows in the used budget for minutes.
    gateway: "budgets.new_recipients = 10",
    chat: "",
};

fn start_after_bob_wrote_to_alice() -> TestSystem {
    let system = TestSystem::start(SMALL_MAILBOXES);
    system.log_in("bob").greet("alice").unwrap();
    system.wait_until_charged("bob", "new_recipients", 1);
    system
}

#[test]
fn one_sender_cannot_fill_a_mailbox() {
    let system = TestSystem::start(SMALL_MAILBOXES);
    drop(system.log_in_device("carol", 2));
    let [mut alice, mut mallory] = ["alice", "mallory"].map(|user| system.log_in(user));
    for (user, to_device) in [("bob", 0), ("carol", 2)] {
        for size in [4_096, 256, 16, 1] {
            let send = || Send { to_device, ..message(user, vec![0; size]) };
            count_until(Code::MailboxFull, |_| mallory.send(&send()));
        }
        alice.greet(user).unwrap();
        let mut recipient = system.log_in_device(user, to_device.max(1));
        assert!(recipient.has_heard_from("mallory") && recipient.has_heard_from("alice"));
    }
}

#[test]
fn strangers_together_leave_room_for_those_to_whom_the_user_has_written() {
    let system = start_after_bob_wrote_to_alice();
    for number in 0..10 {
        let mut stranger = system.log_in(&format!("stranger-{number}"));
        count_until(Code::MailboxFull, |_| stranger.greet("bob"));
    }
    assert_eq!(system.count_waiting("bob"), 32);
    let mut alice = system.log_in("alice");
    assert!(count_until(Code::MailboxFull, |_| alice.greet("bob")) >= 20);
    system.call("POST /v1/messages", r#"{"to": "bob", "text": "from the system"}"#);
}

#[test]
fn invented_receipts_leave_room_for_real_ones() {
    let system = start_after_bob_wrote_to_alice();
    for number in 0..10 {
        let invented = [(); 64].map(|()| new_id());
        let answer = system.log_in(&format!("stranger-{number}")).mark_read("bob", &invented);
        assert!(matches!(answer, Ok(()) | Err(Code::MailboxFull)), "{answer:?}");
    }
    assert_eq!(system.count_waiting("bob"), 32);
    system.log_in("alice").receive_and_acknowledge("bob");
    wait_until("the receipt is handled", || system.count_waiting("alice") == 0);
    assert!(system.log_in("bob").has_heard_from("alice"));
}

#[test]
fn a_few_accounts_cannot_use_up_the_one_time_keys_of_a_device() {
    let system = TestSystem::start(SystemSettings::default());
    system.log_in("bob").publish_keys().unwrap();
    for number in 0..10 {
        let mut stranger = system.log_in(&format!("stranger-{number}"));
        assert!((0..100).any(|_| stranger.claim_key("bob").unwrap() == "fallback"));
    }
    assert!(system.log_in("alice").claim_key("bob").unwrap().starts_with(b"key"));
}

#[test]
fn operators_revoke_without_a_limit_and_leave_users_room_to_remove_devices() {
    let system = TestSystem::start(SystemSettings::default());
    system.log_in("eve").publish_keys().unwrap();
    let earlier =
        (0..REVOCATIONS_MAX).map(|number| DeviceRef { user: number.to_string().into(), device: 0 });
    system.with_client(async |client| {
        for batch in earlier.collect::<Vec<_>>().chunks(1_000) {
            let results = client.revoke(batch.to_vec()).await.unwrap();
            assert!(results.iter().all(|result| result.status() == ItemStatus::Ok));
        }
    });
    for device in [98, 99] {
        let answer = system.log_in("eve").remove_device(device);
        let Frame::KeyResponse(KeyResponse { response, .. }) = answer else { panic!("{answer:?}") };
        assert_eq!(response, Some(Response::Remove(<_>::default())));
    }
    system.call("POST /v1/users/bob/revoke", "");
    system.call("DELETE /v1/users/carol", "");
}
