//! Users with several devices.

use std::collections::BTreeSet;

use crate::in_process::TestCluster;
use crate::test_device::{TestDevice, outgoing};
use switchboard_api::device::v1::error::Code;
use switchboard_device::{Event, Incoming, ReceiptState, SendError, new_message_id};
use switchboard_harness::with_timeout;

fn start_device(user: &str, device: u16, cluster: &TestCluster) -> TestDevice {
    TestDevice::start_with(user, vec![cluster.gateway.tcp_address()], |options| {
        options.device = device
    })
}

async fn wait_until_all_online(devices: &mut [&mut TestDevice]) {
    for device in devices {
        device.wait_until_online().await;
    }
}

/// The messages that a device receives, up to the one with this text.
async fn receive_messages_until(device: &mut TestDevice, text: &str) -> Vec<Incoming> {
    let mut messages = Vec::new();
    loop {
        messages.push(device.next_message().await);
        if messages.last().is_some_and(|message| message.body == text) {
            return messages;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_reaches_every_device_of_both_users_and_each_recipient_sends_a_receipt() {
    let cluster = TestCluster::start().await;
    let mut alice1 = start_device("alice", 1, &cluster);
    let mut alice2 = start_device("alice", 2, &cluster);
    let mut bob1 = start_device("bob", 1, &cluster);
    let mut bob2 = start_device("bob", 7, &cluster);
    wait_until_all_online(&mut [&mut alice1, &mut alice2, &mut bob1, &mut bob2]).await;

    let ids = [new_message_id(), new_message_id()];
    for (n, id) in ids.iter().enumerate() {
        let send = outgoing(*id, "bob", &n.to_string());
        with_timeout("Accepted", alice1.device.send_and_copy(send)).await.unwrap();
    }
    for device in [&mut bob1, &mut bob2, &mut alice2] {
        for (n, id) in ids.iter().enumerate() {
            let message = device.next_message().await;
            assert_eq!((message.message_id, message.body), (*id, n.to_string().into()));
            assert_eq!((message.from_user.as_ref(), message.from_device), (&b"alice"[..], 1));
        }
    }
    // The sender gets a receipt from each of bob's devices, but none from alice's other devices.
    let mut receipts = BTreeSet::new();
    while receipts.len() < 4 {
        let receipt = alice1.wait_for("a receipt", |event| match event {
            Event::Receipt { message_id, state, by_user, by_device, .. } => {
                assert_eq!((by_user.as_ref(), state), (&b"bob"[..], ReceiptState::Delivered));
                Some((message_id, by_device))
            }
            Event::Message(message) => panic!("the sender got a copy: {message:?}"),
            _ => None,
        });
        receipts.insert(receipt.await);
    }
    let expected = ids.iter().flat_map(|id| [(*id, 1), (*id, 7)]).collect();
    assert_eq!(receipts, expected);
    // A read receipt reaches all devices of the sender, with the original message id.
    bob2.device.read(&alice1.user, vec![ids[0]]);
    for device in [&mut alice1, &mut alice2] {
        let read = device.wait_for("a read receipt", |event| match event {
            Event::Receipt { message_id, state: ReceiptState::Read, by_device, .. } => {
                Some((message_id, by_device))
            }
            _ => None,
        });
        assert_eq!(read.await, (ids[0], 7));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_wait_for_an_offline_device_and_never_reach_the_sending_one() {
    let cluster = TestCluster::start().await;
    let mut alice1 = start_device("alice", 1, &cluster);
    let mut alice2 = start_device("alice", 2, &cluster);
    wait_until_all_online(&mut [&mut alice1, &mut alice2]).await;
    alice2.device.go_offline(switchboard_device::Offline::Goodbye).await;
    for n in 0..100 {
        let send = outgoing(new_message_id(), "bob", &n.to_string());
        with_timeout("Accepted", alice1.device.send_and_copy(send)).await.unwrap();
    }
    alice2.device.go_online();
    let found = receive_messages_until(&mut alice2, "99").await;
    let expected: Vec<_> = (0..100).map(|n: u32| n.to_string().into_bytes()).collect();
    assert_eq!(found.iter().map(|m| m.body.as_ref()).collect::<Vec<_>>(), expected);
    // The sending device has received no copies, so this is its first message.
    let bob = start_device("bob", 1, &cluster);
    bob.send_text("alice", "the end");
    assert_eq!(receive_messages_until(&mut alice1, "the end").await.len(), 1);
    assert_eq!(receive_messages_until(&mut alice2, "the end").await.len(), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_to_oneself_is_delivered_or_refused_whatever_its_id() {
    let cluster = TestCluster::start().await;
    let mut alice = start_device("alice", 1, &cluster);
    wait_until_all_online(&mut [&mut alice]).await;
    for version in 0..16_u8 {
        let id = [version << 4; 16];
        let sent =
            with_timeout("an answer", alice.device.send(outgoing(id, "alice", "a note"))).await;
        match sent {
            // UUID version 15 is reserved for copies. The device would not receive a message with
            // such an id.
            Err(SendError::Refused { code: Code::Invalid, .. }) => assert_eq!(version, 15),
            sent => {
                sent.unwrap();
                assert_eq!(alice.next_message().await.message_id, id);
            }
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_with_a_full_mailbox_does_not_block_the_others() {
    // A stranger's share of the mailbox.
    const MESSAGES_MAX: u32 = 20;
    let cluster = TestCluster::start_with_store(|config| {
        config.limits.mailbox_messages_max = 70;
    })
    .await;
    let mut alice = start_device("alice", 1, &cluster);
    let mut bob1 = start_device("bob", 1, &cluster);
    let mut bob2 = start_device("bob", 2, &cluster);
    wait_until_all_online(&mut [&mut alice, &mut bob1, &mut bob2]).await;
    bob2.device.go_offline(switchboard_device::Offline::Drop).await;
    for n in 0..3 * MESSAGES_MAX {
        alice.send_text("bob", &n.to_string());
        assert_eq!(bob1.next_message().await.body, n.to_string());
    }
    // The mailbox has kept the oldest messages.
    bob2.device.go_online();
    for n in 0..MESSAGES_MAX {
        assert_eq!(bob2.next_message().await.body, n.to_string());
    }
    cluster.shutdown().await;
}
